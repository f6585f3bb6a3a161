"""The HTTP API: submit videos, follow them, read, search and ask what came out.

Every address but the health check needs the token, as `Authorization: Bearer TOKEN` or, for the
page and what it links to, in the cookie that `/?token=TOKEN` sets.
"""

from __future__ import annotations

import asyncio
import json
import secrets
import time
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path
from typing import Annotated, Any, Literal
from urllib.parse import quote, urlsplit

from fastapi import Depends, FastAPI, HTTPException, Query, Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.responses import (
    FileResponse,
    HTMLResponse,
    JSONResponse,
    RedirectResponse,
    StreamingResponse,
)
from fastapi.security import APIKeyCookie, HTTPBearer
from pydantic import BaseModel, BeforeValidator, ConfigDict, Field
from starlette.concurrency import run_in_threadpool
from starlette.requests import ClientDisconnect
from starlette.routing import Route

from pipeline.api import open as open_run
from pipeline.ask import Summary, ask, prompt_for, summarize
from pipeline.config import alone, presets, usual_preset
from pipeline.contract.chat import find_chat
from pipeline.contract.stage import CHAT
from pipeline.errors import DiskFull, Reel3dError, UsageError
from pipeline.search import Filters, Question, load_index, search
from pipeline.server.files import file_response
from pipeline.server.job_runner import JobRunner
from pipeline.server.jobs import Job, Jobs
from pipeline.sources import mask
from pipeline.storage import RunFolder, clean_name
from pipeline.version import version

__all__ = ["Settings", "create_app"]

REPORT = "report.html"
COOKIE = "reel3d_token"
LEAST_TOKEN = 16
"""Shortest token, letters."""
BEARER = HTTPBearer(auto_error=False)
KEPT = APIKeyCookie(name=COOKIE, auto_error=False)
"""The two ways to show the token."""
CHUNK_S = 30
"""Longest pause between two pieces of an upload."""
BEAT_S = 15.0
"""Time after which a stream of events without news shows that it lives."""
FOLLOW_EVERY_S = 0.25
"""Interval at which a stream of events looks for news."""
SOURCE = r"^(https?|rtsps?|s3|gs)://([\w.~%-]+(:[\w.~%-]*)?@)?[A-Za-z0-9][A-Za-z0-9.-]*(:\d{1,5})?(/[!-~]*)?$"
"""Addresses that may be processed: no file of the server."""
PRESETS = tuple(presets())
BYTES, FILE = "application/octet-stream", {"type": "string", "format": "binary", "minLength": 1}
"""Content of an upload, in OpenAPI."""
WORD = r"^[\w.+:@-]+(/[\w.@-]+)?$"
"""Values of options that are texts: no path of the server."""


@dataclass(frozen=True, kw_only=True)
class Settings:
    """What a server is given.

    Raises:
        UsageError: The token is too short or cannot be sent, or the model does not exist.
    """

    folder: Path
    """Folder of runs."""
    token: str
    """Secret that every request must show."""
    parallel: int = 1
    """Number of jobs that run at once."""
    address: str | None = None
    """Address of the Ray cluster that runs them; None: this machine alone."""
    most_bytes: int = 4 << 30
    """Largest upload."""
    chat: tuple[str, ...] = ()
    """Options of the model that answers questions, such as `chat.model=openai`; none: no model."""

    def __post_init__(self) -> None:
        if self.chat:
            alone(CHAT, "transformers", self.chat)
        if (
            len(self.token) < LEAST_TOKEN
            or not self.token.isascii()
            or not self.token.isprintable()
        ):
            raise UsageError(f"REEL3D_TOKEN must have at least {LEAST_TOKEN} ASCII letters")


class Error(BaseModel):
    """Why a request was refused."""

    detail: str


class _Input(BaseModel):
    model_config = ConfigDict(extra="forbid", allow_inf_nan=False, strict=True)


def _whole(value: Any) -> Any:
    """Accept 7.0 for 7, as JSON Schema does, but not true for 1."""
    return int(value) if isinstance(value, float) and value.is_integer() else value


Whole = Annotated[int, BeforeValidator(_whole)]
Value = bool | Annotated[float, Field()] | Annotated[str, Field(pattern=WORD, max_length=100)]


Preset = Annotated[str, Field(pattern=f"^({'|'.join(PRESETS)})$")]


class Submission(_Input):
    """A video at an address."""

    source: str = Field(
        pattern=SOURCE, max_length=2000, description="http, https, rtsp, rtsps, s3 or gs address"
    )
    name: str = Field("", max_length=100, description="name of the run; empty: from the address")
    preset: Preset | None = Field(None, description="unset: live for a camera, else default")
    options: dict[str, dict[str, Value]] = Field(
        default_factory=dict[str, dict[str, Value]],
        description='options by step, such as {"splat": {"model": "none"}}',
    )


class Found(BaseModel):
    """A moment."""

    run: str
    start_s: float
    end_s: float
    score: float
    frame_s: float
    events: list[str]
    position: tuple[float, float, float] | None
    """Where it is, in the world coordinates of its place."""
    place: int | str | None
    """Number of the place from 0, or the name of one that a camera has left: `earlier-1`."""
    picture: str | None
    """Address of a picture of about that time."""


class SearchRequest(_Input):
    """What to search for."""

    text: str = Field(pattern=r"[^\s\x1c-\x1f\x85]", max_length=5000, description="not blank")
    runs: list[str] = Field(default_factory=list[str], max_length=1000, description="empty: all")
    limit: Whole = Field(10, ge=1, le=100)
    threshold: float = Field(0.5, ge=0, le=1)


class SearchResult(BaseModel):
    """What was found."""

    moments: list[Found]
    notes: list[str]


class AskRequest(_Input):
    """A question about a run; without one, a summary is made."""

    question: str = Field("", max_length=5000)
    pictures: Whole = Field(6, ge=0, le=20)


class AskResult(BaseModel):
    """An answer."""

    text: str = ""
    cited: list[tuple[float, float]] = Field(default_factory=list[tuple[float, float]])
    notes: list[str] = Field(default_factory=list[str])
    summary: Summary | None = None


class RunInfo(BaseModel):
    """A finished run, or one that is still being written."""

    name: str
    exit_code: int | None
    """Null: it is still being written, or was a camera that was interrupted."""
    parts: list[str]
    losses: list[str]
    files: list[str]
    """Paths for `/api/runs/{name}/files/`."""
    viewer: str | None
    """Address of the interactive viewer; null: the run has no report."""


Refused = dict[int | str, dict[str, Any]]


def refused(*codes: int) -> Refused:
    """Describe errors in OpenAPI; those of every request are added."""
    return {code: {"model": Error} for code in (400, 401, 422, *codes)}


def create_app(settings: Settings) -> FastAPI:
    """Return the application.

    `app.state.check()` raises an error if it cannot do its work. Setting `app.state.closing` ends
    the streams of events and the uploads, for which a server would otherwise wait before it exits.
    """
    jobs = Jobs(settings.folder)
    runner = JobRunner(jobs, settings.parallel, settings.address)

    @asynccontextmanager
    async def lifespan(_: FastAPI) -> AsyncGenerator[None]:
        runner.start()
        loading = asyncio.create_task(run_in_threadpool(load_index, settings.folder))
        yield
        with suppress(Exception):
            # What is wrong with the index is reported to those who search.
            await loading
        await run_in_threadpool(runner.close)

    app = FastAPI(
        title="reel3d",
        version=version(),
        description="Turns video into what happened in it and the place it happened in.",
        lifespan=lifespan,
        docs_url=None,
        redoc_url=None,
    )

    app.state.check = runner.check
    app.state.closing = False

    async def admitted(
        request: Request,
        header: Annotated[Any, Depends(BEARER)],
        kept: Annotated[str | None, Depends(KEPT)],
    ) -> None:
        given = header.credentials if header is not None else (kept or "")
        # Other pages cannot read answers, but could send forms with the cookie.
        own = header is not None or request.method == "GET" or _same_origin(request)
        if not own or not secrets.compare_digest(given.encode(), settings.token.encode()):
            raise HTTPException(
                401, "the token is missing or wrong", {"WWW-Authenticate": "Bearer"}
            )

    guarded = [Depends(admitted)]

    @app.exception_handler(RequestValidationError)
    async def invalid(_: Request, error: Exception) -> Response:
        assert isinstance(error, RequestValidationError)
        first = error.errors()[0]
        where = ".".join(str(part) for part in first["loc"][1:])
        return JSONResponse({"detail": f"{where}: {first['msg']}".lstrip(": ")}, 422)

    @app.exception_handler(Reel3dError)
    async def known(_: Request, error: Exception) -> Response:
        status = 507 if isinstance(error, DiskFull) else 422
        return JSONResponse({"detail": jobs.without_folder(str(error))}, status)

    @app.exception_handler(405)
    async def other_method(request: Request, _: Exception) -> Response:
        path = request.url.path
        routes = [route for route in app.routes if isinstance(route, Route)]
        methods = {
            m for route in routes if route.path_regex.match(path) for m in route.methods or ()
        }
        return JSONResponse(
            {"detail": f"allowed here: {', '.join(sorted(methods))}"},
            405,
            {"Allow": ", ".join(sorted(methods))},
        )

    @app.get("/health", responses={503: {"model": Error}})
    def health() -> dict[Literal["status"], Literal["ok"]]:
        """Return whether the server can handle requests and run jobs; needs no token."""
        try:
            runner.check()
        except Reel3dError as error:
            raise HTTPException(503, jobs.without_folder(str(error))) from None
        return {"status": "ok"}

    @app.get("/favicon.ico", include_in_schema=False, status_code=204)
    def icon() -> None:
        """Return no icon; browsers request one automatically."""

    @app.get("/", include_in_schema=False)
    def page(
        request: Request,
        kept: Annotated[str | None, Depends(KEPT)],
        token: Annotated[str, Query(max_length=200)] = "",
    ) -> Response:
        """Return the page on which a video can be dropped and followed."""
        if token:
            if not secrets.compare_digest(token.encode(), settings.token.encode()):
                raise HTTPException(401, "the token is wrong")
            # So that it does not stay in the history.
            answer = Response(status_code=303, headers={"Location": "/"})
            answer.set_cookie(COOKIE, token, httponly=True, samesite="strict")
            return answer
        if not secrets.compare_digest((kept or "").encode(), settings.token.encode()):
            raise HTTPException(401, "open the address that `reel3d serve` printed, with its token")
        html = files("pipeline.server").joinpath("page.html").read_text(encoding="utf-8")
        nonce = secrets.token_urlsafe(12)
        policy = (
            f"default-src 'self'; script-src 'nonce-{nonce}'; style-src 'unsafe-inline'; "
            "frame-ancestors 'none'; base-uri 'none'; form-action 'self'"
        )
        return HTMLResponse(
            html.replace("NONCE", nonce), headers={"Content-Security-Policy": policy}
        )

    @app.post(
        "/api/uploads",
        status_code=201,
        dependencies=guarded,
        responses=refused(408, 413, 503, 507),
        openapi_extra={
            "requestBody": {
                "required": True,
                "content": {
                    "application/octet-stream": {
                        "schema": {"type": "string", "format": "binary", "minLength": 1}
                    }
                },
            }
        },
    )
    async def upload(
        request: Request,
        name: Annotated[str, Query(min_length=1, max_length=200, description="file name")],
        preset: Preset = "default",
    ) -> Job:
        """Process an uploaded video.

        The body is the file. The server deletes it when the job is over.
        """
        path = jobs.uploads / f"{secrets.token_hex(8)}-{clean_name(name)}"
        try:
            await _receive(request, path, settings.most_bytes)
            return await run_in_threadpool(jobs.submit, str(path), Path(name).stem, preset, {})
        except BaseException:
            with suppress(OSError):
                path.unlink()
            raise

    @app.post("/api/jobs", status_code=201, dependencies=guarded, responses=refused(507))
    def submit(wanted: Submission) -> Job:
        """Process a video at an address."""
        try:
            urlsplit(wanted.source)
            # The path may hold a login too.
            parts = urlsplit(mask(wanted.source))
            host = parts.hostname
        except ValueError:
            raise HTTPException(400, "source is not a valid address") from None
        name = wanted.name or Path(parts.path).stem or str(host)
        preset = wanted.preset or usual_preset([wanted.source])
        return jobs.submit(wanted.source, name, preset, wanted.options)

    @app.get("/api/jobs", dependencies=guarded, responses=refused())
    def all_jobs() -> list[Job]:
        """Return all jobs, the newest first."""
        return jobs.all()

    @app.get("/api/jobs/{id}", dependencies=guarded, responses=refused(404))
    def one_job(id: str) -> Job:
        """Return a job."""
        return _there(jobs.get(id), "job")

    @app.post("/api/jobs/{id}/cancel", dependencies=guarded, responses=refused(404))
    def cancel(id: str) -> Job:
        """Cancel a job; what it has made stays.

        A camera is stopped, and its job runs until the run is finished or it is cancelled again.
        """
        return _there(jobs.cancel(id), "job")

    @app.get(
        "/api/jobs/{id}/events",
        dependencies=guarded,
        response_class=StreamingResponse,
        responses={
            **refused(404),
            200: {"content": {"text/event-stream": {"schema": {"type": "string"}}}},
        },
    )
    async def follow(id: str) -> Response:
        """Stream the progress of a job as server-sent events, until it is over."""
        _there(jobs.get(id), "job")

        async def stream() -> AsyncIterator[str]:
            position, said = 0, time.monotonic()
            while not app.state.closing:
                # First the job: once it is over, no more events follow.
                job = _there(await run_in_threadpool(jobs.get, id), "job")
                new, position = await run_in_threadpool(jobs.events, id, position)
                for event in new:
                    yield f"data: {json.dumps(event, ensure_ascii=False)}\n\n"
                if job.over:
                    yield f"event: end\ndata: {job.model_dump_json()}\n\n"
                    return
                if new:
                    said = time.monotonic()
                elif time.monotonic() - said > BEAT_S:
                    said = time.monotonic()
                    yield ": still there\n\n"
                await asyncio.sleep(FOLLOW_EVERY_S)

        return StreamingResponse(stream(), media_type="text/event-stream")

    @app.get("/api/runs", dependencies=guarded, responses=refused())
    def runs() -> list[str]:
        """Return the names of the runs, also of those that are still being written."""
        return [path.name for path in _runs(settings.folder)]

    @app.get("/api/runs/{name}", dependencies=guarded, responses=refused(404))
    def one_run(name: str) -> RunInfo:
        """Return what a run holds."""
        run = open_run(_run(settings.folder, name), or_running=True)
        if not run.finished:
            code, losses = None, list[str]()
            files = [path.name for path in run.folder.glob("[!.]*") if path.is_file()]
        else:
            code, losses = run.exit_code, [f"{loss.what}: {loss.why}" for loss in run.losses]
            files = [artifact["path"] for artifact in run.manifest["artifacts"]]
        return RunInfo(
            name=name,
            exit_code=code,
            parts=list(run.parts),
            losses=losses,
            files=sorted(files),
            viewer=f"/api/runs/{name}/view" if (run.folder / REPORT).is_file() else None,
        )

    @app.get(
        "/api/runs/{name}/view",
        dependencies=guarded,
        status_code=307,
        response_class=RedirectResponse,
        responses={**refused(404), 307: {"description": "To the viewer, in the report of the run"}},
    )
    def view(
        name: str,
        time_s: Annotated[
            float | None, Query(ge=0, le=1e9, description="moment of the video to show")
        ] = None,
    ) -> Response:
        """Open the interactive viewer of a run in a browser.

        It shows splats, points, mesh and cameras where the run has a place, and the report says why
        if it has none.
        """
        folder = _run(settings.folder, name)
        if not (folder / REPORT).is_file():
            finished = RunFolder(folder).manifest() is not None
            why = "it ran with report.model=none" if finished else "it is not finished"
            raise HTTPException(404, f"this run has no report: {why}")
        at = "place" if time_s is None else f"t={time_s:.2f}"
        return RedirectResponse(f"/api/runs/{quote(name)}/files/{REPORT}#{at}")

    @app.get(
        "/api/runs/{name}/files/{path:path}",
        dependencies=guarded,
        response_class=FileResponse,
        responses={
            **refused(404, 416),
            200: {"content": {"application/octet-stream": {"schema": {"type": "string"}}}},
            206: {"description": "Part of the file"},
            304: {"description": "The file is the one that `If-None-Match` names"},
        },
    )
    def file(request: Request, name: str, path: str) -> Response:
        """Return a file of a run; parts of it with a `Range` header."""
        folder = _run(settings.folder, name)
        wanted = (folder / path).resolve() if "\0" not in path else folder
        hidden = any(part.startswith(".") for part in Path(path).parts)
        if hidden or not wanted.is_relative_to(folder.resolve()) or not wanted.is_file():
            raise HTTPException(404, "there is no such file")
        return file_response(wanted, request)

    @app.post("/api/search", dependencies=guarded, responses=refused(404, 507))
    def find(wanted: SearchRequest) -> SearchResult:
        """Search runs for a text."""
        if wanted.runs:
            folders = [_run(settings.folder, name) for name in wanted.runs]
        else:
            folders = _runs(settings.folder)
        found = search(
            folders,
            Question(text=wanted.text),
            Filters(threshold=wanted.threshold),
            limit=wanted.limit,
            listed=not wanted.runs,
        )
        moments = []
        for moment in found.moments:
            name = moment.run.relative_to(settings.folder).as_posix()
            picture = moment.picture and f"/api/runs/{name}/files/{moment.picture}"
            moments.append(
                Found(
                    run=name,
                    picture=picture,
                    events=list(moment.events),
                    **{
                        key: getattr(moment, key)
                        for key in ("start_s", "end_s", "score", "frame_s", "position", "place")
                    },
                )
            )
        return SearchResult(
            moments=moments, notes=[jobs.without_folder(note) for note in found.notes]
        )

    @app.post("/api/runs/{name}/ask", dependencies=guarded, responses=refused(404, 409))
    def question(name: str, wanted: AskRequest) -> AskResult:
        """Have the server's model answer a question, or summarize the run."""
        folder = _run(settings.folder, name)
        if not settings.chat:
            raise HTTPException(409, "this server has no model; start it with chat.model=…")
        choice = alone(CHAT, "transformers", settings.chat)
        model = find_chat(choice.model)(choice.options)
        prompt, about = prompt_for(
            open_run(folder, or_running=True), wanted.question.strip(), wanted.pictures
        )
        if not wanted.question.strip():
            return AskResult(summary=summarize(model, prompt, about))
        reply = ask(model, prompt, about)
        return AskResult(text=reply.text, cited=reply.cited, notes=reply.notes)

    return app


def _there(job: Job | None, what: str) -> Job:
    if job is None:
        raise HTTPException(404, f"there is no such {what}")
    return job


def _runs(folder: Path) -> list[Path]:
    """Return the runs in a folder; a link to one of them, such as `latest`, is not another."""
    found = sorted(path for path in folder.iterdir() if RunFolder(path).readable)
    real = {path.resolve() for path in found if not path.is_symlink()}
    return [path for path in found if not path.is_symlink() or path.resolve() not in real]


def _run(folder: Path, name: str) -> Path:
    """Return the folder of a run."""
    path = folder / name
    plain = name == clean_name(name) and not name.startswith(".") and "\0" not in name
    if not plain or path.parent != folder or not RunFolder(path).readable:
        raise HTTPException(404, "there is no such run")
    return path


def _same_origin(request: Request) -> bool:
    origin = request.headers.get("origin")
    return origin is not None and urlsplit(origin).netloc == request.headers.get("host")


async def _next_piece(pieces: AsyncIterator[bytes], request: Request) -> bytes:
    """Return the next piece of a body.

    Raises:
        HTTPException: It does not come in time, or the server closes.
    """
    piece = asyncio.ensure_future(anext(pieces))
    for _ in range(CHUNK_S):
        done, _ = await asyncio.wait({piece}, timeout=1)
        if request.app.state.closing:
            piece.cancel()
            raise HTTPException(503, "the server closes; send the file again later")
        if done:
            return await piece
    piece.cancel()
    raise HTTPException(408, f"nothing came for {CHUNK_S} s")


async def _receive(request: Request, path: Path, most: int) -> None:
    """Write the body of a request to a file.

    Raises:
        HTTPException: It is empty, too large, too slow or not complete, or the disk is full.
    """
    too_large = HTTPException(413, f"the file is larger than {most} bytes")
    with suppress(ValueError):
        if int(request.headers.get("content-length", "0")) > most:
            raise too_large
    size, pieces = 0, request.stream().__aiter__()
    with path.open("wb") as out:
        while True:
            try:
                piece = await _next_piece(pieces, request)
            except StopAsyncIteration:
                break
            except ClientDisconnect:
                # The client has disconnected; any other exception would log a traceback.
                raise HTTPException(400, "the connection ended before the file did") from None
            size += len(piece)
            if size > most:
                raise too_large
            try:
                await run_in_threadpool(out.write, piece)
            except OSError:
                raise HTTPException(507, "the server's disk is full") from None
    if not size:
        raise HTTPException(422, "the file is empty")
