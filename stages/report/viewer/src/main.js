// The reconstructed place in 3D. Without WebGL 2 the page keeps its still picture.

import {
  AppBase, AppOptions, CameraComponentSystem, Color, Entity, FILLMODE_NONE, GSplatComponentSystem,
  GSplatHandler, RESOLUTION_FIXED, RenderComponentSystem, Vec3, WebglGraphicsDevice,
} from "playcanvas";
import { controls } from "./controls.js";
import { keyframes } from "./keyframes.js";
import { layers } from "./layers.js";
import { names } from "./names.js";
import { Path, Viewpoint } from "./viewpoint.js";

const viewer = document.getElementById("viewer"), canvas = viewer.querySelector("canvas");
const scene = JSON.parse(document.getElementById("scene").textContent);

/**
 * Shares of the full resolution while the view moves; the next is taken where frames are slow. At the
 * last, only the half of the splats is drawn that covers most.
 */
const RESOLUTIONS = [1, 0.7, 0.5, 0.4];
const SLOW_MS = 50;
/** Time without a change after which the view is still, and is drawn once at full resolution. */
const STILL_MS = 250;
/** Time without a frame after which nothing more is expected, such as splats in their new order. */
const IDLE_MS = 500;
const PICK_PX = 28;

const start = async (device) => {
  const options = new AppOptions();
  options.graphicsDevice = device;
  options.componentSystems = [CameraComponentSystem, RenderComponentSystem, GSplatComponentSystem];
  options.resourceHandlers = [GSplatHandler];
  const app = new AppBase(canvas);
  app.init(options);
  app.autoRender = false;
  app.setCanvasFillMode(FILLMODE_NONE, canvas.clientWidth, canvas.clientHeight);
  canvas.style.width = canvas.style.height = "";
  const eye = new Entity("eye");
  eye.addComponent("camera", { clearColor: new Color(18 / 255, 20 / 255, 27 / 255) });
  app.root.addChild(eye);
  app.start();

  const view = new Viewpoint(scene), path = new Path(scene), shown = new Map();
  let changedAt = -Infinity, drawnAt = 0, movedAt = 0, moving = false, pace = 0, slow = 0, flight = null;
  // The page may be held up for long: a change waits until it has been drawn.
  let pending = true;
  const changed = () => {
    pending = true;
    changedAt = performance.now();
    viewer.setAttribute("aria-busy", "true");
  };

  const make = layers(app, scene, changed);
  const follow = names(viewer, scene);

  const resize = (share) => {
    const ratio = Math.min(2, devicePixelRatio || 1) * share;
    const width = Math.max(2, Math.round(canvas.clientWidth * ratio));
    const height = Math.max(2, Math.round(canvas.clientHeight * ratio));
    if (canvas.width !== width || canvas.height !== height) {
      app.setCanvasResolution(RESOLUTION_FIXED, width, height);
    }
  };

  /** Places the engine's camera; a tall window sees at least as wide as the film is high. */
  const place = () => {
    const { position, rotation, half } = view.pose, aspect = canvas.clientWidth / canvas.clientHeight;
    const tall = half * Math.max(1, 1 / aspect);
    eye.setPosition(position);
    eye.setRotation(rotation);
    eye.camera.fov = 2 * Math.atan(tall) * 180 / Math.PI;
    eye.camera.nearClip = scene.radius * 0.01;
    eye.camera.farClip = scene.radius * 60;
    const pixels = canvas.height / 2 / tall;
    shown.get("points")?.material.setParameter("pixels", pixels);
    follow(eye.camera, view, shown.get("objects")?.enabled);
  };

  const fly = document.getElementById("view-fly"), moment = document.getElementById("view-moment");
  const land = () => {
    flight = null;
    fly.setAttribute("aria-pressed", "false");
  };
  const touched = () => {
    land();
    changed();
  };
  const move = controls(canvas, view, {
    changed: touched,
    click: (x, y) => pick(x, y),
  });

  keyframes(view);

  app.on("update", (seconds) => {
    const now = performance.now();
    if (flight) {
      const time = path.start + (now - flight.began) / flight.lasts * (path.end - path.start);
      view.take(path.at(time));
      moment.value = time;
      if (time >= path.end) land();
      changed();
    } else if (move(seconds) || view.advance(now)) changed();
    const moves = now - changedAt < STILL_MS;
    if (!moves && !pending) {
      if (now - drawnAt > IDLE_MS) viewer.setAttribute("aria-busy", "false");
      return;
    }
    if (moves && moving) {
      // A slow frame may have other causes, several or a very slow one have not.
      slow = now - movedAt > SLOW_MS ? slow + (now - movedAt) / SLOW_MS : 0;
      if (slow > 4 && pace < RESOLUTIONS.length - 1) {
        pace += 1;
        slow = 0;
      }
    }
    moving = pending = moves;
    movedAt = now;
    const detail = shown.get("splats")?.detail;
    if (detail) detail.enabled = !moves || pace < RESOLUTIONS.length - 1;
    resize(moves ? RESOLUTIONS[pace] : 1);
    place();
    draw();
  });
  const draw = () => {
    drawnAt = performance.now();
    viewer.setAttribute("aria-busy", "true");
    app.renderNextFrame = true;
  };
  // Splats are sorted beside the page; the new order may come when the view is still again.
  let sorted = false;
  app.systems.gsplat.on("frame:request", () => {
    sorted = true;
    draw();
  });
  app.systems.gsplat.on("frame:ready", (camera, layer, ready) => {
    if (!ready) draw();
  });

  const photo = document.getElementById("photo"), image = document.createElement("img");
  image.alt = "";
  photo.prepend(image);
  let looked = -1;
  /** Flies to a camera and shows its picture. */
  const visit = (number) => {
    looked = (number + scene.cameras.length) % scene.cameras.length;
    const { time, name, picture } = scene.cameras[looked];
    land();
    view.fly(path.at(time), performance.now());
    moment.value = time;
    image.src = picture;
    image.hidden = !picture;
    image.alt = photo.querySelector("p").textContent = name;
    photo.hidden = false;
    changed();
  };
  const pick = (x, y) => {
    if (!shown.get("cameras")?.enabled) return;
    const spot = new Vec3(), ahead = view.forward;
    let best = PICK_PX, found = -1;
    scene.cameras.forEach(({ time }, number) => {
      const at = path.at(time).position;
      if (at.clone().sub(view.pose.position).dot(ahead) < scene.radius * 0.05) return;
      eye.camera.worldToScreen(at, spot);
      const away = Math.hypot(spot.x - x, spot.y - y);
      if (away < best) [best, found] = [away, number];
    });
    if (found >= 0) visit(found);
  };
  document.getElementById("view-picture").addEventListener("click", () => {
    const away = scene.cameras.map(({ time }) => Math.abs(time - Number(moment.value)));
    visit(away.indexOf(Math.min(...away)));
  });
  photo.querySelector(".previous").addEventListener("click", () => visit(looked - 1));
  photo.querySelector(".next").addEventListener("click", () => visit(looked + 1));
  photo.querySelector(".close").addEventListener("click", () => {
    photo.hidden = true;
    canvas.focus({ preventScroll: true });
  });

  const switches = [...viewer.querySelectorAll("[data-layer]")];
  const toggle = async (button, on) => {
    const name = button.dataset.layer;
    button.setAttribute("aria-pressed", String(on));
    if (on && !shown.has(name)) {
      shown.set(name, null);
      shown.set(name, await make[name]());
    }
    const layer = shown.get(name);
    if (layer) layer.enabled = button.getAttribute("aria-pressed") === "true";
    changed();
  };
  for (const button of switches) {
    button.addEventListener("click", () => toggle(button, button.getAttribute("aria-pressed") !== "true"));
  }

  document.getElementById("view-reset").addEventListener("click", () => {
    touched();
    photo.hidden = true;
    moment.value = path.start ?? 0;
    view.reset();
  });
  fly.addEventListener("click", () => {
    if (flight) return land();
    const lasts = Math.min(20000, Math.max(5000, path.poses.length * 200));
    flight = { began: performance.now(), lasts };
    photo.hidden = true;
    fly.setAttribute("aria-pressed", "true");
  });
  moment.addEventListener("input", () => {
    touched();
    view.take(path.at(Number(moment.value)));
  });
  const go = (time) => {
    if (!path.covers(time, 1)) return;
    touched();
    moment.value = time;
    view.fly(path.at(time), performance.now());
    viewer.scrollIntoView({ block: "nearest" });
  };
  // The timeline of the page, where a moment is clicked.
  document.addEventListener("moment", ({ detail: time }) => go(time));
  /** The moment in the address, such as `report.html#t=12.5`. */
  const addressed = () => go(Number(/^#t=(\d+(?:\.\d+)?)$/.exec(location.hash)?.[1] ?? NaN));
  addEventListener("hashchange", addressed);
  addressed();

  canvas.addEventListener("webglcontextlost", () => viewer.classList.remove("live"));
  canvas.addEventListener("webglcontextrestored", changed);
  new ResizeObserver(changed).observe(canvas);

  await Promise.all(switches
    .filter((button) => button.getAttribute("aria-pressed") === "true")
    .map((button) => toggle(button, true)));
  sorted ||= !shown.has("splats");
  app.on("frameend", () => {
    if (sorted) viewer.classList.add("live");
  });
};

let device = null;
try {
  device = new WebglGraphicsDevice(canvas, { antialias: false, alpha: false });
} catch {
  // The still picture stays.
}
if (device) start(device);
