# A camera for hours: what happens is written while it runs, and the place grows. Memory stays
# flat: no video of the flow, a bounded number of keyframes, short splats. Short clips bring events
# sooner.
extends: default
sample: {model: adaptive, max_fps: 10, clip_s: 0.4}
# A quarter of the time. A truck along a flat wall may then be labeled as a pan, with a score near 0.
flow: {working_side: 320}
# Without longest_s, what never ends, such as a fan, would never be reported and fill the memory.
action: {model: motion, lag_s: 0.4, longest_s: 300}
track: {longest_s: 300}
embed: {model: appearance, fps: 1}
keyframe:
  model: parallax
  max_keyframes: 160
  max_memory_mb: 300
  spacing_s: 0.25
  interval_s: 1.25
  drop_oldest: true
pose: {model: odometry, growth: 1, refine: true}
splat: {model: cpu, steps: 600, seconds: 60}
export:
  preview: {}
  earlier_places: {keep: 7}
  flow_video: none
  splat_video: none
