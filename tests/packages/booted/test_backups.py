"""A machine with backups is destroyed. A new one is restored to one second before a deletion, by the commands
of docs/how-to/backups.md, docs/how-to/by-hand.md and docs/reference/etcd-pyutl.md.

The tests depend on each other and run in the order of this file.
"""

from __future__ import annotations

import os
import re
import time
from pathlib import Path

import pytest

from tests.packages.booted.computer import Computer, Make
from tests.packages.booted.test_operations import BACKUPS, QUERIES, commands

ARCHIVE = "/var/backups/etcd-py"
EXAMPLE = "2026-07-01T12:00:00Z"
ENABLE, MAINTAIN, RESTORE = map(commands, BACKUPS)
COMPLETE_MS = (
    "curl -fs http://127.0.0.1:2379/metrics"
    " | awk '/^etcdpy_archive_complete_until_seconds / {printf \"%.0f\", $2 * 1000}'"
)


@pytest.fixture(scope="module")
def device(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """What is mounted at /var/backups of both machines."""
    folder = tmp_path_factory.mktemp("device")
    folder.chmod(0o755)
    return folder


@pytest.fixture(scope="module")
def old(make: Make, device: Path) -> Computer:
    """It has an archive from its first start on."""
    computer = make("old", backups=device)
    computer.shell("yum -y install etcd-py && systemctl enable etcd-py")
    computer.shell(" && ".join(ENABLE))
    computer.wait_for(f"ls {ARCHIVE}/base-*.db")
    return computer


@pytest.fixture(scope="module")
def new(make: Make, device: Path) -> Computer:
    computer = make("new", backups=device)
    computer.shell("yum -y install etcd-py")
    return computer


def now_ms(computer: Computer) -> int:
    return int(computer.shell("date +%s%3N"))


def archive_all(computer: Computer) -> int:
    """Wait until the archive has all changes up to now; returns the time until which it is complete."""
    computer.wait_for(f"etcdctl put /later x && test $({COMPLETE_MS}) -gt {now_ms(computer)}")
    return int(computer.shell(COMPLETE_MS))


def test_the_timer_makes_a_backup(old: Computer) -> None:
    """The machine was off for two days, so the timer starts the backup when it boots."""
    etc = "/etc/systemd/system/etcd-py-backup.timer.d/quick.conf"
    old.write(etc, "[Timer]\nRandomizedDelaySec=0\n")
    old.shell("etcdctl put /app/config 1")
    old.shut_down()
    two_days_ago_s = time.time() - 2 * 86400
    os.utime(old.root / "var/lib/systemd/timers/stamp-etcd-py-backup.timer", (two_days_ago_s,) * 2)
    old.start()
    old.wait_for("journalctl -u etcd-py-backup | grep Finished")
    said = old.shell("journalctl --no-pager -o cat -u etcd-py-backup")
    assert f"{ARCHIVE}/base-" in said and "complete from" in said
    assert len(old.shell(f"ls {ARCHIVE}/base-*.db").split()) == 2


def test_a_killed_job_is_reported_until_one_succeeds(old: Computer) -> None:
    """The stopped server keeps the job waiting."""
    old.shell("systemctl stop etcd-py && systemctl start --no-block etcd-py-backup")
    old.wait_for(f"test -e {ARCHIVE}/create")
    old.shell("systemctl kill --signal KILL etcd-py-backup; systemctl start etcd-py")
    old.wait_for("etcd-pyctl doctor | grep 'daily backup job of .* has failed'")
    old.shell("systemctl start etcd-py-backup")
    old.wait_for("curl -fs http://127.0.0.1:2379/metrics | grep '^etcdpy_archive_job_failed 0'")


def test_a_new_machine_replaces_a_destroyed_one(old: Computer, new: Computer) -> None:
    old.shell("etcdctl put /app/config 2 && etcdctl put /app/db postgres://db1/app")
    complete_ms = archive_all(old)
    old.wait_for(f"test $(date +%s%3N) -gt {complete_ms + 1000}")
    deleted_ms = now_ms(old)
    assert old.shell("etcdctl del --prefix /app/") == "2\n"
    archive_all(old)
    old.cut_power()
    moment = new.shell(f"date -u -d @{(deleted_ms - 1000) / 1000} +%FT%T.%3NZ").strip()
    # This machine is a cluster of its own; tests/integration/utl/test_backup_commands.py has three members.
    alone = re.sub(r" --(name|initial-\S+) \S+", "", " && ".join(RESTORE))
    new.shell(alone.replace(EXAMPLE, moment))
    assert new.shell("etcdctl get --prefix /app/") == "/app/config\n2\n/app/db\npostgres://db1/app\n"


def test_the_new_machine_makes_backups_again(new: Computer) -> None:
    """In another directory, because the server refuses to mix two histories."""
    said = new.shell(" && ".join(ENABLE + MAINTAIN).replace(ARCHIVE, f"{ARCHIVE}-2"))
    assert "complete from" in said


def test_queries(new: Computer) -> None:
    """On the running member, and on a base copy in the archive of the destroyed machine."""
    base = new.shell(f"ls {ARCHIVE}/base-*.db").split()[-1]
    script = "\n".join(["set -e", *commands(QUERIES)])
    new.write("/srv/queries", re.sub(rf"{ARCHIVE}/base-\S+", base, script))
    said = new.shell("runuser -u etcd-py sh /srv/queries")
    assert "postgres://db1/app" in said and "applied_index" in said
