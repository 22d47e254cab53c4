"""Each change of the tables, on a host that the older release has set up: with its agent, and the newer."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.ordinary.changes import CHANGES
from tests.ordinary.exceptions import EXCEPTIONS, KNOWN_BREAKS
from tests.ordinary.host import Host, succeeded
from tests.ordinary.model import Change
from tests.ordinary.release import Release
from tests.ordinary.verdict import Outcome, objections
from tests.waiting import WAIT_S


def set_keys(host: Host, change: Change) -> None:
    host.store.clear()
    host.write({**change.setup.keys, **change.before})


def make_a_pass(host: Host, release: Release) -> None:
    """Apply the keys from before the change. An upgraded agent thus learns what works, as at its start."""
    succeeded(host.agent(release, "once"))


def outcome_of_once(host: Host, release: Release) -> Outcome:
    host.forget_reloads()
    before = host.files()
    status, output = host.agent(release, "once")
    return Outcome(release.version, status, before, host.files(), output)


def on_two_hosts(
    change: Change, old: Release, new: Release, folder: Path, fixture: Callable
) -> list[Outcome]:
    """Set up a host for each release. Both have the same folder in turn, because the files contain paths."""
    outcomes = []
    for release, label in ((old, "older"), (new, "newer")):
        # The members enforce permissions, so there each agent needs those of its own release.
        store = fixture(f"{label}_store_with_users" if change.setup.grants else "store")
        host = Host(folder, change.setup, store, fixture)
        set_keys(host, change)
        with host.installed(old):
            make_a_pass(host, old)
            if release is new:
                make_a_pass(host, new)
            for command in change.commands:
                succeeded(host.ctl(release, command))
            host.write(change.writes)
            outcomes.append(outcome_of_once(host, release))
        folder.rename(folder.with_name(label))
    return outcomes


def on_a_copy(change: Change, old: Release, new: Release, folder: Path, fixture: Callable) -> list[Outcome]:
    """The same in two thirds of the time, for a host whose whole state is in its folder."""
    host = Host(folder, change.setup, fixture("store"), fixture)
    older, newer = folder.with_name("older"), folder.with_name("newer")
    set_keys(host, change)
    with host.installed(old):
        make_a_pass(host, old)
        subprocess.run(["cp", "--archive", folder, older], check=True, timeout=WAIT_S)
        make_a_pass(host, new)
        host.write(change.writes)
        of_new = outcome_of_once(host, new)
        folder.rename(newer)
        older.rename(folder)
        of_old = outcome_of_once(host, old)
    folder.rename(older)
    return [of_old, of_new]


@pytest.mark.parametrize("name", CHANGES)
def test_change(name: str, old: Release, new: Release, tmp_path: Path, request) -> None:
    change = CHANGES[name]
    has_state_elsewhere = change.setup.service or change.setup.agent or change.setup.grants or change.commands
    run = on_two_hosts if has_state_elsewhere else on_a_copy
    outcomes = run(change, old, new, tmp_path / "host", request.getfixturevalue)
    found = objections(
        *outcomes,
        fails=change.fails,
        exemption=next((each for each in EXCEPTIONS if each.change == name), None),
        old_is_broken=name in KNOWN_BREAKS.get(old.version, ()),
    )
    if found:
        logs = [f"--- once of {outcome.version}:\n{outcome.output}" for outcome in outcomes]
        pytest.fail("\n".join([*found, *logs]), pytrace=False)
