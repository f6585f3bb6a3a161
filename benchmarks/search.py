"""Search: right moments and places, and the speed of the index.

    python -m benchmarks.search [things] [--seeds 2 4 6 ...]
    python -m benchmarks.search index [--rows 1000000]
    python -m benchmarks.search embed --checkpoint FOLDER

`things` films rooms with plain things of known colors, runs reel3d with its default preset, and
asks for each thing in several ways. An answer counts if its best moment overlaps a stretch in which
the thing is seen by half (IoU) and its position is within 10 cm of the thing (bar: 95 %).

`index` adds features of 768 dimensions to the index of a library and compares its answers with an
exhaustive search, beside FAISS and USearch where they are installed, each in a process of its own
(bars: 10,000 rows a second, answers in 100 ms, less than 2 GB).

`embed` times `embed/dual_encoder` against the documented loop of transformers on the same frames.
"""

from __future__ import annotations

import argparse
import multiprocessing
import shutil
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np

import pipeline
from benchmarks.continued import code_version
from benchmarks.live_films import FOLDER
from pipeline.search import Question, search
from stages._geometry.transforms import align_cameras
from tests.support.scenes import Similarity, encode
from tests.support.scenes.colored_things import Furnished, furnished

SETS = (
    (("red", "ball"), ("blue", "box"), ("green", "ball"), ("yellow", "box"), ("purple", "pole")),
    (("orange", "ball"), ("pink", "box"), ("black", "ball"), ("red", "box"), ("blue", "pole")),
    (("yellow", "ball"), ("green", "box"), ("purple", "ball"), ("orange", "box"), ("red", "pole")),
)
"""Things of a room, by turns."""
PHRASES = ("a {} {}", "where is the {} {}?", "{other}, {}")
OTHER = {"ball": "sphere", "box": "cube", "pole": "column"}
FPS = 10
LEAST_SEEN = 0.002
PAUSE_S = 2.0
"""Longest time for which a thing may be hidden within a moment."""
WITHIN_M = 0.1
DIMENSIONS, QUERIES = 768, 20


def things(seeds: list[int]) -> None:
    """Print what was found in each room."""
    print("| room | questions | right moment | right place | both |\n|---|---|---|---|---|")
    total = np.zeros(4, int)
    for number, seed in enumerate(seeds):
        wanted = SETS[number % len(SETS)]
        scene = furnished(seed, wanted, fps=FPS)
        run = _run(scene, FOLDER / code_version() / f"things-{seed}")
        row = np.sum([_asked(run, scene, n) for n in range(len(wanted))], axis=0)
        total += row
        print(f"| {seed} | " + " | ".join(map(str, row)) + " |", flush=True)
    print("| all | " + " | ".join(map(str, total)) + f" | {100 * total[3] / total[0]:.0f} %")


def _run(scene: Furnished, folder: Path) -> pipeline.Run:
    if not (folder / "run" / "manifest.json").exists():
        folder.mkdir(parents=True, exist_ok=True)
        encode(folder / "room.mp4", scene.film.images, fps=FPS)
        options: dict[str, Any] = {name: {"model": "none"} for name in ("splat", "report")}
        return pipeline.run(folder / "room.mp4", out=folder / "run", **options)
    return pipeline.open(folder / "run")


def _asked(run: pipeline.Run, scene: Furnished, thing: int) -> tuple[int, int, int, int]:
    """Return the number of questions about a thing, and of right moments, places, and both."""
    cameras, times = run.cameras, scene.film.pts_ns / 1e9
    true = scene.film.T_world_camera[cameras.index]
    scale, R, t = align_cameras(cameras.T_world_camera, true)
    world = Similarity(scale=scale, R=R, t=t)
    seen = [scene.seen(i)[thing] > LEAST_SEEN for i in range(len(times))]
    edges = _stretches(seen, PAUSE_S * FPS)
    color, shape = scene.things[thing].color, scene.things[thing].shape
    right = []
    for phrase in PHRASES:
        text = phrase.format(color, shape, other=OTHER[shape])
        found = search([run.folder], Question(text=text)).moments
        if not found:
            right.append((False, False))
            continue
        best = found[0]
        overlaps = [
            (min(times[b - 1], best.end_s) - max(times[a], best.start_s))
            / (max(times[b - 1], best.end_s) - min(times[a], best.start_s))
            for a, b in edges.tolist()
        ]
        near = best.position is not None and (
            scene.distance_m(thing, world(np.array([best.position]))[0]) <= WITHIN_M
        )
        right.append((max(overlaps, default=0) >= 0.5, near))
    when, where = np.array(right).T
    return len(right), int(when.sum()), int(where.sum()), int((when & where).sum())


def _stretches(seen: list[bool], pause: float) -> np.ndarray:
    """Return first row and last + 1 of each stretch, joined over short pauses."""
    edges = np.flatnonzero(np.diff([False, *seen, False])).reshape(-1, 2)
    apart = edges[1:, 0] - edges[:-1, 1] > pause
    return np.stack([edges[np.append(True, apart), 0], edges[np.append(apart, True), 1]], axis=1)


def index(rows: int) -> None:
    """Print the speed of the index beside others."""
    print("| index | rows a second | ms: median, longest | found of the 10 nearest | GB |")
    print("|---|---|---|---|---|")
    for name, build in (("reel3d (LanceDB)", _lance), ("FAISS", _faiss), ("USearch", _usearch)):
        context = multiprocessing.get_context("spawn")
        process = context.Process(target=_measured, args=(name, build, rows))
        process.start()
        process.join()


def features(rows: int, seed: int = 0) -> Iterator[np.ndarray]:
    """Yield features of unit length, 10,000 at a time, about as alike as those of videos."""
    rng = np.random.default_rng(seed)
    topics = rng.normal(size=(rows // 50, DIMENSIONS)).astype(np.float32)
    for _ in range(rows // 10_000):
        chosen = topics[rng.integers(len(topics), size=10_000)]
        found = chosen + 0.5 * rng.normal(size=chosen.shape).astype(np.float32)
        yield found / np.linalg.norm(found, axis=1, keepdims=True)


def _measured(name: str, build: Callable[..., Any], rows: int) -> None:
    import psutil

    folder = Path(tempfile.mkdtemp(dir=FOLDER))
    try:
        seconds, nearest = build(folder, rows)
    except ImportError as error:
        print(f"| {name} | not installed: {error} |", flush=True)
        shutil.rmtree(folder)
        return
    rng = np.random.default_rng(9)
    some = next(features(rows))[: 97 * QUERIES : 97]
    queries = some + 0.01 * rng.normal(size=some.shape).astype(np.float32)
    taken_ms, found = [], []
    for query in queries:
        start = time.perf_counter()
        found.append(nearest(query))
        taken_ms.append(1000 * (time.perf_counter() - start))
    memory = psutil.Process().memory_info().rss / 1e9
    best: list[list[tuple[float, int]]] = [[] for _ in queries]
    for part, batch in enumerate(features(rows)):
        for known, scores in zip(best, (batch @ queries.T).T, strict=True):
            top = np.argpartition(-scores, 10)[:10]
            known += [(float(scores[k]), part * 10_000 + int(k)) for k in top]
    shares = [
        len({row for _, row in sorted(known, reverse=True)[:10]} & set(rows_of)) / 10
        for known, rows_of in zip(best, found, strict=True)
    ]
    cells = f"{rows / seconds:,.0f} | {statistics.median(taken_ms):.0f}, {max(taken_ms):.0f}"
    print(f"| {name} | {cells} | {np.mean(shares):.2f} | {memory:.1f} |", flush=True)
    shutil.rmtree(folder)


def _lance(folder: Path, rows: int) -> tuple[float, Callable[[np.ndarray], list[int]]]:
    import pyarrow as pa

    from pipeline.search import library

    def batches() -> Iterator[pa.RecordBatch]:
        for n, part in enumerate(features(rows)):
            row = pa.array(np.arange(len(part)) + n * len(part))
            values = pa.FixedSizeListArray.from_arrays(pa.array(part.ravel()), DIMENSIONS)
            batch = pa.record_batch({"row": row, "feature": values})
            yield batch

    start = time.perf_counter()
    for _ in features(rows):
        pass
    only_making = time.perf_counter() - start
    start = time.perf_counter()
    first = pa.schema({"row": pa.int64(), "feature": pa.list_(pa.float32(), DIMENSIONS)})
    reader = pa.RecordBatchReader.from_batches(first, batches())
    table = library.open_database(folder / library.FOLDER).create_table("features", reader)
    library.approximate(table)
    seconds = time.perf_counter() - start - only_making
    # As a server does when it starts.
    library.load_index(folder)
    return seconds, lambda query: library.nearest_rows(table, query, 10, "row")["row"].to_pylist()


def _faiss(folder: Path, rows: int) -> tuple[float, Callable[[np.ndarray], list[int]]]:
    import faiss

    del folder
    lists = round(rows**0.5 / 2)
    made = faiss.index_factory(DIMENSIONS, f"IVF{lists},SQ8", faiss.METRIC_INNER_PRODUCT)
    seconds = 0.0
    trained = False
    for part in features(rows):
        start = time.perf_counter()
        if not trained:
            made.train(part)
            trained = True
        made.add(part)
        seconds += time.perf_counter() - start
    made.nprobe = 50
    return seconds, lambda query: made.search(query[None], 10)[1][0].tolist()


def _usearch(folder: Path, rows: int) -> tuple[float, Callable[[np.ndarray], list[int]]]:
    from usearch.index import Index

    del folder
    made, seconds = Index(ndim=DIMENSIONS, metric="ip", dtype="i8"), 0.0
    for n, part in enumerate(features(rows)):
        start = time.perf_counter()
        made.add(np.arange(len(part)) + n * len(part), part)
        seconds += time.perf_counter() - start
    return seconds, lambda query: made.search(query, 10).keys.tolist()


def embed(checkpoint: str, frames: int = 24) -> None:
    """Print the time of the stage against that of the documented loop."""
    import torch
    import transformers

    from benchmarks.rounds import Spread, alternate, ratio
    from pipeline.contract import Context
    from pipeline.contract.encoder import find_encoder
    from pipeline.contract.stage import options_of
    from tests.support.motions import clip_of

    images = np.random.default_rng(0).integers(0, 255, (frames, 360, 640, 3), np.uint8)
    clip = clip_of(images, np.arange(frames) * 1_000_000_000)
    options = options_of("embed", "dual_encoder")(checkpoint=checkpoint)
    stage = find_encoder("dual_encoder", options)
    stage.fetch()
    stage.open(Context(threads=2))
    torch.set_num_threads(2)
    path = str(stage.weights[0].path)
    network = transformers.AutoModel.from_pretrained(path).eval()
    prepare = transformers.AutoProcessor.from_pretrained(path)

    def plain() -> None:
        with torch.inference_mode():
            for image in images:
                network.get_image_features(**prepare(images=[image], return_tensors="pt"))

    def timed(call: Callable[[], Any]) -> float:
        start = time.perf_counter()
        call()
        return time.perf_counter() - start

    ways = {"stage": lambda: timed(lambda: stage.process(clip)), "library": lambda: timed(plain)}
    times = alternate(ways, 3)
    stage_s, library_s = (Spread(tuple(times[name])) for name in ("stage", "library"))
    faster = ratio(times["library"], times["stage"])
    print(f"{frames} frames: {stage_s} s, library {library_s} s; {faster} times as fast")


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("what", nargs="?", choices=("things", "index", "embed"), default="things")
    parser.add_argument("--seeds", type=int, nargs="+", default=[2, 4, 6, 8, 10, 12, 14])
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--checkpoint", default="google/siglip-base-patch16-224")
    options = parser.parse_args()
    FOLDER.mkdir(parents=True, exist_ok=True)
    if options.what == "things":
        things(options.seeds)
    elif options.what == "index":
        index(options.rows)
    else:
        embed(options.checkpoint)


if __name__ == "__main__":
    main()
