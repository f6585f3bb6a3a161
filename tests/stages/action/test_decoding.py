"""The decoder against a search over all paths, and its promises on time and length."""

import itertools
import pickle

import numpy as np
import pytest

from stages.action._decoding import Decoder, StateRun, Step

S = 1_000_000_000


def steps(costs: np.ndarray, seconds: float = 0.1) -> list[Step]:
    length = round(seconds * S)
    return [
        Step(start_ns=i * length, end_ns=(i + 1) * length, costs=row) for i, row in enumerate(costs)
    ]


def decoded(decoder: Decoder, given: list[Step]) -> list[StateRun]:
    runs = [run for step in given for run in decoder.push(step)]
    return runs + decoder.flush()


def states(runs: list[StateRun], count: int, seconds: float = 0.1) -> list[int]:
    middles = (np.arange(count) + 0.5) * seconds * S
    return [next(r.state for r in runs if r.start_ns <= m < r.end_ns) for m in middles]


@pytest.mark.parametrize("seed", range(4))
def test_with_a_long_lag_the_path_is_the_best_of_all(seed: int) -> None:
    costs = np.random.default_rng(seed).uniform(0, 1, (8, 3))
    decoder = Decoder(switch_s=0.04, lag_ns=100 * S, shortest_ns=0)
    said = states(decoded(decoder, steps(costs)), len(costs))

    def total(path: tuple[int, ...]) -> float:
        changes = sum(a != b for a, b in itertools.pairwise(path))
        return sum(costs[i, s] for i, s in enumerate(path)) * 0.1 + 0.04 * changes

    best = min(itertools.product(range(3), repeat=len(costs)), key=total)
    assert total(tuple(said)) == pytest.approx(total(best))


@pytest.mark.parametrize("margin_s", [0.0, 0.005, 1.0])
def test_runs_tile_the_time_and_none_is_too_short(margin_s: float) -> None:
    costs = np.random.default_rng(7).uniform(0, 1, (300, 4))
    decoder = Decoder(switch_s=0.01, lag_ns=S // 2, shortest_ns=4 * S // 10, margin_s=margin_s)
    runs = decoded(decoder, steps(costs))
    assert len(runs) > 5
    assert runs[0].start_ns == 0
    assert runs[-1].end_ns == 30 * S
    for before, after in itertools.pairwise(runs):
        assert before.end_ns == after.start_ns
        assert before.state != after.state
    assert min(r.end_ns - r.start_ns for r in runs) >= 4 * S // 10
    assert all(0 <= r.score <= 1 for r in runs)


def test_a_short_first_run_goes_to_what_follows() -> None:
    costs = np.array([[0, 1]] * 2 + [[1, 0]] * 8, float)
    runs = decoded(Decoder(switch_s=0.01, lag_ns=S, shortest_ns=4 * S // 10), steps(costs))
    assert [(r.state, r.start_ns, r.end_ns) for r in runs] == [(1, 0, S)]


def test_a_run_comes_soon_after_it_ends_and_nothing_piles_up() -> None:
    decoder = Decoder(switch_s=0.1, lag_ns=S // 2, shortest_ns=4 * S // 10)
    sizes = []
    for i, step in enumerate(steps(np.array([[0, 1]] * 400 + [[1, 0]] * 400, float))):
        for run in decoder.push(step):
            assert (run.state, run.end_ns) == (0, 40 * S)
            # The next run must reach its shortest length; nothing else is waited for.
            assert step.end_ns - run.end_ns == 0.4 * S
            break
        if i in (50, 390):
            sizes.append(len(pickle.dumps(decoder)))
    assert abs(sizes[0] - sizes[1]) < 50


@pytest.mark.parametrize("ahead", [0, 3])
def test_a_run_does_not_wait_for_what_comes_after_it(ahead: int) -> None:
    """Two states are equally likely then, and the costs of the last steps may still change."""
    given = steps(np.array([[0, 1, 1]] * 20 + [[1, 0.1, 0.1]] * 20, float))
    decoder = Decoder(switch_s=0.1, lag_ns=10 * S, shortest_ns=4 * S // 10)
    known = []
    for i in range(len(given) - ahead):
        following = given[i + 1 : i + 1 + ahead]
        for run in decoder.push(given[i], ahead=following):
            known.append((run.state, run.end_ns, [given[i], *following][-1].end_ns))
    assert known == [(0, 2 * S, 2.4 * S)]


@pytest.mark.parametrize("seed", range(3))
def test_what_no_later_step_can_change_is_known_at_once(seed: int) -> None:
    clear = np.random.default_rng(seed).integers(0, 3, 40).repeat(5)
    costs = np.random.default_rng(seed).uniform(0.6, 1, (200, 3))
    costs[np.arange(200), clear] = 0.1
    patient, quick = (
        Decoder(switch_s=0.1, lag_ns=lag, shortest_ns=4 * S // 10) for lag in (100 * S, S // 2)
    )
    given = steps(costs)
    runs = [(run, step.end_ns - run.end_ns) for step in given for run in patient.push(step)]
    assert len(runs) > 15
    assert max(late for _, late in runs) <= 0.5 * S
    assert [run for run, _ in runs] + patient.flush() == decoded(quick, given)


def test_after_a_settled_state_a_later_change_is_still_found() -> None:
    """Settling `rest` early must not forbid to change to `move` afterwards."""
    move = [0.0] * 6 + [0.43, 0.81, 0.19, 0.0, 0.23, 0.0] + [0.9] * 12
    costs = np.array([[m, 1 - m] for m in move])
    runs = decoded(Decoder(switch_s=0.16, lag_ns=S // 2, shortest_ns=0), steps(costs))
    assert [r.state for r in runs] == [0, 1]
    assert runs[1].start_ns == pytest.approx(1.2 * S)


def test_the_score_is_the_margin() -> None:
    costs = np.array([[0.2, 0.5, 0.9]] * 10)
    (run,) = decoded(Decoder(switch_s=0.1, lag_ns=S, shortest_ns=0), steps(costs))
    assert run.score == pytest.approx(0.6)


def test_a_run_that_goes_on_is_returned_in_parts() -> None:
    costs = np.array([[0.3, 0.0]] * 62 + [[0.0, 1.0]] * 10)
    decoder = Decoder(switch_s=0.04, lag_ns=S // 2, shortest_ns=4 * S // 10, longest_ns=2 * S)
    runs = [run for step in steps(costs)[:55] for run in decoder.push(step)]
    assert len(runs) == 2
    runs += decoded(decoder, steps(costs)[55:])
    assert [(run.state, run.start_ns / S, run.end_ns / S) for run in runs] == [
        (1, 0, 2),
        (1, 2, 4),
        (1, 4, 6.2),
        (0, 6.2, 7.2),
    ]
    assert [run.score for run in runs[:3]] == pytest.approx([0.6] * 3)
