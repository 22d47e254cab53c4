"""The drop-in of the agent's unit, and the reader of unit files. A booted machine tests the sandbox."""

from __future__ import annotations

import random

import pytest

from etcd_agent import Access, ServiceAccess, Use
from etcd_agent.systemd import drop_in
from etcd_common.unit_files import service_settings
from tests.unit.agent.command import run


@pytest.mark.parametrize(
    ("use", "path", "expected"),
    [
        (Use.READ, "/home/deploy/site", ["ProtectHome=read-only"]),
        (Use.LOG, "/home/deploy/log", ["ProtectHome=read-only"]),
        (Use.SERVE, "/home/deploy/public", []),
        (Use.LOG, "/srv/logs/a", []),
        (Use.PID_FILE, "/tmp/pid", []),
        (Use.STORE, "/var/tmp/50%/a/body", ['BindReadOnlyPaths="-/var/tmp/50%%"']),
        (Use.BIND_SOCKET, "/srv/sockets/a", ['ReadWritePaths="-/srv/sockets"']),
        (Use.BIND_SOCKET, "/srv/a\nUser=b/c", []),
    ],
)
def test_the_unit_gets_only_what_the_check_needs(use, path, expected):
    service = ServiceAccess("/usr/sbin/nginx", (Access(use, path),))
    assert drop_in.directives((), [service], (), hides_homes=True) == expected


def test_homes_that_the_administrator_has_opened_stay_writable():
    assert drop_in.directives((), (), ["/home/deploy/ca.crt"], hides_homes=False) == []


def test_the_layout_of_a_unit_file_does_not_change_its_settings():
    choose = random.Random(1).choice
    for _ in range(200):
        settings = [(choose("AB"), choose(["", "a=b", "-/a b#c", "a [b]"])) for _ in range(4)]
        text = choose(["", "\ufeff", "[Unit]\nA=1\n"]) + "[Service]\n"
        for name, value in settings:
            text += choose(["", "\n", "# A=2\n", " ; A=3\n", "[Install]\nA=4\n[Service]\n", "\t"])
            text += name + choose(["=", " = "]) + value.replace(" ", choose([" ", "\\\n", "\\\n#c\n"])) + "\n"
        assert list(service_settings(text.replace("\n", choose(["\n", "\r\n"])))) == settings


def test_a_sandbox_check_that_cannot_run_is_no_success(tmp_path):
    config = ("--config", f"{tmp_path}/agent.toml")
    assert run(*config, "init", "--no-plan", "--plugin", "files", "--target", f"{tmp_path}/a.json")[0] == 0
    status, _, error = run(*config, "check-config", "--sandbox")
    assert status == 1 and f"the unit does not read {tmp_path}/agent.toml" in error
