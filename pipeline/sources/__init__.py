"""URLs of videos: schemes, credentials and their masking, local copies of remote files.

Must not know how a video is decoded. Read `urls.py` first.
"""

from pipeline.sources.cache import check_scheme
from pipeline.sources.image_files import IMAGE_SUFFIXES
from pipeline.sources.urls import (
    CAMERAS,
    is_camera,
    is_loopback,
    mask,
    masked,
    plain_path,
    scheme,
    scrub,
    secret_in,
    with_login,
)

__all__ = [
    "CAMERAS",
    "IMAGE_SUFFIXES",
    "check_scheme",
    "is_camera",
    "is_loopback",
    "mask",
    "masked",
    "plain_path",
    "scheme",
    "scrub",
    "secret_in",
    "with_login",
]
