"""Seeded damage of every kind to every file of an archive: a restore gives the right state or refuses,
`verify` names the file, and pruning takes away nothing that could be restored.

A test run has each kind once for each kind of file; ARCHIVE_SEEDS=500 for more. A failure names its seed.
"""

from __future__ import annotations

import os
import random
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import product
from pathlib import Path

import pytest

from etcd_server.interchange.archive import check, inspecting
from etcd_server.storage.archive import manifest
from etcd_server.storage.archive.folder import NotInArchive, base_at
from etcd_server.storage.errors import StorageError
from tests.archives import KEYS, START_MS, Keys, Member, flip, keys_of, record_ends, restored

KINDS = ("flipped", "zeroed", "cut", "boundary", "empty", "missing", "all", "doubled", "renamed", "appended")
FOREIGN = ("replaced", "added")
CASES = [*product(("log-*", "base-*"), (*KINDS, *FOREIGN))]
OF_MANIFEST = [(manifest.NAME, kind) for kind in ("flipped", "cut", "empty", "missing", "replaced")]
SEEDS = int(os.environ.get("ARCHIVE_SEEDS", "0"))
Wanted = dict[str, object]


@dataclass
class World:
    """A member, and others whose archives have files with the same indexes."""

    own: Member
    others: list[Member]


def world_of(folder: Path, *, is_former: bool) -> World:
    own = Member(folder / "own", 1, is_former=is_former).live(2)
    forced = own.fork(folder / "forced", 2).live(3)
    own.live(2)
    anew = Member(folder / "anew", 3, is_former=is_former, start_ms=START_MS + 3).live(5)
    peer = Member(folder / "peer", 1, is_former=is_former, start_ms=START_MS + 5).live(2).live(2)
    # Without a manifest, the files of another member of the same cluster are as good as the own ones.
    return World(own, [forced, anew] if is_former else [forced, anew, peer])


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> World:
    return world_of(tmp_path_factory.mktemp("world"), is_former=False)


@pytest.fixture(scope="module")
def former(tmp_path_factory: pytest.TempPathFactory) -> World:
    return world_of(tmp_path_factory.mktemp("former"), is_former=True)


def damage(world: World, path: Path, kind: str, draw: random.Random) -> str:
    """Returns the name that `verify` has to mention."""
    content, is_segment = path.read_bytes(), path.name.startswith("log-")
    position = draw.randrange(max(len(content), 1))
    if kind == "flipped" and content:
        flip(path, position, draw.randrange(8))
    elif kind == "zeroed":
        position = draw.choice([at for at, byte in enumerate(content[:-200]) if byte] or [0])
        path.write_bytes(content[:position] + bytes(150) + content[position + 150 :])
    elif kind in ("cut", "boundary", "empty"):
        whole = world.own.archive / path.name
        ends = record_ends(whole)[:-2] if is_segment and whole.exists() else range(0, len(content) + 1, 4096)
        size = {"cut": max(position - 34, 0), "boundary": draw.choice(ends[:-1] or [0]), "empty": 0}[kind]
        path.write_bytes(content[:size])
    elif kind in ("missing", "all"):
        for each in path.parent.glob(f"{path.name[:4]}*") if kind == "all" else [path]:
            each.unlink()
    elif kind == "appended":
        path.write_bytes(content * 2)
    elif kind in ("doubled", "renamed"):
        prefix, index = (part[:20] for part in path.name.split("-")[:2])
        other = path.name.replace(index, f"{int(index) + draw.choice((1, 3, 500)):020d}")
        target = path.with_name(draw.choice((other, f"{path.name}.bak", f"{prefix}-copy")))
        (shutil.copy if kind == "doubled" else shutil.move)(path, target)
        return target.name
    elif kind in FOREIGN:
        own = [each.read_bytes() for each in world.own.files(f"{path.name[:4]}*")]
        found = [each for other in world.others for each in other.files(f"{path.name[:4]}*")]
        found = [each for each in found if each.read_bytes() not in own]
        if path.name == manifest.NAME:
            found = found[1:]  # With that of a fork, the archive is that of the fork.
        same = [each for each in found if each.name[:24] == path.name[:24]]
        source = draw.choice(same if kind == "replaced" and same else found)
        return Path(shutil.copy(source, path if kind == "replaced" else path.parent)).name
    return path.name


def requests(own: Member, draw: random.Random) -> Iterator[tuple[Wanted, int]]:
    """One of each selector, with the revision that it has to give."""
    first = base_at(str(own.files("base-*")[0]))
    assert first is not None
    yield {}, own.lab.machine.revision
    revision = draw.randint(first.revision, own.lab.machine.revision)
    yield {"revision": revision}, revision
    times = [each for each in own.revisions if each > first.time_ms]
    time_ms = min(draw.choice(times) + draw.choice((0, 0, 500)), own.now_ms)
    yield {"time_ms": time_ms}, own.revisions[max(each for each in own.revisions if each <= time_ms)]
    key = draw.choice(KEYS)
    yield {"before_key": key}, own.changes[key][-1] - 1


def outcome(folder: Path, wanted: Wanted) -> Keys | None:
    try:
        return restored(folder, folder.parent / "work", **wanted)[1]
    except NotInArchive:
        return None


def assert_right_or_refused(own: Member, folder: Path, draw: random.Random, *, must_work: bool) -> None:
    for wanted, revision in requests(own, draw):
        found = outcome(folder, wanted)
        assert found == keys_of(own.lab, revision) or (found is None and not must_work), wanted
        if found is None and "before_key" not in wanted:
            try:
                earlier, keys = restored(folder, folder.parent / "work", **wanted, allow_earlier=True)
            except NotInArchive as error:
                assert "base copy" in str(error) or "it begins at" in str(error)
                continue
            assert earlier.is_earlier and earlier.revision <= revision
            assert keys == keys_of(own.lab, earlier.revision), wanted


def assert_pruning_loses_nothing(own: Member, folder: Path, draw: random.Random) -> None:
    before_ms = draw.randint(START_MS, own.now_ms)
    both: list[Wanted] = [{}, {"time_ms": before_ms}]
    before = [outcome(folder, wanted) for wanted in both]
    try:
        with inspecting(str(folder)) as inspection:
            inspection.expire(before_ms)
    except StorageError as error:
        assert manifest.NAME in str(error)
    for wanted, keys in zip(both, before, strict=True):
        assert keys is None or outcome(folder, wanted) == keys, (before_ms, wanted)


def each_seed(
    count: int, world: World, folder: Path, run: Callable[[Path, random.Random, int], None]
) -> None:
    for seed in range(SEEDS or count):
        shutil.rmtree(folder, ignore_errors=True)
        shutil.copytree(world.own.archive, folder)
        try:
            run(folder, random.Random(seed), seed)
        except BaseException as error:
            error.add_note(f"seed {seed}: {sorted(os.listdir(folder))}")
            raise


def test_whole_archives_restore_everything(world: World, former: World, tmp_path: Path) -> None:
    for own in (world.own, former.own):
        found = check(str(own.archive))
        assert (len(found.ranges), found.problems, found.losses, found.has_latest) == (1, [], [], True)
        assert_right_or_refused(own, own.archive, random.Random(0), must_work=True)


def test_one_damaged_file(world: World, tmp_path: Path) -> None:
    own, cases = world.own, [*CASES, *OF_MANIFEST]

    def run(folder: Path, draw: random.Random, seed: int) -> None:
        pattern, kind = cases[seed % len(cases)]
        paths = sorted(folder.glob(pattern))
        path = draw.choice(paths)
        name = damage(world, path, kind, draw)
        found = check(str(folder))
        assert name in " ".join(found.problems), (kind, name, found)
        must_work = pattern == "base-*" or kind in ("doubled", "renamed")
        assert_right_or_refused(own, folder, draw, must_work=must_work or not found.losses)
        assert not (must_work and found.losses)
        if pattern == "log-*" and path != paths[-1] and kind not in ("all", "added"):
            assert found.has_latest and outcome(folder, {}) == keys_of(own.lab)
        assert_pruning_loses_nothing(own, folder, draw)

    each_seed(len(cases), world, tmp_path / "archive", run)


def test_several_damaged_files(world: World, tmp_path: Path) -> None:
    def run(folder: Path, draw: random.Random, seed: int) -> None:
        for pattern, kind in draw.sample(CASES, 3):
            paths = [each for each in sorted(folder.glob(pattern)) if each.name[-1] in "tb"]
            if paths:
                damage(world, draw.choice(paths), kind, draw)
        found = check(str(folder))
        assert found.problems
        assert_right_or_refused(world.own, folder, draw, must_work=found.has_latest and not found.losses)
        assert_pruning_loses_nothing(world.own, folder, draw)

    each_seed(8, world, tmp_path / "archive", run)


def test_an_archive_without_a_manifest(former: World, tmp_path: Path) -> None:
    """What follows its newest base copy has nothing to be compared with: there only checksums help."""
    own = former.own
    cases = [case for case in CASES if case not in (("log-*", "all"), ("log-*", "added"))]

    def run(folder: Path, draw: random.Random, seed: int) -> None:
        pattern, kind = cases[seed * 7 % len(cases)]
        paths = sorted(folder.glob(pattern))
        is_evident = pattern == "base-*" or kind in ("flipped", "doubled", "renamed", "appended")
        path = draw.choice(paths if is_evident else paths[:-1])
        damage(former, path, kind, draw)
        found = check(str(folder))
        is_sound = not (found.problems or found.losses)
        assert pattern == "base-*" or not is_sound, kind
        is_shorter = kind == "missing" and path == paths[0]
        assert_right_or_refused(own, folder, draw, must_work=is_sound and not is_shorter)
        assert_pruning_loses_nothing(own, folder, draw)

    each_seed(8, former, tmp_path / "archive", run)
