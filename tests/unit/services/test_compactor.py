"""Automatic compaction (etcd: server/etcdserver/api/v3compactor/periodic_test.go, revision_test.go)."""

import itertools
from pathlib import Path

import pytest

from etcd_server.services.member.compactor import Age, Compactor
from etcd_server.storage import revision_ages


def run(
    compactor: Compactor, seconds: int, revision_at: dict[int, int] | None = None, step_s: int = 1
) -> list[tuple[int, int]]:
    """The compactions as (second, revision); by default the revision at second s is s."""
    found = []
    for second in range(0, seconds, step_s):
        revision = (
            second
            if revision_at is None
            else max((r for s, r in revision_at.items() if s <= second), default=1)
        )
        if due := compactor.due(revision, float(second)):
            found.append((second, due))
    return found


def test_off_by_default() -> None:
    assert run(Compactor("periodic", 0.0), 100_000, step_s=60) == []
    assert run(Compactor("revision", 0.0), 100_000, step_s=60) == []


def test_periodic_keeps_revisions_within_the_retention() -> None:
    compactions = run(Compactor("periodic", 600.0), 3600)
    assert compactions
    assert all(second - revision >= 600 for second, revision in compactions)
    # With ten samples per interval, revisions are kept at most a tenth of it longer.
    assert all(second - revision <= 600 + 60 for second, revision in compactions)


def test_periodic_compacts_once_an_interval() -> None:
    seconds = [second for second, _ in run(Compactor("periodic", 600.0), 4000)]
    assert all(later - earlier >= 600 for earlier, later in itertools.pairwise(seconds))


def test_periodic_with_a_long_retention_compacts_every_hour() -> None:
    day_s = 24 * 3600.0
    seconds = [second for second, _ in run(Compactor("periodic", day_s), 3 * 24 * 3600, step_s=60)]
    assert seconds[0] >= day_s
    gaps = {later - earlier for earlier, later in itertools.pairwise(seconds)}
    assert max(gaps) <= 3600 + 360


def test_revision_keeps_the_last_n() -> None:
    compactions = run(Compactor("revision", 100.0), 1000, {0: 50, 400: 500})
    assert compactions == [(600, 400), (900, 400)]


@pytest.mark.parametrize(("mode", "expected"), [("periodic", 1), ("revision", 101)])
def test_a_new_leader_compacts_what_it_has_seen_as_a_follower(mode: str, expected: int) -> None:
    compactor = Compactor(mode, 600.0)
    for second in range(601):
        compactor.observe(second + 1, float(second))
    assert compactor.due(701, 601.0) == expected


def test_the_ages_add_up_over_restarts(tmp_path: Path) -> None:
    """Each process runs for 100 s, and its monotonic clock begins anew."""
    path, compactions = str(tmp_path / "ages"), []
    for start in range(0, 1500, 100):
        compactor = Compactor("periodic", 600.0)
        compactor.restore(Age(*each) for each in revision_ages.read(path) or ())
        for second in range(101):
            if due := compactor.due(1 + start + second, float(second)):
                compactions.append(start + second - (due - 1))
        revision_ages.write(path, compactor.ages())
    assert len(compactions) >= 8 and all(600 <= age_s <= 660 for age_s in compactions)
    assert len(revision_ages.read(path)) < 20
    Path(path).write_bytes(Path(path).read_bytes().replace(b"]]", b"0]]"))
    assert revision_ages.read(path) is None


@pytest.mark.parametrize("mode", ["periodic", "revision"])
def test_a_future_revision_is_never_compacted(mode: str) -> None:
    compactor = Compactor(mode, 10.0)
    for second in range(10_000):
        assert compactor.due(second // 7, float(second)) <= second // 7
