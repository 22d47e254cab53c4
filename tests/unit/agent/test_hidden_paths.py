"""An error about a file that the agent's unit hides names the sandbox, and the command that mends it."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_agent.process import procfs
from etcd_agent.systemd.hidden_paths import explained
from tests.unit.agent.support import write_tree


def enter(unit: str, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let /proc show this process in a unit that hides ``home`` and ``tmp`` below the folder."""
    mounts = (
        "1 0 8:1 / / ro - ext4 /dev/sda1 rw\n"
        f"2 1 0:9 /systemd/inaccessible/dir {folder}/home ro - tmpfs tmpfs rw\n"
        f"3 1 8:1 /tmp/systemd-private-1-{unit}-a/tmp {folder}/tmp rw - ext4 /dev/sda1 rw\n"
    )
    write_tree(folder, {"proc/self/cgroup": f"0::/system.slice/{unit}\n", "proc/self/mountinfo": mounts})
    monkeypatch.setattr(procfs, "ROOT", f"{folder}/proc")


@pytest.mark.parametrize(
    ("path", "hidden"),
    [
        ("home/a/log", "home"),
        ("link/log", "home"),
        ("tmp/a", "tmp"),
        ("tmp/own", ""),
        ("srv/a", ""),
        ("homes", ""),
    ],
)
def test_only_a_hidden_path_is_blamed_on_the_sandbox(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, path: str, hidden: str
) -> None:
    enter("etcd-py-agent.service", tmp_path, monkeypatch)
    write_tree(tmp_path, {"tmp/own": ""})
    (tmp_path / "link").symlink_to("home/a")
    message = f'open() "{tmp_path}/{path}" failed'
    cause = f"the sandbox of etcd-py-agent.service hides {tmp_path}/{hidden}"
    assert explained(message) == (
        f"{cause}; run `etcd-py-agent check-config --fix`: {message}" if hidden else message
    )


def test_the_command_is_for_the_agent_that_has_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    message = f"{tmp_path}/home/a: cannot be read"
    enter("etcd-py-agent@b.service", tmp_path, monkeypatch)
    assert "`etcd-py-agent --instance b check-config --fix`" in explained(message)
    enter("sshd.service", tmp_path, monkeypatch)
    assert explained(message) == message
