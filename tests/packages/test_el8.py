"""The programs work with the system calls of EL 8, and with what their units hide."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import requests

from tests.live import LiveServer
from tests.markdown import ROOT, read
from tests.servers import free_ports
from tests.waiting import SCENARIO_S, WAIT_S, wait_until

pytestmark = pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="there is no systemd-analyze")

BIN = Path(sys.executable).parent
UNITS = sorted(path.name for path in (ROOT / "systemd").glob("*.service"))
IGNORED_BY_239 = {"ProtectClock", "ProtectHostname", "ProtectKernelLogs", "ProtectProc", "ProcSubset"}
"""They only restrict, so a unit works without them."""
KNOWN_TO_239 = """
Before ConditionPathExists Conflicts DefaultDependencies ExecStopPost Requires RestartPreventExitStatus
After CapabilityBoundingSet Description Documentation Environment EnvironmentFile ExecReload ExecStart Group
IOSchedulingClass KeyringMode KillMode LimitNOFILE LockPersonality LogsDirectory LogsDirectoryMode
MemoryDenyWriteExecute Nice NoNewPrivileges NotifyAccess PrivateDevices PrivateNetwork PrivateTmp PrivateUsers
ProtectControlGroups ProtectHome ProtectKernelModules ProtectKernelTunables ProtectSystem ReadWritePaths
RemoveIPC RequiresMountsFor Restart RestartSec RestrictAddressFamilies RestrictNamespaces RestrictRealtime
RestrictSUIDSGID StartLimitIntervalSec StateDirectory StateDirectoryMode SystemCallArchitectures
SystemCallErrorNumber SystemCallFilter TimeoutStartSec TimeoutStopSec Type UMask User WantedBy Wants
WatchdogSec WorkingDirectory
"""
"""Checked in the systemd of EL 8. Look a setting up there before you add it."""


def confined(unit: str, *command: object) -> list[str]:
    script, path = Path(__file__).with_name("confine.py"), ROOT / f"systemd/{unit}.service"
    return [sys.executable, "-IS", *map(str, (script, path, *command))]


def run(command: list[str], **options) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=SCENARIO_S, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("unit", UNITS)
def test_systemd_239_can_run_the_unit(unit):
    settings = re.findall(r"^(\w+)=(.*)", read(f"systemd/{unit}"), re.MULTILINE)
    assert {name for name, _ in settings} <= {*KNOWN_TO_239.split(), *IGNORED_BY_239}
    assert dict(settings)["Type"] in ("notify", "oneshot")
    assert set(re.findall(r"%\w", " ".join(value for _, value in settings))) <= {"%i"}


@pytest.mark.parametrize("unit", [name.removesuffix(".service") for name in UNITS])
def test_a_forbidden_call_fails_and_does_not_kill(unit):
    """As in `haproxy -c` on a machine with NUMA, and in the agent when it waits for a command."""
    program = """
import ctypes, errno, os
try:
    os.sched_setaffinity(0, os.sched_getaffinity(0))
except OSError as error:
    print(errno.errorcode[error.errno])
# pidfd_open, which some builds of Python lack
if ctypes.CDLL(None, use_errno=True).syscall(434, os.getpid(), 0) < 0:
    print(errno.errorcode[ctypes.get_errno()])
"""
    assert run(confined(unit, sys.executable, "-c", program)).split() == ["ENOSYS", "ENOSYS"]


@pytest.mark.skipif(shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin") is None, reason="no nginx")
def test_the_demo(tmp_path):
    for program in ("etcd-py", "etcd-py-agent"):
        command = shlex.join(confined(program, BIN / program))
        (tmp_path / program).write_text(f'#!/bin/sh\ntouch "$0.ran"\nexec {command} "$@"\n')
        (tmp_path / program).chmod(0o755)
    (tmp_path / "etcd-pyctl").symlink_to(BIN / "etcd-pyctl")
    start = "import sys, pathlib, scripts.demo as demo; demo.BIN = pathlib.Path(sys.argv[1]); "
    run([sys.executable, "-c", f"{start}demo.LIMIT_S = {WAIT_S}; sys.exit(demo.main())", tmp_path], cwd=ROOT)
    assert len(list(tmp_path.glob("*.ran"))) == 2


def metrics_at(url: str) -> str:
    try:
        return requests.get(f"{url}/metrics", timeout=WAIT_S).text
    except requests.ConnectionError:
        return ""


def test_the_metrics_of_the_processes(tmp_path):
    """The packaged alerts and dashboards use them."""
    for unit in ("etcd-py", "etcd-py-agent", "etcd-py-agent@"):
        assert not re.search("^ProcSubset=", read(f"systemd/{unit}.service"), re.M), "it hides /proc/stat"
    server = LiveServer(tmp_path)
    server.run_through(*confined("etcd-py", BIN / "etcd-py")[1:])
    address = f"127.0.0.1:{free_ports(1)[0]}"
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "agent.toml").write_text(
        f'nodes = ["{server.url}"]\nstate_dir = "{tmp_path}/state"\nruntime_dir = "{tmp_path}/run"\n'
        f'[http]\nlisten = "{address}"\n'
    )
    command = confined("etcd-py-agent", BIN / "etcd-py-agent", "--config", tmp_path / "agent.toml", "run")
    with server, subprocess.Popen(command) as agent:
        try:
            wait_until(lambda: "etcd_agent_ready 1" in metrics_at(f"http://{address}"), "the agent's page")
            page = metrics_at(server.url)
        finally:
            agent.terminate()
    for name in ("cpu_seconds_total", "resident_memory_bytes", "start_time_seconds", "open_fds", "max_fds"):
        assert f"\nprocess_{name} " in page
