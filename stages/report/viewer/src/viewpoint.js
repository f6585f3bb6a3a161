// Where the viewer stands: turned about a pivot or on the spot, walked, and flown to other places.

import { Mat4, Quat, Vec3 } from "playcanvas";

const STEEPEST = 1.5;
const FLIGHT_MS = 700;

/** A position, a rotation (x right, y up, looking along -z) and the tangent of half the height. */
const pose = (position, rotation, half) => ({ position, rotation, half });

/** Returns a rotation between two; the engine's slerp returns the middle where they are close. */
const turned = (a, b, share) => {
  const sign = a.x * b.x + a.y * b.y + a.z * b.z + a.w * b.w < 0 ? -share : share;
  const mix = (name) => a[name] * (1 - share) + b[name] * sign;
  return new Quat(mix("x"), mix("y"), mix("z"), mix("w")).normalize();
};

const between = (a, b, share) => pose(
  new Vec3().lerp(a.position, b.position, share),
  turned(a.rotation, b.rotation, share),
  a.half + (b.half - a.half) * share,
);

/** The path of the film's camera. */
export class Path {
  constructor(scene) {
    this.times = scene.times ?? [];
    this.half = scene.half?.[1];
    this.absences = scene.absences ?? [];
    this.poses = this.times.map((_, i) => pose(
      new Vec3(scene.path.slice(3 * i, 3 * i + 3)), new Quat(scene.rotations.slice(4 * i, 4 * i + 4)),
      this.half));
  }

  get start() { return this.times[0]; }
  get end() { return this.times[this.times.length - 1]; }

  /** Returns whether the film shows this place at a time, or within a margin of it. */
  covers(time, margin) {
    return time >= this.start - margin && time <= this.end + margin
      && !this.absences.some(([left, back]) => time > left + margin && time < back - margin);
  }

  /** Returns the pose at a time, between those of the nearest two cameras, but not across a cut. */
  at(time) {
    const after = this.times.findIndex((t) => t >= time);
    if (after <= 0) return this.poses[after === 0 ? 0 : this.poses.length - 1];
    const [a, b] = [this.times[after - 1], this.times[after]];
    const share = (time - a) / (b - a);
    return between(this.poses[after - 1], this.poses[after], this.covers(time, 0) ? share : Math.round(share));
  }
}

export class Viewpoint {
  constructor(scene) {
    this.up = new Vec3(scene.up);
    this.radius = scene.radius;
    const eye = new Vec3(scene.eye), ahead = new Vec3(scene.center).sub(eye);
    this.level = ahead.clone().sub(this.up.clone().mulScalar(ahead.dot(this.up))).normalize();
    this.aside = new Vec3().cross(this.level, this.up);
    this.first = pose(eye, this.facing(ahead), scene.first_half);
    this.firstDistance = ahead.length();
    this.still = matchMedia("(prefers-reduced-motion: reduce)").matches;
    this.reset();
  }

  reset() {
    this.flight = null;
    this.pose = this.first;
    /** Distance of the pivot; at 0 the view turns on the spot. */
    this.distance = this.firstDistance;
  }

  facing(ahead) {
    return new Quat().setFromMat4(new Mat4().setLookAt(Vec3.ZERO, ahead, this.up));
  }

  get forward() { return this.pose.rotation.transformVector(Vec3.FORWARD); }
  get right() { return this.pose.rotation.transformVector(Vec3.RIGHT); }

  /** Sits down at a pose, such as that of a camera, from where one looks around. */
  take(at) {
    this.flight = null;
    this.pose = at;
    this.distance = 0;
  }

  fly(to, now) {
    if (this.still) this.take(to);
    else this.flight = { from: this.pose, to, began: now };
  }

  /** Returns whether the view moves by itself. */
  advance(now) {
    if (!this.flight) return false;
    const { from, to, began } = this.flight, share = Math.min(1, (now - began) / FLIGHT_MS);
    this.pose = between(from, to, share * share * (3 - 2 * share));
    if (share === 1) this.take(to);
    return true;
  }

  /** Turns by a drag in radians: what is in front follows the pointer. */
  turn(x, y) {
    this.flight = null;
    const sign = this.distance ? 1 : -1, ahead = this.forward;
    const pivot = ahead.clone().mulScalar(this.distance).add(this.pose.position);
    const yaw = Math.atan2(ahead.dot(this.aside), ahead.dot(this.level)) + sign * x;
    const steep = Math.asin(Math.max(-1, Math.min(1, ahead.dot(this.up)))) - sign * y;
    const pitch = Math.max(-STEEPEST, Math.min(STEEPEST, steep));
    const next = this.level.clone().mulScalar(Math.cos(yaw) * Math.cos(pitch))
      .add(this.aside.clone().mulScalar(Math.sin(yaw) * Math.cos(pitch)))
      .add(this.up.clone().mulScalar(Math.sin(pitch)));
    this.pose = pose(pivot.sub(next.clone().mulScalar(this.distance)), this.facing(next), this.pose.half);
  }

  /** Moves by shares of the scene's size: to the right, up, ahead. */
  walk(right, up, ahead) {
    this.flight = null;
    const step = this.right.mulScalar(right).add(this.up.clone().mulScalar(up))
      .add(this.forward.mulScalar(ahead)).mulScalar(this.radius);
    this.pose = { ...this.pose, position: this.pose.position.clone().add(step) };
  }

  /** Goes nearer to the pivot (factor below 1) or away from it; without a pivot, ahead or back. */
  zoom(factor) {
    if (!this.distance) return this.walk(0, 0, Math.log(1 / factor));
    const next = Math.max(this.radius * 0.05, Math.min(this.radius * 20, this.distance * factor));
    this.walk(0, 0, (this.distance - next) / this.radius);
    this.distance = next;
  }
}
