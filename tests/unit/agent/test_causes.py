"""A failure shows its cause: the output of a command, the signal that ended it, the keys of a rollback."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from etcd_agent.daemon import passes
from etcd_agent.errors import CheckError
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import ROLLED_BACK, WRITTEN
from etcd_agent.model.settings import Command
from etcd_agent.process import commands
from tests.unit.agent.support import KEY, Host, Service, configure, snapshot
from tests.waiting import WAIT_S


def reason(command: Command, timeout_s: float = WAIT_S) -> str:
    return commands.run(command, timeout_s=timeout_s).ending(timeout_s)


def test_every_line_of_a_short_output_is_kept() -> None:
    assert (
        reason("echo the cause >&2; echo; echo test failed; exit 1")
        == "exit status 1: the cause | test failed"
    )


@pytest.mark.parametrize(
    "command",
    [
        "echo the cause; seq 100000",
        "seq 100000; echo the cause; echo test failed",
        "seq 1000; echo ALERT the cause; seq 1000",
        "printf 'the cause'; head -c 100000 /dev/zero | tr '\\0' x",
    ],
)
def test_a_long_output_is_cut_around_the_cause(command: str) -> None:
    said = reason(f"{command}; exit 1")
    assert "the cause" in said and "[...]" in said and len(said) < 2200


@pytest.mark.parametrize(
    ("command", "said"),
    [
        ("kill -KILL $$", "ended by SIGKILL"),
        ("sh -c 'kill -TERM $$'; exit $?", "exit status 143, as of a shell after SIGTERM"),
        ("ulimit -c 0; kill -SYS $$", "ended by SIGSYS (a forbidden system call"),
    ],
)
def test_a_signal_is_named(command: str, said: str) -> None:
    assert said in reason(command)


def test_commands_run_without_pidfd_open(monkeypatch: pytest.MonkeyPatch) -> None:
    """A system call filter may kill the caller, so it must not even be tried."""
    monkeypatch.setattr(os, "pidfd_open", lambda *arguments: pytest.fail("called"), raising=False)
    assert commands.run(("true",), timeout_s=WAIT_S).ok
    assert reason(("sleep", "60"), 0.01) == "ran longer than 0.01 s and was killed"


def test_the_check_of_a_sensitive_file_shows_its_cause_and_no_secret(tmp_path: Path) -> None:
    check = '[check]\ncmd = "echo unknown directive in {{src}}; cat {{src}}; exit 1"'
    host = Host(tmp_path, configure(tmp_path, check, template="sensitive = true"))
    (tmp_path / "templates/a.j2").write_text('{{ getv("/value") | reverse }}\nkey = in-the-template\n')
    with pytest.raises(CheckError) as caught:
        host.apply("hunter2-s3cret")
    assert str(caught.value).endswith(f"exit status 1: unknown directive in {tmp_path}/a.conf | ***")


@pytest.mark.parametrize("is_delayed", [False, True])
def test_the_history_of_a_rollback_names_revision_and_keys(tmp_path: Path, is_delayed: bool) -> None:
    config = configure(tmp_path)
    (resource,) = config.resources
    applier = passes.make_applier(config, PluginSet(config.plugins, [("service", Service())]))
    applier.run(resource, snapshot({KEY: "good"}, 10))
    for revision in (11, 12):  # the same error with another key is no repeat
        bad = snapshot({KEY: f"BAD {revision}"}, revision)
        assert not is_delayed or applier.run(resource, bad, defer=True).kind == WRITTEN
        assert applier.run(resource, None if is_delayed else bad).kind == ROLLED_BACK
        line = json.loads((tmp_path / "state/audit.jsonl").read_text().splitlines()[-1])
        assert (line["result"], line["revisions"]) == (ROLLED_BACK, [10, revision])
        assert line["keys"] == {KEY: [10, revision]}
