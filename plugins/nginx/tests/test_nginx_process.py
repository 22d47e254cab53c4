"""The state of a running nginx, from a simulated /proc and from a real nginx."""

from __future__ import annotations

import os
import signal
from pathlib import Path
from typing import Any

import pytest

from etcd_agent import Activity, procfs
from tests.service_support import needs, running
from tests.unit.agent.support import nginx_module, write_tree
from tests.waiting import wait_until

NGINX = "/usr/sbin/nginx"


@pytest.fixture
def process() -> Any:
    return nginx_module("process")


@pytest.fixture
def proc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Adds a process to a simulated /proc."""
    monkeypatch.setattr(procfs, "ROOT", str(tmp_path))

    def add(pid: int, title: str, parent: int = 1, start: int = 5, status: str = "") -> None:
        fields = " ".join(["S", str(parent), *["0"] * 17, str(start), "0"])
        files = {"cmdline": title + "\0", "stat": f"{pid} (ng) inx) {fields}\n", "comm": "nginx\n"}
        files["status"] = f"State:\tS (sleeping)\n{status}"
        write_tree(tmp_path / str(pid), files)

    return add


def test_master_and_workers(tmp_path: Path, process: Any, proc: Any) -> None:
    proc(100, "nginx: master process nginx -c x", 1, 5)
    proc(101, "nginx: worker process", 100, 6)
    proc(102, "nginx: worker process is shutting down", 100, 7)
    proc(103, "nginx: cache manager process", 100, 8)
    proc(104, "nginx: worker process", 99, 9)
    (tmp_path / "pid").write_text("100\n")
    assert process.master_pid(str(tmp_path / "pid")) == 100
    found = sorted((worker.pid, worker.start, worker.leaving) for worker in process.workers(100))
    assert found == [(101, 6, False), (102, 7, True)]


@pytest.mark.parametrize("text", ["", "x", "0", "-5", "4194304", "9" * 30])
def test_no_master(tmp_path: Path, process: Any, text: str) -> None:
    (tmp_path / "pid").write_text(text)
    assert process.master_pid(str(tmp_path / "pid")) is None
    assert process.master_pid(str(tmp_path / "none")) is None


def test_a_pid_of_another_program(tmp_path: Path, process: Any) -> None:
    (tmp_path / "pid").write_text(str(os.getpid()))
    assert process.master_pid(str(tmp_path / "pid")) is None


def test_a_hidden_process_is_not_treated_as_a_stopped_one(tmp_path: Path, process: Any, proc: Any) -> None:
    (tmp_path / "pid").write_text(str(os.getpid()))
    with pytest.raises(process.HiddenError, match="/proc does not show it"):
        process.master_pid(str(tmp_path / "pid"))


@needs(NGINX)
@pytest.mark.parametrize(
    ("title", "status", "activity"),
    [
        ("nginx: master process nginx -c DIR/nginx.conf", "", Activity.RUNNING),
        ("nginx: master process nginx -g daemon on; -cDIR/./link.conf", "", Activity.RUNNING),
        ("nginx: master process nginx -p DIR/ -c nginx.conf", "", Activity.RUNNING),
        ("nginx: master process nginx -c DIR/other.conf", "", Activity.STOPPED),
        ("nginx: master process nginx -c DIR/nginx.conf", "NSpid:\t100\t1\n", Activity.STOPPED),
        ("/usr/sbin/nginx -c DIR/nginx.conf", "", Activity.STARTING),
        ("/usr/sbin/nginx -t -q -c DIR/nginx.conf", "", Activity.STOPPED),
        ("/usr/sbin/nginx -c DIR/other.conf", "", Activity.STOPPED),
    ],
)
def test_the_master_is_found_by_its_configuration(
    tmp_path: Path, process: Any, proc: Any, title: str, status: str, activity: Activity
) -> None:
    write_tree(tmp_path, {"nginx.conf": "", "other.conf": ""})
    (tmp_path / "link.conf").symlink_to("nginx.conf")
    proc(100, title.replace("DIR", str(tmp_path)), status=status)
    proc(101, "nginx: worker process", 100)
    nginx = process.Nginx(NGINX, str(tmp_path / "nginx.conf"), str(tmp_path / "no.pid"))
    assert nginx.observe(()).activity is activity


@needs(NGINX)
@pytest.mark.parametrize(("title", "accepting"), [("", 2), (" is shutting down", 1)])
def test_the_workers_of_an_old_master_count_during_an_upgrade(
    tmp_path: Path, process: Any, proc: Any, title: str, accepting: int
) -> None:
    master = f"nginx: master process nginx -c {tmp_path}/nginx.conf"
    proc(100, master)
    proc(101, f"nginx: worker process{title}", 100)
    proc(200, master, 100, start=9)
    proc(201, "nginx: worker process", 200, start=9)
    state = process.Nginx(NGINX, f"{tmp_path}/nginx.conf", f"{tmp_path}/no.pid").observe(())
    assert (state.pid, len(state.workers), "100" in state.detail) == (200, accepting, accepting == 2)


@needs(NGINX)
def test_a_real_nginx_shows_a_reload_and_the_reason_of_a_failed_one(tmp_path: Path, process: Any) -> None:
    conf = tmp_path / "nginx.conf"
    conf.write_text(f"daemon off; pid {tmp_path}/pid; error_log {tmp_path}/log; events {{}}\n")
    nginx = process.Nginx(NGINX, str(conf), process.DEFAULT_PID_FILE)
    assert nginx.observe(()).activity is Activity.STOPPED
    with running(NGINX, "-c", conf, "-e", "stderr") as master:
        wait_until(lambda: nginx.observe(()).is_running, "the start")
        first = nginx.observe([str(conf)])
        assert (first.pid, len(first.workers), first.outdated) == (master.pid, 1, "")
        master.send_signal(signal.SIGHUP)
        wait_until(lambda: not nginx.observe(()).workers & first.workers, "new workers")
        second = nginx.observe(())
        conf.write_text(f"{conf.read_text()}nonsense on;\n")
        master.send_signal(signal.SIGHUP)
        wait_until(lambda: 'unknown directive "nonsense"' in second.new_errors(), "the message")
        wait_until(lambda: not nginx.observe(()).is_reloading, "the end of the reload")
        assert nginx.observe(()).workers == second.workers
        wait_until(lambda: conf.touch() or nginx.observe([str(conf)]).outdated, "a file that is newer")
        master.terminate()
        wait_until(lambda: nginx.observe(()).activity is Activity.STOPPED, "the end")
