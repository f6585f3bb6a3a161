# The embedded default: every stage runs on a laptop without GPU, network or model weights.
decode: {model: auto}
sample: {model: adaptive}
flow: {model: dis}
overlay: {model: fixed}
action: {model: motion}
segment: {model: moving}
track: {model: overlap}
embed: {model: appearance}
keyframe: {model: parallax}
pose: {model: colmap}
depth: {model: multiview}
fuse: {model: tsdf}
objects: {model: votes}
splat: {model: cpu}
export:
  # In this order: files that take the longest last.
  frames: {}
  events: {}
  storyboard: {}
  embeddings: {}
  earlier_places: {}  # only while a place grows; it must precede the files of the place
  trajectory: {}
  points: {}
  mesh: {}
  colmap: {}
  transforms: {}
  objects: {}
  splats: {}
  overlay: {}
  flow_video: {}
  depth_video: {}
  splat_video: {}
  held_out: {}
report: {model: html}
