"""Other nginx processes of the host, during an adoption."""

import os
from itertools import chain, repeat

import pytest

from etcd_agent import CheckError
from etcd_agent.disk import mounts
from etcd_agent.process import procfs
from tests.plugin_support import plugin_module


@pytest.mark.parametrize("reads", range(3))
def test_an_nginx_that_ends_meanwhile_is_no_container(tmp_path, monkeypatch, reads):
    own = mounts._read("self")
    in_sandbox = own + "999 1 0:999 / /private rw - tmpfs tmpfs rw\n"
    theirs = chain([in_sandbox] * reads, repeat(""))
    monkeypatch.setattr(mounts, "_read", lambda pid: own if pid == "self" else next(theirs))
    monkeypatch.setattr(procfs, "pids", lambda: [os.getpid()])
    monkeypatch.setattr(procfs, "name", lambda pid: "nginx")
    monkeypatch.setattr(procfs, "title", lambda pid: "nginx: master process nginx")
    refuse_unnamed = plugin_module("nginx.in_container").refuse_unnamed
    refuse_unnamed([f"{tmp_path}/site"], [f"{tmp_path}/a", f"{tmp_path}/b"])
    assert next(theirs) == "", "the process has not ended during the look"


def test_an_nginx_with_only_the_site_mounted_is_refused_after_three_looks(tmp_path, monkeypatch):
    own, theirs = "1 0 8:1 / / rw\n", f"1 0 0:9 / / rw\n2 1 8:1 {tmp_path.resolve()}/site /site rw\n"
    looks = []
    monkeypatch.setattr(mounts, "_read", lambda pid: own if pid == "self" else looks.append(pid) or theirs)
    monkeypatch.setattr(procfs, "pids", lambda: [os.getpid()])
    monkeypatch.setattr(procfs, "name", lambda pid: "nginx")
    monkeypatch.setattr(procfs, "title", lambda pid: "nginx: master process nginx")
    refuse_unnamed = plugin_module("nginx.in_container").refuse_unnamed
    with pytest.raises(CheckError, match=f"has {tmp_path}/site mounted, but not {tmp_path}/0,"):
        refuse_unnamed([f"{tmp_path}/site"], [f"{tmp_path}/{number}" for number in range(100)])
    assert len(looks) == 3
