"""``targets.json``: what is saved comes back, and only what has changed is encoded or parsed."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from unittest import mock

from etcd_agent.disk import saved_targets
from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.saved_targets import SavedTargets, TargetsFile
from etcd_agent.model.probe import Probe, ProbeResult, SavedTarget, Target


def opened(folder: Path, *, keeps_logins: bool = True) -> SavedTargets:
    return SavedTargets(TargetsFile(FileSystem(), str(folder)), most=3, keeps_logins=keeps_logins)


def working(name: str, address: str = "10.0.0.1:80") -> SavedTarget:
    target = Target("nginx", name, (address,), login={"password": "secret"})
    return SavedTarget(target, target.digest, Probe(name, ProbeResult.WORKS))


def test_a_change_encodes_and_parses_only_its_own_target(tmp_path: Path) -> None:
    saved = opened(tmp_path)
    saved.save("0", {name: working(name) for name in map(str, range(100))}, keep="")
    with (
        mock.patch.object(saved_targets, "_dumped", wraps=saved_targets._dumped) as dumped,
        mock.patch.object(saved_targets, "_parsed", wraps=saved_targets._parsed) as parsed,
    ):
        for number in range(1, 6):
            before = str(number - 1)
            saved.save(str(number), {**saved.of(before), "7": working("7", f"a:{number}")}, keep=before)
        assert (dumped.call_count, parsed.call_count) == (5, 5)
        restarted = opened(tmp_path)
        assert [restarted.of(name) for name in "2345"] == [None, *map(saved.of, "345")]
        assert parsed.call_count == 5 + 99 + 3
    assert restarted.of("4")["7"] == working("7", "a:4")


def test_each_content_is_whole_in_the_file_as_earlier_releases_expect(tmp_path: Path) -> None:
    saved = opened(tmp_path)
    saved.save("old", {"a": working("a"), "b": working("b")}, keep="")
    saved.save("new", {**saved.of("old"), "b": working("b", "b:80")}, keep="old")
    document = json.loads((tmp_path / "targets.json").read_text())
    addresses = {name: [each["target"]["addresses"] for each in found] for name, found in document.items()}
    assert addresses == {"old": [["10.0.0.1:80"]] * 2, "new": [["10.0.0.1:80"], ["b:80"]]}


def test_memory_has_what_a_restart_would_read(tmp_path: Path) -> None:
    saved, target = opened(tmp_path, keeps_logins=False), working("a")
    saved.save("old", {"a": target}, keep="")
    probe = replace(target.probe, tolerated=("takes no writes",), server_marks=("16",))
    saved.save("new", {"a": target.with_probe(probe)}, keep="old")
    for reader in (saved, opened(tmp_path)):
        found = reader.of("new")["a"]
        assert found.target.login is None
        assert (found.probe.tolerated, found.probe.server_marks) == (("takes no writes",), ())


def test_a_file_that_another_process_has_changed_is_read_again(tmp_path: Path) -> None:
    saved = opened(tmp_path)
    saved.save("old", {"a": working("a")}, keep="")
    opened(tmp_path).save("new", {"a": working("a", "b:80")}, keep="old")
    assert saved.of("new") == {"a": working("a", "b:80")}
    (tmp_path / "targets.json").unlink()
    assert saved.of("old") is None
