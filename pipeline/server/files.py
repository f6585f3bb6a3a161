"""Sends a file of a run, which a running camera may replace at any moment."""

from __future__ import annotations

import mimetypes
import os
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO

from fastapi import HTTPException, Request, Response
from fastapi.responses import FileResponse
from starlette.types import Receive, Scope, Send

__all__ = ["file_response"]

HEADERS = {"X-Content-Type-Options": "nosniff", "Cache-Control": "no-cache"}
MOST_WHOLE_BYTES = 1 << 20
"""Largest file that is read at once."""


class _OpenFileResponse(FileResponse):
    """Sends the file that was opened, whatever has its name by then, and closes it."""

    def __init__(self, file: BinaryIO, name: str) -> None:
        super().__init__(
            f"/dev/fd/{file.fileno()}",
            headers=HEADERS,
            media_type=mimetypes.guess_type(name)[0] or "application/octet-stream",
            stat_result=os.fstat(file.fileno()),
        )
        self._file = file

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        with self._file:
            await super().__call__(scope, receive, send)


def file_response(path: Path, request: Request) -> Response:
    """Return a file, the part that a `Range` header names, or 304 if the client has it."""
    with ExitStack() as stack:
        try:
            file = stack.enter_context(path.open("rb"))
        except FileNotFoundError:
            raise HTTPException(404, "there is no such file") from None
        answer = _OpenFileResponse(file, path.name)
        if request.headers.get("if-none-match") == answer.headers["etag"]:
            return Response(status_code=304, headers={**HEADERS, "ETag": answer.headers["etag"]})
        if int(answer.headers["content-length"]) > MOST_WHOLE_BYTES or "range" in request.headers:
            stack.pop_all()
            return answer
        # FileResponse would change to another thread and back for each call of the disk.
        del answer.headers["content-length"]
        return Response(file.read(), headers=dict(answer.headers))
