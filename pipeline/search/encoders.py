"""What is searched for, encoded by the models that encoded the runs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from pipeline.contract import Context, Encoder, Event, Query, Warn
from pipeline.contract.encoder import find_encoder
from pipeline.contract.stage import options_of
from pipeline.errors import UsageError
from pipeline.machine import cpu_count

__all__ = ["Encoders", "Question"]

MOST_WORDS = 200


@dataclass(frozen=True, kw_only=True, slots=True)
class Question:
    """What to search for: a text or an image."""

    text: str = ""
    image: npt.NDArray[np.uint8] | None = None
    """RGB, [H, W, 3]."""

    def __post_init__(self) -> None:
        if self.image is None and not self.text.strip():
            raise UsageError('there is nothing to search for; write what, such as "a red ball"')
        if len(self.text.split()) > MOST_WORDS:
            raise UsageError(
                f"the question has {len(self.text.split())} words; at most {MOST_WORDS} are allowed"
            )


class Encoders:
    """The models that encoded the runs, each loaded once."""

    def __init__(self, hear: Callable[[str], None]) -> None:
        """Load nothing yet; `hear` receives warnings."""
        self._heard = hear
        self._open: dict[tuple[str, str], Any] = {}
        self._queries: dict[tuple[str, str], Query] = {}

    def __enter__(self) -> Encoders:
        return self

    def __exit__(self, *_: object) -> None:
        for encoder in self._open.values():
            encoder.close()

    def of(self, model: tuple[str, str]) -> Any:
        """Return a model, by its stage and the name of its weights."""
        if model not in self._open:
            name = model[0].partition("/")[2]
            given = {"checkpoint": model[1]} if model[1] else {}
            encoder = find_encoder(name, options_of("embed", name).model_validate(given))
            encoder.fetch()
            encoder.open(Context(threads=cpu_count(), report=self._hear))
            self._open[model] = encoder
        return self._open[model]

    def encode(self, model: tuple[str, str], question: Question) -> Query:
        """Return the question as a model encodes it."""
        if model not in self._queries:
            encoder: Encoder = self.of(model)
            self._queries[model] = (
                encoder.encode_text(question.text)
                if question.image is None
                else encoder.encode_image(question.image)
            )
        return self._queries[model]

    def _hear(self, event: Event) -> None:
        if isinstance(event, Warn):
            self._heard(event.text)
