"""The messages that stages pass to one another.

Every message is a frozen dataclass of read-only numpy arrays that validates itself and prints
shapes, not pixels. Row i of every array of a message is the same moment. Conventions:

- Time is int64 nanoseconds from the container's own timestamps, never index / fps.
- A pose is `T_world_camera`: it transforms camera coordinates to world coordinates. Cameras have
  OpenCV axes (x right, y down, z forward).
- Pixel (column u, row v) has its center at (u + 0.5, v + 0.5); intrinsics follow that.
- Images are upright RGB with square pixels and without lens distortion wherever intrinsics
  come with them.

The dtype and shape of an array are part of its annotation, `Annotated[Array, Spec("uint8",
"T H W 3")]`, which is used to validate it. Letters in shapes: T frames of a clip, K keyframes,
H rows, W columns (of `Scores`: windows), N rows of a table, C labels, P sparse points,
M observations, V vertices, F faces, G Gaussians, S spherical harmonics, E held-out views,
D components of a feature.
"""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Annotated, Any, ClassVar, Literal, NamedTuple, Self, get_type_hints

import numpy as np
import numpy.typing as npt

__all__ = [
    "ADJACENT_WIDTH_PX",
    "Actions",
    "Array",
    "DepthMaps",
    "Embeddings",
    "Frames",
    "Keyframes",
    "Masks",
    "Message",
    "Motion",
    "Overlay",
    "Points",
    "RunSummary",
    "Scores",
    "SensorData",
    "Spec",
    "Splats",
    "StereoPair",
    "Tracks",
    "Views",
]

Array = npt.NDArray[Any]

SIZES = {"2": 2, "3": 3, "4": 4}
ROWS = "*"
ADJACENT_WIDTH_PX = 160
"""Width of the previews in `Frames.adjacent`."""


class Spec(NamedTuple):
    """The dtype and shape that an array of a message must have."""

    dtype: str
    """Name of a numpy dtype, such as `float32`."""
    shape: str
    """Letters and numbers, such as `T H W 3`. The same letter is the same size in all arrays of a
    message; `T-1` is one less, and at least 0; `*` is as long as the first axis of `images`."""

    def __str__(self) -> str:
        return f"{self.dtype} [{', '.join(self.shape.split())}]"


@dataclass(frozen=True, kw_only=True, slots=True)
class Message:
    """Base of all messages: checks the dtype and shape of its arrays and makes them read-only.

    Raises:
        ValueError: The dtype or shape of an array does not match its annotation.
    """

    SPEC: ClassVar[dict[str, Spec]] = {}
    """Field name to dtype and shape, collected from the annotations of the class."""

    def __init_subclass__(cls) -> None:
        hints = get_type_hints(cls, include_extras=True)
        found: dict[str, Spec] = {}
        # Own arrays first: a mismatch is then reported for the inherited fields, not for `images`.
        for name in sorted(hints, key=lambda name: name not in cls.__annotations__):
            for extra in getattr(hints[name], "__metadata__", ()):
                if isinstance(extra, Spec):
                    found[name] = extra
        if "images" in found:
            rows = found["images"].shape.split()[0]
            found = {n: Spec(s.dtype, s.shape.replace(ROWS, rows)) for n, s in found.items()}
        cls.SPEC = found
        # `slots=True` creates every class twice; the second inherits the docstring of the first.
        if cls.__doc__ and found and "\n    Arrays:\n" not in cls.__doc__:
            rows_of_doc = "".join(f"        {name}: {spec}\n" for name, spec in found.items())
            cls.__doc__ = f"{cls.__doc__.rstrip()}\n\n    Arrays:\n{rows_of_doc}    "

    def __post_init__(self) -> None:
        sizes: dict[str, int] = {}
        for name, (dtype, shape) in self.SPEC.items():
            array = getattr(self, name)
            if array is None:
                continue
            if not isinstance(array, np.ndarray) or array.dtype != np.dtype(dtype):
                got = array.dtype if isinstance(array, np.ndarray) else type(array).__name__
                raise ValueError(f"{type(self).__name__}.{name} must be {dtype}, got {got}")
            _check_shape(f"{type(self).__name__}.{name}", array.shape, shape, sizes)
            if array.flags.writeable:
                frozen = array.view()
                frozen.flags.writeable = False
                object.__setattr__(self, name, frozen)

    def __repr__(self) -> str:
        parts = []
        for field in fields(self):
            value = getattr(self, field.name)
            if isinstance(value, np.ndarray):
                parts.append(f"{field.name}={value.dtype}{list(value.shape)}")
            elif isinstance(value, tuple) and len(value) > 4:
                parts.append(f"{field.name}=<{len(value)} rows>")
            else:
                parts.append(f"{field.name}={value!r}")
        return f"{type(self).__name__}({', '.join(parts)})"

    @property
    def nbytes(self) -> int:
        """Bytes held by the arrays."""
        values = (getattr(self, field.name) for field in fields(self))
        return sum(value.nbytes for value in values if isinstance(value, np.ndarray))

    def of_images(self, rows: npt.ArrayLike) -> dict[str, Any]:
        """Return some rows of each array that has one per keyframe or view (K), by field name."""
        names = (name for name, spec in self.SPEC.items() if spec.shape.startswith("K"))
        return {name: array[rows] for name in names if (array := getattr(self, name)) is not None}


def _check_shape(name: str, got: tuple[int, ...], shape: str, sizes: dict[str, int]) -> None:
    letters = shape.split()
    if len(got) != len(letters):
        raise ValueError(f"{name} must have shape [{', '.join(letters)}], got {list(got)}")
    for letter, size in zip(letters, got, strict=True):
        base, minus, less = letter.partition("-")
        known = SIZES.get(letter)
        if known is None:
            # "T-1" stands for max(T - 1, 0): a clip of one frame has no pair.
            total = size + int(less) if minus else size
            known = sizes.setdefault(base, total)
            if minus:
                known = max(known - int(less), 0)
        if size != known:
            raise ValueError(
                f"{name} must have shape [{', '.join(letters)}] with {letter} = {known}, "
                f"got {list(got)}"
            )


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class StereoPair(Message):
    """The right view of a rectified stereo camera whose left view is `images`."""

    right: Annotated[Array | None, Spec("uint8", "* H W 3")] = None
    """RGB images of the right camera: the left camera moved along its +x axis, so that a point lies
    in the same row of both. All 0 where a frame has none; None where the source has none."""
    baseline_m: float | None = None
    """Distance between the centers of the left and the right camera, meters; None where it is
    not known."""


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class SensorData(StereoPair):
    """Optional data of a source besides its images: calibration, poses, depth, a right view."""

    intrinsics: Annotated[Array | None, Spec("float64", "* 3 3")] = None
    """Camera matrices in px of `images`; NaN for frames without one. None if the source provides
    none."""
    T_world_camera: Annotated[Array | None, Spec("float64", "* 4 4")] = None
    """Poses provided with the source, camera to world coordinates, OpenCV axes, in meters if
    `metric`; NaN for frames without a pose. None if the source provides none."""
    metric: bool = False
    """Whether the source's own poses are in meters."""
    depth: Annotated[Array | None, Spec("float32", "* H W")] = None
    """Depth along the camera's z axis in meters, measured by a sensor and registered to the images;
    NaN where unknown. None if the source has none."""
    invalid: Annotated[Array | None, Spec("bool", "* H W")] = None
    """Pixels that do not show the scene: padding, transparent areas, and in `Keyframes` also static
    overlays. None if every pixel shows it."""
    camera: Annotated[Array | None, Spec("int32", "*")] = None
    """Number of the camera that took each image, from 0: images of one camera have the same lens,
    size and orientation. None if all are from one camera."""
    names: tuple[str, ...] = ()
    """File name of each image; empty if they are not files."""


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class Frames(SensorData):
    """A clip: a bounded window of sampled frames of one shot, the unit of transport and retry.

    Consecutive clips of one shot share `overlap` frames, so that every pair of neighboring
    sampled frames lies inside some clip. To count frames, skip the first `overlap` of each clip.
    """

    clip: str
    """Name of the clip, `<source>/<first index>-<last index>`; sufficient to decode it again."""
    images: Annotated[Array, Spec("uint8", "T H W 3")]
    """RGB images, upright, square pixels, full range 0..255."""
    pts_ns: Annotated[Array, Spec("int64", "T")]
    """Presentation times since the start of the source, ns, strictly rising."""
    index: Annotated[Array, Spec("int64", "T")]
    """Numbers of the frames in the source, in presentation order from 0."""
    sharpness: Annotated[Array, Spec("float32", "T")]
    """Variance of the Laplacian of the luma; comparable within one source only."""
    shot: int = 0
    """Number of the shot, from 0; it rises by 1 at every scene cut."""
    overlap: int = 0
    """Number of leading frames that are also in the previous clip of the shot."""
    ends_shot: bool = False
    """Whether this is the last clip of a camera's connection. The next one may be long in coming,
    so stages return what they hold for the shot. Such a clip may have no new frames."""
    adjacent: Annotated[Array | None, Spec("uint8", "T 2 h w")] = None
    """`DecodedFrame.luma(ADJACENT_WIDTH_PX)` of the frames of the source just before and after each
    one, or its own where the shot has none or a copy. None if the sampler does not provide them."""
    adjacent_ns: Annotated[Array | None, Spec("int64", "T 2")] = None
    """Their presentation times, ns; where these jitter, a mean period before and after `pts_ns`."""

    def __post_init__(self) -> None:
        Message.__post_init__(self)
        if len(self.images) == 0:
            raise ValueError("Frames must hold at least one frame, got 0")
        if np.any(np.diff(self.pts_ns) <= 0):
            raise ValueError(f"Frames.pts_ns must rise strictly, got {self.pts_ns.tolist()}")


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class Motion(Message):
    """Optical flow between the neighboring frames of one clip."""

    clip: str
    """Name of the clip of the `Frames` that the flow was computed from."""
    flow: Annotated[Array, Spec("float32", "T-1 H W 2")]
    """Displacements in px (x right, y down): the point at p in frame t is at p + flow in frame t+1.
    NaN where unknown (sparse methods)."""
    confidence: Annotated[Array, Spec("float32", "T-1 H W")]
    """Confidence in 0..1 from the forward-backward error; 0 where the flow is NaN."""


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class Overlay(Message):
    """Static overlays, fixed to the image instead of the scene: logos, black bars, a car hood.

    Based on the shot up to the end of one clip; later clips refine it.
    """

    clip: str
    """Name of the clip of the `Frames` up to whose end the shot was analyzed."""
    mask: Annotated[Array | None, Spec("bool", "H W")] = None
    """Pixels that do not show the scene, and their border; None if all of them do."""


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class Scores(Message):
    """Scores of labels for windows of one clip, as computed by a network; one frame has none."""

    clip: str
    """Name of the clip of the `Frames` that was scored."""
    shot: int
    """Number of the shot of that clip."""
    start_ns: Annotated[Array, Spec("int64", "W")]
    """Start of each window, ns since the start of the source, in ascending order."""
    end_ns: Annotated[Array, Spec("int64", "W")]
    """End of each window, ns since the start of the source, after its start."""
    score: Annotated[Array, Spec("float32", "W C")]
    """Score of each label in each window, 0..1."""
    label: tuple[str, ...]
    """Unique labels of the C columns of `score`."""
    model: str
    """Name of the checkpoint that computed the scores."""

    def __post_init__(self) -> None:
        Message.__post_init__(self)
        if len(self.label) != self.score.shape[1]:
            raise ValueError(
                f"Scores must have as many labels ({len(self.label)}) as columns "
                f"({self.score.shape[1]})"
            )


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class Actions(Message):
    """Timed events with labels, and the models that detected them."""

    start_ns: Annotated[Array, Spec("int64", "N")]
    """Start of each event, ns since the start of the source."""
    end_ns: Annotated[Array, Spec("int64", "N")]
    """End of each event, ns since the start of the source, after its start."""
    score: Annotated[Array, Spec("float32", "N")]
    """Score of each event, 0..1."""
    label: tuple[str, ...]
    """Label of each of the N events, such as `pan-left`."""
    kind: tuple[str, ...]
    """Kind of each of the N events: `shot`, `camera`, `object` or `action`."""
    model: tuple[str, ...]
    """Source of each of the N events: a stage such as `action/motion`, or a checkpoint."""

    def __post_init__(self) -> None:
        Message.__post_init__(self)
        if not len(self.label) == len(self.kind) == len(self.model) == len(self.start_ns):
            raise ValueError(
                f"Actions must have as many labels ({len(self.label)}), kinds ({len(self.kind)}) "
                f"and models ({len(self.model)}) as rows ({len(self.start_ns)})"
            )

    @classmethod
    def concat(cls, parts: list[Self]) -> Self:
        """Join the rows of several messages, ordered by their start."""
        order = np.argsort(np.concatenate([p.start_ns for p in parts]), kind="stable")
        joined: dict[str, Any] = {}
        for name, spec in cls.SPEC.items():
            rows = np.concatenate([getattr(p, name) for p in parts])
            joined[name] = rows[order] if spec.shape.startswith("N") else rows
        for name in ("label", "kind", "model"):
            texts = [row for p in parts for row in getattr(p, name)]
            joined[name] = tuple(texts[i] for i in order)
        return cls(**joined)


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class Tracks(Actions):
    """Objects tracked through a stream: events that also have a track number and positions."""

    track: Annotated[Array, Spec("int64", "N")]
    """Number of the tracked object in its stream, from 1."""
    start_box: Annotated[Array, Spec("float32", "N 4")]
    """Box where the object was first seen, px: left, top, right, bottom."""
    end_box: Annotated[Array, Spec("float32", "N 4")]
    """Box where the object was last seen, px: left, top, right, bottom."""
    observed_track: Annotated[Array, Spec("int64", "M")]
    """Track number of each observation, in no particular order."""
    observed_index: Annotated[Array, Spec("int64", "M")]
    """Number of the observed frame in the source."""
    observed_ns: Annotated[Array, Spec("int64", "M")]
    """Time of the observed frame, ns since the start of the source."""
    observed_box: Annotated[Array, Spec("float32", "M 4")]
    """Box in the observed frame, px: left, top, right, bottom."""


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class Masks(Message):
    """Objects detected in one clip, and the pixels to exclude from the geometry.

    The rows of `frame`, `box`, `score` and `label` are the detections, frame by frame.
    """

    clip: str
    """Name of the clip of the `Frames` that was segmented."""
    moving: Annotated[Array, Spec("bool", "T H W")]
    """Pixels that show anything that moves or may move, including a border."""
    frame: Annotated[Array, Spec("int32", "N")]
    """Frame of the clip of each detection, from 0, in ascending order."""
    box: Annotated[Array, Spec("float32", "N 4")]
    """Box of each detection, px: left, top, right, bottom; inside the image."""
    score: Annotated[Array, Spec("float32", "N")]
    """Score of each detection, 0..1."""
    label: tuple[str, ...]
    """Label of each of the N detections, such as `person`."""
    model: str
    """Name of the model that segmented the clip, such as `segment/detection`."""
    instance: Annotated[Array | None, Spec("uint16", "T H W")] = None
    """Detection that each pixel shows, counted from 1 in the order of its frame's rows; 0 for none.
    None if the model only returns boxes."""
    thing: Annotated[Array | None, Spec("int32", "N")] = None
    """Number of the detected object in the clip, from 1; None if the model processes each frame
    independently."""

    def __post_init__(self) -> None:
        Message.__post_init__(self)
        if len(self.label) != len(self.frame):
            raise ValueError(
                f"Masks must have as many labels ({len(self.label)}) as rows ({len(self.frame)})"
            )
        if np.any(np.diff(self.frame) < 0):
            raise ValueError(f"Masks.frame must never fall, got {self.frame.tolist()}")


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class Embeddings(Message):
    """Features of frames, or parts of them, of one clip, for comparison with texts and images."""

    clip: str
    """Name of the clip of the `Frames` that was encoded."""
    index: Annotated[Array, Spec("int64", "N")]
    """Number of each frame in the source, in ascending order; of a window, its middle one."""
    start_ns: Annotated[Array, Spec("int64", "N")]
    """Start of what each row shows, ns since the start of the source."""
    end_ns: Annotated[Array, Spec("int64", "N")]
    """End of what each row shows: the same as its start for a single frame."""
    box: Annotated[Array, Spec("float32", "N 4")]
    """Part of the frame that was encoded, as shares of its size: left, top, right, bottom."""
    point: Annotated[Array, Spec("float32", "N 2")]
    """Position in that part that surely shows its subject, as shares of the frame's size: x, y. NaN
    where a whole frame was encoded."""
    feature: Annotated[Array, Spec("float32", "N D")]
    """Features as the encoder defines them."""
    model: str
    """Stage that encoded them, such as `embed/appearance`."""
    checkpoint: str = ""
    """Name of its weights; empty if it needs none."""


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class Keyframes(SensorData):
    """The frames of a stream chosen for reconstruction, before their poses are estimated."""

    images: Annotated[Array, Spec("uint8", "K H W 3")]
    """RGB images, upright, square pixels, full range 0..255."""
    pts_ns: Annotated[Array, Spec("int64", "K")]
    """Presentation times since the start of the source, ns, strictly rising."""
    index: Annotated[Array, Spec("int64", "K")]
    """Numbers of the frames in the source, in presentation order from 0."""
    sharpness: Annotated[Array, Spec("float32", "K")]
    """Variance of the Laplacian of the luma; comparable within one source only."""
    shot: Annotated[Array, Spec("int32", "K")]
    """Number of the shot of each keyframe, from 0."""
    masks: Annotated[Array | None, Spec("bool", "K H W")] = None
    """Pixels excluded from the geometry: moving objects, static overlays, and the `invalid` ones.
    None if there are none, or no stage has detected any."""
    classes: Annotated[Array | None, Spec("uint8", "K H W")] = None
    """Class of each pixel: number of its label in `class_names`, from 1; 0 for unlabeled pixels.
    None if nothing was labeled."""
    class_names: tuple[str, ...] = ()
    """Labels of what was detected, such as `chair`."""
    velocity: Annotated[Array | None, Spec("float32", "K h w 2")] = None
    """Image motion at the moment of each keyframe, px/s (x right, y down), in a grid of cells that
    covers the image; 0 where it is unknown. None without `Frames.adjacent`."""
    dropped: Annotated[Array | None, Spec("int64", "D")] = None
    """`index` of all older keyframes that were dropped from a long way; None if there are none."""
    growing: bool = False
    """Whether the stream goes on: a later message holds these keyframes and new ones."""
    full: bool = False
    """Whether there is no room for more: later messages may lack the older ones."""
    resting: bool = False
    """Whether the camera was lost or has added none for a while: work must not wait for more."""


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class Views(StereoPair):
    """Posed keyframes and the sparse points that connect them."""

    images: Annotated[Array, Spec("uint8", "K H W 3")]
    """RGB images, undistorted, as taken by a pinhole camera with `intrinsics`."""
    pts_ns: Annotated[Array, Spec("int64", "K")]
    """Presentation times since the start of the source, ns."""
    index: Annotated[Array, Spec("int64", "K")]
    """Numbers of the frames in the source, in presentation order from 0."""
    intrinsics: Annotated[Array, Spec("float64", "K 3 3")]
    """Camera matrices in px of `images`."""
    T_world_camera: Annotated[Array, Spec("float64", "K 4 4")]
    """Poses, camera to world coordinates, OpenCV axes, in units of `scale`."""
    points: Annotated[Array, Spec("float32", "P 3")]
    """Sparse points in world coordinates, in units of `scale`."""
    points_rgb: Annotated[Array, Spec("uint8", "P 3")]
    """Colors of the sparse points, RGB."""
    points_error_px: Annotated[Array, Spec("float32", "P")]
    """Mean reprojection error of each sparse point, px."""
    observed_point: Annotated[Array, Spec("int32", "M")]
    """Row of `points` that each observation belongs to."""
    observed_view: Annotated[Array, Spec("int32", "M")]
    """View that each observation was made in, from 0."""
    observed_xy: Annotated[Array, Spec("float32", "M 2")]
    """Position of each observation in its image, px (x right, y down)."""
    candidates: int
    """Number of keyframes before pose estimation; `K / candidates` is the registered share."""
    scale: Literal["metric", "arbitrary"] = "arbitrary"
    """Unit of the world: meters, or an arbitrary one."""
    depth: Annotated[Array | None, Spec("float32", "K H W")] = None
    """Sensor depth along the camera's z axis in meters, whatever `scale` is, for the undistorted
    images; NaN where unknown. None if the source has none."""
    masks: Annotated[Array | None, Spec("bool", "K H W")] = None
    """Pixels excluded from the geometry, as in `Keyframes`; None for none."""
    classes: Annotated[Array | None, Spec("uint8", "K H W")] = None
    """Class of each pixel, as in `Keyframes`."""
    class_names: tuple[str, ...] = ()
    """Labels of what was detected, such as `chair`."""
    growing: bool = False
    """Whether the place still grows, see `Keyframes.growing`."""
    incremental: bool = False
    """Whether the poses continue those of the message before: world coordinates agree while the
    first view is the same, and stages may keep what they computed for a view as long as its pose
    holds. Views at the end that a state no longer has were wrong, and are to be taken back. If
    false, everything is computed again, in full quality."""
    archived: bool = False
    """Whether later states of the growing place may lack these views: this one is their result."""
    dropped_before: int = 0
    """Source index before which the keyframes of a growing place are gone, if it had any."""

    @property
    def provisional(self) -> bool:
        """Whether work on these views may be put off until a later state."""
        return self.growing and not self.archived


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class DepthMaps(Message):
    """Depth of each view."""

    depth: Annotated[Array, Spec("float32", "K H W")]
    """Depth along the camera's z axis, in the world units of the `Views`; NaN where unknown."""


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class Points(Message):
    """The reconstructed surface as a point cloud and, if the model creates one, a mesh."""

    xyz: Annotated[Array, Spec("float32", "N 3")]
    """Points in the world coordinates and units of the `Views`."""
    rgb: Annotated[Array, Spec("uint8", "N 3")]
    """Colors of the points, RGB."""
    normals: Annotated[Array, Spec("float32", "N 3")]
    """Normals of the points, unit length, towards the cameras that saw them."""
    voxel_size: float
    """Resolution of the surface in world units; NaN if it was read from a file."""
    vertices: Annotated[Array | None, Spec("float32", "V 3")] = None
    """Vertices of the mesh in world coordinates; None without a mesh."""
    vertices_rgb: Annotated[Array | None, Spec("uint8", "V 3")] = None
    """Colors of the vertices, RGB; None without a mesh."""
    vertices_normals: Annotated[Array | None, Spec("float32", "V 3")] = None
    """Normals of the vertices, unit length; None without a mesh."""
    triangles: Annotated[Array | None, Spec("int32", "F 3")] = None
    """Faces of the mesh as rows of `vertices`, counter-clockwise seen from outside; None without
    a mesh."""


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class Objects(Message):
    """Labeled static objects: their positions, and the points that belong to them."""

    label: tuple[str, ...]
    """Label of each of the N objects, such as `chair`."""
    score: Annotated[Array, Spec("float32", "N")]
    """Share of the views that agree on the label, mean over the points of each object, 0..1."""
    T_world_box: Annotated[Array, Spec("float64", "N 4 4")]
    """Center and axes of the box of each object: y points down, x along its longer side."""
    size: Annotated[Array, Spec("float32", "N 3")]
    """Size of each box along its axes, in world units."""
    point_object: Annotated[Array, Spec("int32", "P")]
    """Object that each point of the cloud belongs to, from 0; -1 for none."""
    point_score: Annotated[Array, Spec("float32", "P")]
    """Share of the views of each point that agree on its label, 0..1; 0 without an object."""
    vertex_object: Annotated[Array, Spec("int32", "V")]
    """The same for each vertex of the mesh; empty without a mesh."""
    seen_object: Annotated[Array, Spec("int32", "M")]
    """Object of each sighting, from 0, ascending."""
    seen_index: Annotated[Array, Spec("int64", "M")]
    """Number of the frame in the source of each sighting."""
    seen_ns: Annotated[Array, Spec("int64", "M")]
    """Time of each sighting, ns since the start of the source."""

    def __post_init__(self) -> None:
        Message.__post_init__(self)
        if len(self.label) != len(self.score):
            raise ValueError(
                f"Objects must have as many labels ({len(self.label)}) as rows ({len(self.score)})"
            )

    def seen_s(self, row: int) -> list[tuple[float, float]]:
        """Return start and end, s, of each stretch of time in which an object was seen.

        Sightings up to 2 s apart are one stretch.
        """
        times_s = np.sort(self.seen_ns[self.seen_object == row]) / 1e9
        stretches = np.split(times_s, np.flatnonzero(np.diff(times_s) > 2) + 1)
        return [(float(some[0]), float(some[-1])) for some in stretches if len(some)]


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class Splats(Message):
    """Gaussian splats of a place, in gsplat's own parameterization."""

    means: Annotated[Array, Spec("float32", "G 3")]
    """Centers of the Gaussians in the world coordinates and units of the `Views`."""
    quats: Annotated[Array, Spec("float32", "G 4")]
    """Rotations of the Gaussians as quaternions wxyz, unit length."""
    log_scales: Annotated[Array, Spec("float32", "G 3")]
    """Natural logarithms of the standard deviations along the axes, in world units."""
    opacity_logits: Annotated[Array, Spec("float32", "G")]
    """Opacities before the sigmoid."""
    sh: Annotated[Array, Spec("float32", "G S 3")]
    """Spherical harmonics in 3DGS order and signs, S of 1, 4, 9 or 16; the color is
    max(0, 0.5 + their sum), display RGB in 0..1."""
    intrinsics: Annotated[Array, Spec("float64", "K 3 3")]
    """Camera matrices of the `Views` in px of `size`."""
    T_world_camera: Annotated[Array, Spec("float64", "K 4 4")]
    """Poses of the `Views`, camera to world coordinates, OpenCV axes; refined if training was
    configured to do so."""
    exposure: Annotated[Array | None, Spec("float32", "K 3 4")] = None
    """Affine map from the rendered RGB in 0..1 to that of each view's image, if training was
    configured to correct exposures."""
    held_out: Annotated[Array, Spec("int32", "E")]
    """Views held out from training for evaluation, from 0."""
    size: tuple[int, int]
    """Width and height of the images of the `Views`, px."""
    antialiased: bool = False
    """Whether the opacity compensates for the blur of 0.3 px^2 (Mip-Splatting)."""
    improving: bool = False
    """Whether more training on the same state of a growing place would improve them. The stage then
    receives that state again, unless a newer one waits."""

    def __post_init__(self) -> None:
        Message.__post_init__(self)
        if self.sh.shape[1] not in (1, 4, 9, 16):
            raise ValueError(f"Splats.sh must have 1, 4, 9 or 16 rows, got {self.sh.shape[1]}")


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class RunSummary(Message):
    """Summary of a run for the report: the manifest before the report is added to it."""

    manifest: dict[str, Any]
    """Content of `manifest.json`."""
