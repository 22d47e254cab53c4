"""The table of flags has every flag of etcd 3.4 to 3.7; the recorded list describes itself."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

import pytest

from etcd_server.config import flag_values
from etcd_server.config.flags import FLAGS, FORMER_NAMES, LATER, Kind, find
from etcd_server.config.settings import load, parse_command_line
from tests.markdown import ROOT

OTHER_DEFAULTS = {
    "cors": "browsers may send requests only from the origins that are given",
    "data-dir": "the name is inserted later",
    "initial-cluster": "made from the name and the advertised URLs",
    "max-concurrent-streams": "a limit protects the memory",
}
"""Why a default differs from that of etcd 3.7."""
REFUSED = {"proxy"}
"""Dangerous to ignore: a member would begin a cluster of its own."""


ADVERTISED = ["--advertise-client-urls=http://localhost:2379"]
"""Required beside --listen-client-urls."""


class Recorded(NamedTuple):
    """A flag of etcd. default: of the latest release whose help shows it, or ""."""

    name: str
    releases: list[str]
    default: str


def _recorded() -> list[Recorded]:
    lines = (ROOT / "tests/data/etcd_flags.txt").read_text().splitlines()
    split = [line.split(" ", 2) for line in lines if not line.startswith("#")]
    return [Recorded(name, releases.split(","), *(default or [""])) for name, releases, *default in split]


RECORDED = _recorded()


@pytest.mark.parametrize("recorded", RECORDED, ids=lambda each: each.name)
def test_every_flag_is_known(recorded: Recorded) -> None:
    flag = find(recorded.name)
    assert flag is not None
    variable = "ETCD_" + recorded.name.upper().replace("-", "_")
    for loaded in (
        load(parse_command_line([*ADVERTISED, f"--{recorded.name}={flag.default}"]), {}),
        load(parse_command_line(ADVERTISED), {variable: flag.default}),
    ):
        assert not [notice for notice in loaded.notices if "unrecognized" in notice.message]
    if "3.7" in recorded.releases and recorded.default and flag.name not in OTHER_DEFAULTS:
        assert flag_values.read(flag, recorded.default) == flag_values.default(flag)


def test_only_what_is_dangerous_to_ignore_is_refused() -> None:
    assert {flag.name for flag in FLAGS.values() if flag.support is LATER} == REFUSED


def test_nothing_else_is_in_the_table() -> None:
    ours = {"archive-dir", "audit-log", "audit-level", "config-file", "data-key-file", "enable-console"}
    ours |= {"archive-key-file", "cheap-invited-logins", "compact-near-quota", "help", "version"}
    # Names that etcd has only with "experimental-" or as features, and a field of 3.6's configuration file.
    similar = {"compact-hash-check-enabled", "initial-corrupt-check", "experimental-snapshot-catchup-entries"}
    names = {recorded.name for recorded in RECORDED}
    assert {*FLAGS, *FORMER_NAMES} - names == ours | similar


def test_every_flag_of_etcd_3_7_is_a_key_of_the_file(tmp_path: Path) -> None:
    lines = []
    for recorded in RECORDED:
        flag = FLAGS.get(recorded.name)
        if "3.7" in recorded.releases and flag is not None and flag.default:
            nanoseconds = flag.kind is Kind.DURATION and int(flag_values.duration_s(flag.default) * 1e9)
            lines.append(f"{flag.name}: {nanoseconds if nanoseconds else repr(flag.default)}")
    assert len(lines) > 60
    path = tmp_path / "etcd.yml"
    path.write_text("\n".join(lines))
    notices = load(parse_command_line(["--config-file", str(path)]), {}).notices
    assert not [notice for notice in notices if "no effect" in notice.message]
