"""The scriptlets of the RPMs, run on a root directory of their own."""

from __future__ import annotations

import os
import re
import runpy
import shutil
import subprocess

import pytest

from tests.markdown import ROOT, read
from tests.waiting import WAIT_S

SYSTEMCTL = shutil.which("systemctl")
OFFLINE = """#!/bin/sh
case $1 in stop) echo "$2" >>"$TOP/stopped"; exit ;; esac
for each; do shift; [ "$each" = --now ] || set -- "$@" "$each"; done
exec {} --root="$TOP" "$@"
"""


@pytest.mark.skipif(SYSTEMCTL is None, reason="there is no systemctl")
def test_removing_the_agent_ends_its_instances(tmp_path):
    shutil.copytree(ROOT / "systemd", tmp_path / "usr/lib/systemd/system")
    (tmp_path / "systemctl").write_text(OFFLINE.format(SYSTEMCTL))
    (tmp_path / "systemctl").chmod(0o755)
    script = re.search(r"^%preun agent\n(.*?)^%", read("packaging/rpm/etcd-py.spec"), re.M | re.S)[1]

    def enabled_after(*command):
        variables = {"TOP": str(tmp_path), "PATH": f"{tmp_path}:{os.environ['PATH']}"}
        subprocess.run(["sh", "-c", *command], env=variables, check=True, timeout=WAIT_S, capture_output=True)
        return [path.name for path in (tmp_path / "etc").rglob("*") if path.is_symlink()]

    assert len(enabled_after("systemctl enable etcd-py-agent.service etcd-py-agent@web.service")) == 2
    assert len(enabled_after(script, "upgrade", "1")) == 2
    assert not (tmp_path / "stopped").exists()
    assert enabled_after(script, "removal", "0") == []
    assert (tmp_path / "stopped").read_text() == "etcd-py-agent@*.service\n"


def test_removing_encryption_warns_but_upgrading_it_does_not():
    def said(script, action):
        done = subprocess.run(["sh", "-c", script, "sh", action], capture_output=True, text=True, check=True)
        return done.stderr

    rpm = re.search(r"^%preun encryption\n(.*?)^%", read("packaging/rpm/etcd-py.spec"), re.M | re.S)[1]
    scripts = runpy.run_path(str(ROOT / "packaging/deb/maintainer_scripts.py"))["maintainer_scripts"]
    deb = scripts("etcd-py-encryption", [])["prerm"]
    assert "encrypted data cannot start" in said(rpm, "0") == said(deb, "remove")
    assert said(rpm, "1") == said(deb, "upgrade") == ""
