"""The contract of an encoder: an `embed` model that also encodes what is searched for.

A model of `stages/embed/` is a stage, and in addition an `Encoder`::

    class Model(Stage[Config], Encoder):
        def process(self, frames: Frames) -> Embeddings | None: ...
        def encode_text(self, text: str) -> Query: ...
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import Any

from pipeline.contract.messages import Array, Embeddings
from pipeline.contract.stage import Options, Stage, find

__all__ = ["Encoder", "Query", "find_encoder", "words_of"]

FILLERS = frozenset(
    re.findall(
        r"\w+",
        """
        a an the this that some any of in on at to is are there with and or by from into it its when
        where did does do was were show me find thing things object objects something camera colored
        coloured shaped photo picture video
        """,
    )
)
"""Words that say nothing about what to look for."""
INWARDS = re.compile(r"\b(zoom\w*|doll(y|ie)\w*)\W+((back|\w+ly)\W+)?in\b", re.IGNORECASE)
"""Phrases in which "in" is a direction."""


@dataclass(frozen=True, slots=True)
class Query:
    """What is searched for, encoded."""

    feature: Array
    """float32 [D]: its dot product with the feature of an image is higher the better they match."""
    of_image: bool = False
    """Whether an image was encoded, not a text."""
    unknown: tuple[str, ...] = ()
    """Words of the text that the encoder does not know, and that had no influence."""


class Encoder(ABC):
    """Compares images with texts and with other images."""

    @abstractmethod
    def encode_text(self, text: str) -> Query:
        """Encode a text."""

    @abstractmethod
    def encode_image(self, image: Array) -> Query:
        """Encode an image, uint8 [H, W, 3] RGB."""

    @abstractmethod
    def scores(self, rows: Embeddings, query: Query) -> Array:
        """Return how well each row matches, float32 [N] in 0..1.

        Above 0.5 it shows what was searched for rather than anything else; that means the same for
        every query and source.
        """


def find_encoder(name: str, options: Options) -> Any:
    """Return an instance of `stages/embed/<name>.py`, a `Stage` and an `Encoder`, not opened yet.

    Raises:
        UsageError: There is no such model.
        TypeError: It is not an `Encoder`.
    """
    found: type[Stage[Any]] = find("embed", name)
    if not issubclass(found, Encoder):
        raise TypeError(f"stages.embed.{name}.Model must be an Encoder")
    return found(options)


def words_of(text: str) -> list[str]:
    """Return the words of a text that matter, in lower case, each once."""
    found = re.findall(r"[^\W_]+", text.lower())
    fillers = FILLERS - {"in"} if INWARDS.search(text) else FILLERS
    return [word for word in dict.fromkeys(found) if word not in fillers]
