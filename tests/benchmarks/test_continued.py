"""Which results an interrupted benchmark takes over."""

from dataclasses import dataclass
from pathlib import Path

import pytest

from benchmarks import continued


@dataclass
class Result:
    kind: str
    name: str
    code: str = ""


def test_results_of_other_code_are_measured_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[str] = []

    def run(code: str, names: str) -> list[str]:
        def measure(case: Result) -> Result:
            calls.append(f"{code} {case.name}")
            return Result(case.kind, case.name, code)

        monkeypatch.setattr(continued, "code_version", lambda: code)
        cases = [Result("room", name) for name in names]
        results = continued.measured(tmp_path / "results.jsonl", Result, cases, measure)
        return [result.code for result in results]

    assert [run("old", "a"), run("new", "a"), run("old", "ab")] == [["old"], ["new"], ["old"] * 2]
    assert calls == ["old a", "new a", "old b"]


@pytest.mark.parametrize("name", ["stages/pose/a.py", "pipeline/a.py", "configs/live.yaml"])
def test_the_version_follows_the_content_of_the_sources(tmp_path: Path, name: str) -> None:
    for checkout, text in {"first": "1", "same": "1", "other": "2"}.items():
        (file := tmp_path / checkout / name).parent.mkdir(parents=True)
        file.write_text(text)
        (tmp_path / checkout / "README.md").write_text(checkout)
    first, same, other = (continued.code_version(tmp_path / n) for n in ("first", "same", "other"))
    assert first == same != other
