"""Files that are replaced while they are sent."""

from pathlib import Path

import pytest

pytest.importorskip("fastapi", reason="an extra: pip install 'reel3d[serve]'")

from fastapi import FastAPI, Request, Response
from fastapi.testclient import TestClient

from pipeline.atomic import write_text
from pipeline.server.files import MOST_WHOLE_BYTES, file_response


def test_a_file_that_is_replaced_is_sent_as_it_was(tmp_path: Path) -> None:
    path, app, text = tmp_path / "report.html", FastAPI(), "a" * (MOST_WHOLE_BYTES + 1)
    write_text(path, text)

    @app.get("/")
    def file(request: Request) -> Response:
        answer = file_response(path, request)
        write_text(path, "b")
        return answer

    with TestClient(app) as client:
        got = client.get("/")
    assert got.text == text
    assert got.headers["content-type"].startswith("text/html")
