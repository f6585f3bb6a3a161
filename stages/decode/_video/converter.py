"""Conversion of the pictures of one stream to images of one size, by the format of each picture."""

from __future__ import annotations

from collections.abc import Callable
from fractions import Fraction
from typing import Any

from pipeline.contract import Probe, Source
from pipeline.errors import SourceError
from stages.decode._error_text import named
from stages.decode._options import PackedOptions
from stages.decode._placement import Canvas, Orientation, squared
from stages.decode._stereo import Packing, view_size
from stages.decode._video.colors import HDR, UNSPECIFIED, WIDE_GAMUT
from stages.decode._video.decoder import Picture
from stages.decode._video.frame import Conversion, DecodedVideoFrame
from stages.decode._video.picture_format import ContainerFormat, PictureFormat, Region
from stages.decode._video.spherical import refuse_spherical

__all__ = ["Converter"]

MOST_FORMATS = 32
"""Maximum number of cached conversions, so that a stream that keeps changing cannot fill the
memory."""
SPOKEN = {"side_by_side": "side by side", "top_bottom": "one above the other"}


class Converter:
    """Converter from the pictures of one stream to frames.

    All images have the size of the first. A picture with another aspect ratio is shown whole with
    black borders, and counts as coming from another camera.
    """

    def __init__(
        self,
        source: Source,
        first: Picture,
        container: ContainerFormat,
        options: PackedOptions,
        warn: Callable[[str], None],
        shape: tuple[Fraction, Fraction] | None = None,
    ) -> None:
        """Determine the image size from the first decoded picture.

        Args:
            source: Source of the pictures.
            first: First picture of the stream.
            container: Format that the container states.
            options: Size and shape of the images, and layout of stereo pairs.
            warn: Callback that reports each kind of change to the pictures once.
            shape: `shape` of an earlier converter of the stream, whose image size is kept.

        Raises:
            SourceError: The video is spherical, or cannot be split as `stereo` requires.
        """
        assert first.frame is not None
        refuse_spherical(source, first.frame, options)
        self._source = source
        self._container = container.where_silent(first)
        self._stereo, self._given_shape = options.stereo, options.aspect
        self._warn = warn
        self._reported: set[str] = set()
        self._conversions: dict[PictureFormat, Conversion] = {}
        self.coded = PictureFormat.of(first, self._container)
        """Format of the first picture."""
        self.packing, self._aspect = self._layout(self.coded)
        """Stereo packing of the first picture, and the pixel aspect ratio of its main view."""
        _, _, width, height = _views(self.coded, self.packing)[0]
        self.shape = shape or self.coded.orientation.turned(*squared(width, height, self._aspect))
        """Width and height of the first picture, upright and with square pixels."""
        self._canvas = Canvas([self.shape], options.max_side)
        if shape is None:
            self._conversion(self.coded, 0)

    def probe(self, *, kind: str, **stated: Any) -> Probe:
        """Return the properties of the source; `stated` holds those of the container."""
        width, height = self._canvas.size
        return Probe(
            kind=kind,
            width=width,
            height=height,
            source_width=self.coded.size[0],
            source_height=self.coded.size[1],
            pixel_format=self.coded.pixel_format,
            rotation_deg=self.coded.orientation.turn_deg,
            sample_aspect_ratio=f"{self._aspect.numerator}:{self._aspect.denominator}",
            stereo="" if self.packing.layout == "none" else self.packing.layout,
            **stated,
        )

    @property
    def only_scales(self) -> bool:
        """Whether the first picture is only scaled, with the colors that it states itself."""
        coded, colors = self.coded, self._container.colors
        return not (
            coded.aperture
            or coded.fields
            or coded.colors.mapped
            or self.packing.layout != "none"
            or colors[:2] != UNSPECIFIED[:2]
        )

    def frame(
        self, picture: Picture, *, index: int, pts_ns: int, keyframe: bool
    ) -> DecodedVideoFrame:
        """Return a decoded picture as a frame."""
        assert picture.frame is not None
        coded = PictureFormat.of(picture, self._container)
        conversion = self._conversion(coded, pts_ns)
        return DecodedVideoFrame(
            picture.frame, conversion, index=index, pts_ns=pts_ns, keyframe=keyframe
        )

    def _conversion(self, coded: PictureFormat, pts_ns: int) -> Conversion:
        if coded not in self._conversions:
            if len(self._conversions) == MOST_FORMATS:
                self._conversions.clear()
            packing, aspect = self._layout(coded)
            views = _views(coded, packing)
            size = squared(views[0].width, views[0].height, aspect)
            placement = self._canvas.place(coded.orientation.turned(*size))
            self._report(coded)
            self._report_change(coded.orientation.turned(*size), pts_ns, padded=not placement.whole)
            self._conversions[coded] = Conversion(
                coded, views, placement, paired=self.packing.layout != "none"
            )
        return self._conversions[coded]

    def _layout(self, coded: PictureFormat) -> tuple[Packing, Fraction]:
        """Return `_packing`, with the pixel aspect ratio that `decode.aspect` implies if set."""
        packing, aspect = self._packing(coded)
        if self._given_shape is not None:
            view = _views(coded, packing)[0]
            shape = Fraction(self._given_shape).limit_denominator(1000)
            width, height = coded.orientation.turned(shape.numerator, shape.denominator)
            aspect = Fraction(width * view.height, height * view.width)
        return packing, aspect

    def _packing(self, coded: PictureFormat) -> tuple[Packing, Fraction]:
        """Return the stereo packing of a picture, and the pixel aspect ratio of its main view."""
        packing, asked = coded.packing, False
        if self._stereo != "auto":
            packing, asked = Packing(self._stereo), True
        if packing.layout == "none":
            if coded.odd_packing and not asked:
                self._note(
                    f"its frames hold both views of a stereo pair {coded.odd_packing}, which is "
                    "not split; each was taken as one picture"
                )
            return packing, coded.aspect
        try:
            if coded.orientation != Orientation():
                raise ValueError(
                    "it is to be shown turned or mirrored, which decode.stereo="
                    f"{packing.layout} does not take; convert it with ffmpeg, which turns it for "
                    "good"
                )
            view_size(coded.seen.width, coded.seen.height, packing.layout)
        except ValueError as error:
            if asked:
                raise SourceError(f"{named(self._source)} cannot be used: {error}") from None
            self._note(
                f"its frames hold a stereo pair {SPOKEN[packing.layout]}, but turned or of an odd "
                "size, which is not split; each was taken as one picture"
            )
            return Packing(), coded.aspect
        if not asked:
            self._note(
                f"its frames hold a stereo pair {SPOKEN[packing.layout]}; the left view is the "
                "picture, the right one goes with it (decode.stereo=none takes them whole)"
            )
        return packing, coded.aspect if asked else coded.view_aspect

    def _report(self, coded: PictureFormat) -> None:
        """Report how pictures of a format are changed."""
        colors = coded.colors
        if not coded.quarter_turn:
            self._note(
                f"it is turned by no quarter turn; it was turned by {coded.orientation.turn_deg} "
                "degrees"
            )
        if coded.fields:
            self._note("its pictures are interlaced; they were deinterlaced (bwdif), one a frame")
        if coded.single_field:
            self._note("its pictures are single fields of interlaced video; each is one picture")
        if coded.aperture is not None:
            (_, _, width, height), (all_width, all_height) = coded.aperture, coded.size
            self._note(
                f"only {width}x{height} of its {all_width}x{all_height} "
                "pixels are meant to be seen (clean aperture); the rest was cut off"
            )
        if colors.readable().colorspace != colors.colorspace:
            self._note(
                f"its colors are coded by a matrix that is not read (number {colors.colorspace} of "
                "ITU-T H.273): they are wrong, brightness nearly right"
            )
        if colors.mapped:
            what = (
                f"it is HDR ({HDR[colors.color_trc]}); its tones"
                if colors.color_trc in HDR
                else f"its colors are {WIDE_GAMUT[colors.color_primaries]}; they"
            )
            self._note(f"{what} were mapped to an ordinary screen (BT.709)")

    def _report_change(self, shape: tuple[Any, Any], pts_ns: int, *, padded: bool) -> None:
        """Report the first change of size or aspect ratio."""
        before, after = ("x".join(str(round(side)) for side in s) for s in (self.shape, shape))
        if before != after:
            self._note(
                f"its pictures change from {before} to {after} at {pts_ns / 1e9:.2f} s; all are "
                "delivered in the first size"
                + (", with black around those of another shape" if padded else ""),
                once="change",
            )

    def _note(self, text: str, once: str = "") -> None:
        if (once or text) not in self._reported:
            self._reported.add(once or text)
            self._warn(text)


def _views(coded: PictureFormat, packing: Packing) -> tuple[Region, ...]:
    """Return the visible region of a coded frame, or those of its left and right views."""
    left, top, width, height = coded.seen
    if packing.layout == "none":
        return (coded.seen,)
    width, height = view_size(width, height, packing.layout)
    across = packing.layout == "side_by_side"
    views = (
        Region(left, top, width, height),
        Region(left + width * across, top + height * (not across), width, height),
    )
    return views[::-1] if packing.right_first else views
