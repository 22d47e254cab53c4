"""A reload must not end a process that is still starting, and such an end is not a person's stop."""

import signal
import subprocess
import sys
import time

import pytest

from etcd_agent.model.results import Applied
from etcd_agent.model.service import Activity
from etcd_agent.model.settings import Resource
from etcd_agent.process.commands import Result
from etcd_agent.systemd import units
from etcd_agent.systemd.unit_state import UnitState

KILL = "{ path=/bin/kill ; argv[]=/bin/kill -HUP $MAINPID ; ignore_errors=no }"
SIGNAL = ("kill", "--kill-who=main", "--signal=HUP")


@pytest.mark.parametrize(
    ("handles", "properties", "arguments", "is_rollback", "verb"),
    [
        (False, {}, (units.RELOAD,), False, "restart"),
        (False, {"ExecReload": ""}, SIGNAL, False, "restart"),
        (True, {"NRestarts": "1"}, (units.RELOAD,), True, "restart"),
        (True, {}, (units.RELOAD,), False, units.RELOAD),
        (True, {}, (units.RELOAD,), True, units.RELOAD),
        (True, {"NRestarts": "1"}, (units.RELOAD,), False, units.RELOAD),
        (True, {"NRestarts": "1", "Type": "notify"}, (units.RELOAD,), True, units.RELOAD),
        (
            False,
            {"ExecReload": "{ path=/usr/bin/shopctl ; argv[]=shopctl reload }"},
            (units.RELOAD,),
            False,
            units.RELOAD,
        ),
    ],
)
def test_a_process_that_is_too_young_for_a_reload_is_restarted(
    monkeypatch, handles, properties, arguments, is_rollback, verb
):
    handler = "print" if handles else "signal.SIG_DFL"
    program = f"import signal; signal.signal(signal.SIGHUP, {handler}); print(flush=True); input()"
    with subprocess.Popen(
        [sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        process.stdout.readline()
        shown = {
            "ActiveState": "active",
            "Type": "simple",
            "ExecReload": KILL,
            "MainPID": process.pid,
            "InactiveExitTimestampMonotonic": round(time.monotonic() * 1e6),
            **properties,
        }
        verbs = []

        def systemctl(command, **options):
            verbs.append(command[1])
            return Result(0, "".join(f"{name}={value}\n" for name, value in shown.items()))

        monkeypatch.setattr("etcd_agent.process.commands.run", systemctl)
        unit = units.Unit("shop.service", Resource("shop", "shop.toml", "", (), ()), options=())
        unit.reload(Applied(1, (), (), rollback=is_rollback, was_running=("shop.service",)), *arguments)
        process.kill()
    assert [each for each in verbs if each not in ("show", "reset-failed")] == [verb]


@pytest.mark.parametrize(
    ("ended_by", "left_at", "activity"),
    [
        (signal.SIGHUP, 30, Activity.FAILED),
        (signal.SIGPIPE, 30, Activity.FAILED),
        (signal.SIGTERM, 30, Activity.STOPPED),  # a person's `kill`
        (signal.SIGHUP, 15, Activity.STOPPED),  # `systemctl stop`, with KillSignal=SIGHUP
    ],
)
def test_only_a_persons_stop_counts_as_stopped(ended_by, left_at, activity):
    properties = {
        "ActiveState": "inactive",
        "Result": "success",
        "Restart": "on-failure",
        "ExecMainStatus": str(ended_by.value),
        "ActiveEnterTimestampMonotonic": "10",
        "ExecMainExitTimestampMonotonic": "20",
        "ActiveExitTimestampMonotonic": str(left_at),
    }
    assert UnitState("shop.service", properties).activity is activity
