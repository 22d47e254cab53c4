"""Proposals from the roles to the rollout: three members with TLS and users, and three agents."""

from __future__ import annotations

import os
import re
import shlex
import ssl
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

from tests.ctl import Done, run_ctl
from tests.integration.ctl.tls_members import PASSWORD, member, running
from tests.integration.fleet_support import AgentFleet
from tests.limits import CTL_VARIABLES
from tests.tls import Issuer
from tests.waiting import WAIT_S, wait_until

RESOURCE = """
[resource]
name = "shop"
keys = ["/shop"]

[[template]]
src = "shop.j2"
dest = "/etc/shop/shop.conf"

[check]
cmd = ["grep", "-qx", "pool = [0-9]*", "{{src}}"]
"""
TRANSCRIPT = """
$ export ETCDCTL_USER=root
$ etcd-pyctl proposal roles /shop/ | sh -e
$ etcd-pyctl user grant-role dev shop-proposer
$ etcd-pyctl user grant-role ops shop-approver
$ etcd-pyctl user grant-role web shop-reader
$ etcd-pyctl put /shop/pool 20
$ export ETCDCTL_USER=dev
$ etcd-pyctl put /shop/pool 50
Error: etcdserver: permission denied
$ etcd-pyctl put /shop/pool 50 --propose -m "more connections for the sale"
proposal 1204 waits for approval
$ export ETCDCTL_USER=ops
$ etcd-pyctl proposal list
┌────────┬───────┬──────────┬────────┬──────┬───────────────────────────────┐
│ NUMBER │ STATE │ PROPOSER │ FOLDER │ KEYS │             NOTE              │
├────────┼───────┼──────────┼────────┼──────┼───────────────────────────────┤
│ 1204   │ open  │ dev      │ /shop/ │ 1    │ more connections for the sale │
└────────┴───────┴──────────┴────────┴──────┴───────────────────────────────┘
$ etcd-pyctl proposal show 1204
proposal 1204
proposer: dev
note:     more connections for the sale
~ /shop/pool
--- /shop/pool (now)
+++ /shop/pool (proposed)
@@ -1 +1 @@
-20
+50
$ etcd-py-agent plan --proposal 1204 || test $? = 6
-pool = 20
+pool = 50
Plan: 1 of 1 resource would change: 0 files to create, 1 to change, 0 to remove. No check failed.
$ etcd-pyctl proposal approve 1204 --yes
proposal 1204 was approved at revision 1210
$ etcd-pyctl log /shop/ -n 1
revision 1210  2026-12-22 10:00:05 by ops: approved proposal 1204 of dev: more connections for the sale
  ~ /shop/pool
$ etcd-pyctl rollout status web --wait
$ etcd-pyctl --user dev put /shop/pool 500 --propose
proposal 1230 waits for approval
$ etcd-pyctl proposal reject 1230 -m "the database takes only 100"
$ etcd-pyctl log /_proposals/shop/ -n 1
revision 1231  2026-12-22 10:05:00 by ops: rejected proposal 1230 of dev (the database takes only 100)
$ etcd-pyctl --user dev revert /shop/ --change 1210 --propose
proposal 1232 waits for approval
$ etcd-pyctl proposal approve 1232 --yes
-50
+20
$ etcd-pyctl rollout status web --wait
"""
_NUMBER = re.compile(r"\b12\d\d\b")
"""The revisions in a transcript. Each stands for the one that the first command with it prints."""


def configure(fleet: AgentFleet, name: str, ca: str) -> None:
    folder = fleet.folder / name
    (folder / "password").write_text(PASSWORD)
    (folder / "password").chmod(0o600)
    access = f'client_cakeys = "{ca}"\nusername = "web"\npassword_file = "{folder}/password"\n'
    fleet.config(name).write_text(access + fleet.config(name).read_text())
    (folder / "conf.d/app.toml").write_text(RESOURCE.replace("/etc/shop/shop.conf", f"{folder}/app.conf"))
    (folder / "templates/shop.j2").write_text("pool = {{ getv('/shop/pool') }}\n")


def assert_printed(expected: list[str], output: str, numbers: dict[str, str]) -> None:
    """The lines begin lines of the output, in their order. Adds to `numbers`."""
    lines = iter(re.sub(" +", " ", output).splitlines())
    for line in expected:
        pattern = re.sub(r"2026\S+ \S+", "TIME", re.sub(" +", " ", line))
        pattern = _NUMBER.sub(r"(\\d+)", re.escape(pattern)).replace("TIME", r"\S+ \S+")
        found = next(filter(None, (re.match(pattern, each) for each in lines)), None)
        assert found, f"{line}\n{output}"
        for name, number in zip(_NUMBER.findall(line), found.groups(), strict=True):
            assert numbers.setdefault(name, number) == number, line


def test_each_command_of_a_review(tmp_path: Path) -> None:
    issuer = Issuer(tmp_path)
    members = [member(tmp_path / f"host{n}", f"m{n}", issuer) for n in (1, 2, 3, 4)]
    urls = [each.url for each in members[:3]]
    environment = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "ETCDCTL_ENDPOINTS": ",".join(urls),
        "ETCDCTL_CACERT": issuer.ca,
        "ETCDCTL_PASSWORD": PASSWORD,
        **CTL_VARIABLES,
    }

    def ctl(*words: str) -> bool:
        return not run_ctl(",".join(urls), *words, stdin=f"{PASSWORD}\n".encode(), **environment).returncode

    def shell(command: str) -> Done:
        """Standard error is a part of the output."""
        if command.startswith("etcd-pyctl") and "|" not in command:  # a process takes much longer
            done = run_ctl(",".join(urls), *shlex.split(command)[1:], **environment)
            return done._replace(stdout=done.stdout + done.stderr)
        command = command.replace("etcd-py-agent ", f"etcd-py-agent --config {fleet.config('h00')} ")
        # The agent's commands run on a host, without the variables of the person's shell.
        own = {"PATH": environment["PATH"]} if command.startswith("etcd-py-agent") else environment
        words = ["bash", "-eo", "pipefail", "-c", f"exec 2>&1; {command}"]
        ended = subprocess.run(
            words, env=own, capture_output=True, text=True, timeout=2 * WAIT_S, check=False
        )
        return Done(ended.returncode, ended.stdout, ended.stderr)

    def open_proposals() -> float:
        context = ssl.create_default_context(cafile=issuer.ca)
        with urlopen(f"{urls[0]}/metrics", context=context, timeout=WAIT_S) as page:
            return float(re.findall(r"(?m)^etcdpy_open_proposals (.*)", page.read().decode())[0])

    def files() -> set[str]:
        return set(map(fleet.content, fleet.names))

    with running(members), AgentFleet(tmp_path, 3, urls) as fleet:
        wait_until(lambda: ctl("role", "add", "agents"), "the cluster serves")
        for prefix in ("/_agents/", "/_last_good/", "/_schemas/", "/shop"):
            kind = "readwrite" if prefix in ("/_agents/", "/_last_good/") else "read"
            assert ctl("role", "grant-permission", "agents", kind, "--prefix", prefix)
        for user in ("root", "dev", "ops", "web"):
            assert ctl("user", "add", user, "--interactive=false")
        assert ctl("user", "grant-role", "web", "agents") and ctl("auth", "enable")
        for name in fleet.names:
            configure(fleet, name, issuer.ca)

        numbers: dict[str, str] = {}
        rolled_out = []
        for command, *expected in (step.splitlines() for step in re.split(r"(?m)^\$ ", TRANSCRIPT)[1:]):
            if command.startswith("export "):
                environment["ETCDCTL_USER"] = command.partition("=")[2]
                continue
            if "proposal approve" in command:
                wait_until(lambda: open_proposals() == 1, "the metric counts the proposal")
            done = shell(_NUMBER.sub(lambda found: numbers[found[0]], command))
            assert done.returncode == any(each.startswith("Error") for each in expected), done
            assert_printed(expected, done.stdout, numbers)
            if command.endswith("put /shop/pool 20"):
                fleet.start(*fleet.names)
                wait_until(lambda: files() == {"pool = 20\n"}, "the first files")
            if "rollout status" in command:
                rolled_out.append(files())
        assert rolled_out == [{"pool = 50\n"}, {"pool = 20\n"}]
        wait_until(lambda: open_proposals() == 0, "the metric counts no proposal")

        number = shell("etcd-pyctl --user dev put /shop/pool many --propose").stdout.split()[1]
        refused = shell(f"etcd-py-agent plan --proposal {number}")
        assert refused.returncode == 3 and "1 of 1 resource would fail" in refused.stdout
        assert ctl("put", "/shop/pool", "30")
        outdated = shell(f"etcd-py-agent plan --proposal {number}")
        assert outdated.returncode == 3 and "/shop/pool was changed at revision" in outdated.stdout
        assert ctl("--user", "root", "user", "revoke-role", "web", "shop-reader")
        assert "needs the reader's role" in shell(f"etcd-py-agent plan --proposal {number}").stdout
