"""frames.parquet, events.jsonl, actions.vtt, storyboard: what stands in them, row by row."""

import errno
import json
import os
import re
import threading
import time
import tracemalloc
from datetime import datetime

import cv2
import numpy as np
import pyarrow.parquet as pq
import pytest

from pipeline.contract.event_feed import FEED
from pipeline.contract.wall_clock import FACTS
from pipeline.errors import DiskFull, OutputError, PartNotMade, UsageError
from stages.export import frames as frames_export
from stages.export._event_table import EventTable
from stages.export._renewal import Renewal
from stages.export._vtt import chapters
from tests.support import results
from tests.support.full_disk import file_size_limit


def vtt_of(events: list[dict]) -> str:
    return "".join(chapters(sorted(events, key=lambda event: event["start_s"])))


def test_the_frame_table_has_every_frame_once(tmp_path):
    heard = results.export("frames", tmp_path, [*results.clips(), (results.keyframes([0, 9, 33]),)])
    assert heard.artifacts == {"frames.parquet": "frame table"}
    table = pq.read_table(tmp_path / "frames.parquet")
    assert table.schema.names == [
        *("index", "pts_s", "clip", "shot", "sharpness", "motion_px", "keyframe")
    ]
    rows = table.to_pylist()
    assert [r["index"] for r in rows] == [3 * i for i in range(12)]
    assert [r["pts_s"] for r in rows] == (results.pts_of() / 1e9).tolist()
    # The pair that bridges two clips counts too; only the film's last frame has no next.
    assert [r["motion_px"] for r in rows] == [*map(float, range(1, 12)), None]
    assert [r["index"] for r in rows if r["keyframe"]] == [0, 9, 33]
    assert rows[4]["clip"] == "film/0-4", "a frame belongs to the first clip that held it"
    assert rows[5]["clip"] == "film/4-8"


def test_a_clip_that_comes_twice_adds_no_row(tmp_path):
    first, *rest = results.clips()
    results.export("frames", tmp_path, [first, first, *rest])
    assert pq.read_table(tmp_path / "frames.parquet").num_rows == 12


def test_a_long_table_is_written_in_groups(tmp_path, monkeypatch):
    monkeypatch.setattr(frames_export, "ROW_GROUP", 4)
    results.export("frames", tmp_path, [*results.clips(40), (results.keyframes([117]),)])
    file = pq.ParquetFile(tmp_path / "frames.parquet")
    assert file.num_row_groups > 5
    rows = file.read().to_pylist()
    assert [r["index"] for r in rows] == [3 * i for i in range(40)]
    assert [r["motion_px"] for r in rows] == [*map(float, range(1, 40)), None]
    assert rows[39]["keyframe"]
    assert sum(r["keyframe"] for r in rows) == 1
    file.close()


def test_frames_without_flow_have_no_motion(tmp_path):
    results.export("frames", tmp_path, [(clip,) for clip, _ in results.clips()])
    assert pq.read_table(tmp_path / "frames.parquet")["motion_px"].null_count == 12


def test_unknown_flow_is_no_motion_and_sparse_flow_counts(tmp_path):
    def flow(t):
        field = np.full((results.HEIGHT, results.WIDTH, 2), np.nan, np.float32)
        if t % 2:
            field[7, 9] = (3, 4)
        return field

    results.export("frames", tmp_path, results.clips(4, flow=flow))
    assert pq.read_table(tmp_path / "frames.parquet")["motion_px"].to_pylist() == [
        *(None, 5.0, None, None)
    ]


def test_no_frames_give_an_empty_table(tmp_path):
    results.export("frames", tmp_path, [])
    table = pq.read_table(tmp_path / "frames.parquet")
    assert table.num_rows == 0
    assert table.schema.equals(frames_export.SCHEMA)


def test_events_are_ordered_and_counted_once(tmp_path):
    late = results.actions((4.0, 5.5, "pan-left", "camera"), (1.0, 2.0, "tilt-up", "camera"))
    early = results.actions((0.0, 6.0, "shot 1", "shot"))
    heard = results.export("events", tmp_path, [(late,), (early,), (late,)], every_s=0)
    assert heard.artifacts == {"events.jsonl": "events", "actions.vtt": "chapters"}
    lines = (tmp_path / "events.jsonl").read_text(encoding="utf-8").splitlines()
    assert [json.loads(line)["start_s"] for line in lines] == [0.0, 1.0, 4.0]
    assert json.loads(lines[1]) == {
        "start_s": 1.0,
        "end_s": 2.0,
        "label": "tilt-up",
        "kind": "camera",
        "score": 0.75,
        "model": "action/motion",
    }


def until(holds) -> None:
    given_up = time.monotonic() + 20
    while not holds():
        assert time.monotonic() < given_up
        time.sleep(0.005)


def count_in(path, text: str) -> int:
    return path.read_text().count(text) if path.exists() else 0


def as_camera(folder) -> None:
    (folder / ".reel3d").mkdir()
    (folder / FACTS).write_text(json.dumps({"probe": {"kind": "camera"}}))


def test_the_files_of_events_catch_up_without_a_further_event(tmp_path):
    stage, _ = results.opened("export", "events", tmp_path, every_s=0.2)
    for n in range(1, 4):
        stage.process(actions=results.actions((n, n + 1, "pan-left", "camera")))
        until(lambda n=n: count_in(tmp_path / "actions.vtt", "-->") == n)
        assert count_in(tmp_path / "events.jsonl", "\n") == n
    stage.close()
    assert not (tmp_path / FEED).exists(), "a file has no feed"


def test_the_frame_table_catches_up_without_a_further_clip(tmp_path):
    stage, _ = results.opened("export", "frames", tmp_path, every_s=0.2)
    for frames, motion in results.clips():
        stage.process(frames, motion)
    path = tmp_path / "frames.parquet"
    until(lambda: path.exists() and pq.read_metadata(path).num_rows == results.COUNT - 1)
    stage.close()


def test_keyframes_alone_do_not_replace_the_frame_table(tmp_path):
    results.export("frames", tmp_path, results.clips())
    with pytest.raises(PartNotMade, match="needs all frames"):
        results.export("frames", tmp_path, [(results.keyframes(),)])
    assert pq.read_metadata(tmp_path / "frames.parquet").num_rows == results.COUNT


def test_events_of_a_camera_do_not_wait_for_a_busy_disk(tmp_path, monkeypatch):
    as_camera(tmp_path)
    free = threading.Event()
    monkeypatch.setattr(os, "fsync", lambda _: free.wait(10))
    stage, _ = results.opened("export", "events", tmp_path, every_s=0)
    for n in (2, 0, 1):
        stage.process(actions=results.actions((n, n + 1, "pan-left", "camera")))
    fed = (tmp_path / FEED).read_text().splitlines()
    assert not (tmp_path / "events.jsonl").exists()
    free.set()
    stage.finish()
    stage.close()
    assert (tmp_path / "events.jsonl").read_text().splitlines() == [fed[1], fed[2], fed[0]]


def test_a_failed_renewal_of_events_is_reported_with_the_next_ones(tmp_path, monkeypatch):
    def full(_):
        raise OSError(errno.ENOSPC, "No space left on device")

    def go_on():
        stage.process(actions=results.actions((0, 1, "pan-left", "camera")))

    monkeypatch.setattr(os, "fsync", full)
    stage, _ = results.opened("export", "events", tmp_path)
    with pytest.raises(UsageError, match=r"events\.jsonl: no space is left"):
        until(go_on)
    stage.close()


def test_live_sources_have_wall_clock_time(tmp_path):
    (tmp_path / ".reel3d").mkdir()
    facts = {"probe": {"started_at": "2026-01-31T23:59:59.875Z"}}
    (tmp_path / ".reel3d" / "facts.json").write_text(json.dumps(facts))
    results.export("events", tmp_path, [(results.actions((0.25, 60, "pan-left", "camera")),)])
    event = json.loads((tmp_path / "events.jsonl").read_text())
    assert event["start_utc"] == "2026-02-01T00:00:00.125Z"
    assert event["end_utc"] == "2026-02-01T00:00:59.875Z"
    results.export("frames", tmp_path, results.clips())
    table = pq.read_table(tmp_path / "frames.parquet")
    started = datetime.fromisoformat(facts["probe"]["started_at"])
    for row in table.to_pylist():
        assert (row["utc"] - started).total_seconds() == pytest.approx(row["pts_s"], abs=0.001)


def test_no_events_give_empty_files(tmp_path):
    results.export("events", tmp_path, [])
    assert (tmp_path / "events.jsonl").read_bytes() == b""
    assert (tmp_path / "actions.vtt").read_text() == "WEBVTT\n"


def test_a_score_that_is_no_number_is_null(tmp_path):
    odd = results.actions((0, 1, "pan-left", "camera"))
    odd = type(odd)(**{**_fields(odd), "score": np.array([np.nan], np.float32)})
    results.export("events", tmp_path, [(odd,)])
    assert json.loads((tmp_path / "events.jsonl").read_text())["score"] is None


def _fields(message):
    return {name: getattr(message, name) for name in message.__dataclass_fields__ if name != "SPEC"}


def test_chapters_word_for_word():
    events = [
        {"start_s": 0.0, "end_s": 10.0, "label": "shot 1"},
        {"start_s": 0.5, "end_s": 4.25, "label": "pan-left"},
        {"start_s": 3.0, "end_s": 6.0, "label": "a <b>bold</b> --> claim & more\nNOTE"},
        {"start_s": 3600.0, "end_s": 3600.0, "label": "  "},
    ]
    assert vtt_of(events) == (
        "WEBVTT\n\n"
        "00:00:00.000 --> 00:00:10.000\nshot 1\n\n"
        "00:00:00.500 --> 00:00:04.250\npan-left\n\n"
        "00:00:03.000 --> 00:00:04.250\na &lt;b&gt;bold&lt;/b&gt; --&gt; claim &amp; more NOTE\n\n"
        "00:00:04.250 --> 00:00:06.000\na &lt;b&gt;bold&lt;/b&gt; --&gt; claim &amp; more NOTE\n\n"
        "01:00:00.000 --> 01:00:00.001\nunnamed\n"
    )


def test_chapters_of_any_events_nest():
    rng = np.random.default_rng(3)
    starts = np.sort(rng.integers(0, 50, 200)) / 10
    events = [
        {"start_s": s, "end_s": s + rng.integers(0, 40) / 10, "label": str(n)}
        for n, s in enumerate(starts)
    ]
    times = re.findall(r"(\S+) --> (\S+)", vtt_of(events))
    assert len(times) >= 200
    assert times == sorted(times, key=lambda t: t[0])
    for n, (start, end) in enumerate(times):
        assert start < end
        for later_start, later_end in times[n + 1 :]:
            assert later_start >= end or later_end <= end, "two cues cross"


def test_the_storyboard_tells_where_each_picture_is(tmp_path):
    results.export("storyboard", tmp_path, results.clips(60), pictures=4, width=64)
    sheet = cv2.cvtColor(cv2.imread(str(tmp_path / "storyboard.jpg")), cv2.COLOR_BGR2RGB)
    text = (tmp_path / "storyboard.vtt").read_text()
    cues = re.findall(r"00:00:(\S+) --> 00:00:(\S+)\nstoryboard\.jpg#xywh=(.+)", text)
    assert 4 <= len(cues) <= 8
    pts_s = results.pts_of(60) / 1e9
    for start, end, box in cues:
        assert float(start) < float(end)
        frame = int(np.argmin(np.abs(pts_s - float(start))))
        assert pts_s[frame] == pytest.approx(float(start), abs=1e-3)
        x, y, w, h = map(int, box.split(","))
        expected = cv2.resize(results.picture(frame), (w, h), interpolation=cv2.INTER_AREA)
        error = np.abs(sheet[y : y + h, x : x + w].astype(int) - expected).mean()
        assert error < 4, "JPEG changes a smooth picture by 1 to 2 gray levels"


@pytest.mark.parametrize("model", ["frames", "events", "storyboard", "flow_video", "flo"])
def test_a_stream_that_breaks_off_leaves_nothing(model, tmp_path):
    stage, heard = results.opened("export", model, tmp_path)
    if model == "events":
        stage._files._rewriter._renewal = Renewal(every_s=3600)
        stage.process(actions=results.actions((0, 1, "pan-left", "camera")))
    else:
        frames, motion = results.clips()[0]
        stage.process(frames) if model in ("frames", "storyboard") else stage.process(
            frames, motion
        )
    stage.close()
    assert list(tmp_path.iterdir()) == []
    assert heard.artifacts == {}


EXPORTS = (
    *("frames", "events", "storyboard", "flow_video", "depth_video", "flo", "depth_png"),
    *("colmap", "transforms", "trajectory", "points", "mesh"),
)


@pytest.mark.parametrize(
    ("model", "most_bytes"),
    [*((m, 40) for m in EXPORTS), *((m, 2500) for m in ("flo", "points", "mesh"))],
)
def test_a_full_disk_is_one_clear_line(model, most_bytes, tmp_path):
    what = (results.actions((0, 1, "pan-left", "camera")),)
    last = (results.views(), results.depth_maps(), results.points())
    # A limit on the size of a file fails as a full disk does, also inside FFmpeg and Arrow.
    with file_size_limit(most_bytes), pytest.raises(UsageError) as caught:
        results.export(model, tmp_path, [*results.clips(), what, last])
    assert re.fullmatch(
        re.escape(f"cannot write {tmp_path}/") + r"[\w/.]+: no space is left there; free some, "
        "then add --resume to the same command",
        str(caught.value),
    )
    assert list(tmp_path.rglob("*.*")) == []


def test_a_full_temporary_folder_is_not_taken_for_the_disk_of_the_run():
    """A recording would delete its oldest parts."""
    table = EventTable()
    table._database.execute("PRAGMA max_page_count = 3")
    event = {"label": "pan-left", "kind": "camera", "model": "action/motion"}
    with pytest.raises(OutputError, match="let TMPDIR name another folder") as caught:
        table.add({"start_s": n, "end_s": n + 1, **event} for n in range(1000))
    table.close()
    assert not isinstance(caught.value, DiskFull)


@pytest.mark.slow
def test_events_take_no_memory():
    """Those of 10 hours of a camera."""
    table = EventTable()
    event = {"label": "pan-left", "kind": "camera", "model": "action/motion"}
    tracemalloc.start()
    table.add({"start_s": n * 3.6, "end_s": n * 3.6 + 5, **event} for n in range(10_000, 0, -1))
    assert sum(1 for _ in table.lines()) == 10_000
    assert sum(1 for _ in chapters(table.untracked())) == 20_000
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    table.close()
    assert peak_bytes < 500_000
