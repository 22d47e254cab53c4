"""A deliberate deletion of most keys passes the guards of the writer and of the hosts with one permission."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest

from etcd_client import Client
from etcd_client.admin.permissions import Permission, Span
from etcd_client.admin.users import Users
from etcd_client.ops import prefix_of
from etcd_ctl.setup import permissions
from etcd_fleet.setup.accounts import Accounts
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.servers import start_server
from tests.waiting import WAIT_S, wait_until

MANY, WAIT = "abcdefgh", f"--wait --timeout {WAIT_S}s"
PERMITS = "/_agents/deletions/"


class Site:
    """A store with users, and a host whose file lists the keys of /app/. It has an invited agent's role."""

    def __init__(self, url, root, fleet):
        self.url, self.root, self.fleet = url, root, fleet

    def ctl(self, line, status=0, user="ci"):
        done = run_ctl(self.url, *shlex.split(line), f"--user={user}:pw")
        assert done.returncode == status, (done, self.fleet.log("h00"))
        return done.stdout + done.stderr

    def apply(self, names, options=WAIT, status=0):
        Path("app.json").write_text(json.dumps(dict.fromkeys(names, "1")))
        return self.ctl(f"apply app.json --prefix /app/ --prune --yes {options}", status)

    def revoke(self, role, prefix):
        Users(self.root).revoke_permission(role, Span(*prefix_of(prefix)))

    @property
    def names(self):
        return self.fleet.content("h00").removeprefix("keys: ").strip()

    @property
    def revision(self):
        return max(kv.mod_revision for kv in self.root.get_prefix("/app/").kvs)

    def await_host(self, names):
        wait_until(lambda: self.names == names, f"a file with {names}")
        wait_until(
            lambda: run_ctl(self.url, "fleet", "--user=ci:pw").stdout.endswith("1 APPLIED\n"), "a report"
        )

    def await_refusal(self):
        wait_until(lambda: "keys vanished at once" in self.fleet.log("h00"), "the refusal")


@pytest.fixture
def site(request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "password").write_text("pw")
    (tmp_path / "password").chmod(0o600)
    head = f'username = "h00"\npassword_file = "{tmp_path}/password"\n'
    with start_server("etcd-py", tmp_path, flags=["--bcrypt-cost", "4"]) as store:
        with Client(store.url) as client:
            for name in MANY:
                client.put(f"/app/{name}", "1")
            own = [*permissions.of_group("web", ["/app/"], []), *permissions.of_agent("h00", is_shared=False)]
            Accounts(client).grant("h00", own)
        lines = run_ctl(store.url, "proposal", "roles", "/app/", "--group", "web").stdout.splitlines()
        lines += [f"etcd-pyctl user add {name}:pw" for name in ("root", "ci", "h00")]
        lines += ["etcd-pyctl user grant-role ci app-approver", "etcd-pyctl user grant-role h00 h00"]
        for line in (*lines, "etcd-pyctl auth enable"):
            assert run_ctl(store.url, *shlex.split(line)[1:]).returncode == 0, line
        with (
            Client(store.url, user="root", password="pw") as root,
            AgentFleet(tmp_path, 1, [store.url], head) as fleet,
        ):
            config = fleet.config("h00")
            text = config.read_text().replace("[rollout]\n", "[rollout]\nanswer_plans = true\n")
            if getattr(request, "param", "") == "alone":
                text = text[: text.index("[rollout]")] + text[text.index("[report]") :]
            config.write_text(text)
            (tmp_path / "h00/templates/app.j2").write_text("keys: {{ ls('/app') | join }}\n")
            fleet.start("h00")
            site = Site(store.url, root, fleet)
            site.await_host(MANY)
            yield site


def test_each_writer_gets_a_stated_deletion_through_the_hosts(site):
    site.apply("a", f"--allow-deletions --check {WAIT}")
    assert site.names == "a"
    site.apply(MANY)
    site.ctl(f"revert /app/ --change {site.revision} --yes --check {WAIT}")
    assert site.names == "a"
    site.apply(MANY)
    site.ctl("rollout undo web --keys --yes")
    site.await_host("a")
    site.apply(MANY)
    site.apply("a", "--allow-deletions --propose --check")
    (proposal,) = site.root.get_prefix("/_proposals/").kvs
    site.ctl(f"proposal approve {proposal.mod_revision} --yes --allow-deletions --check {WAIT}", user="root")
    assert site.names == "a"
    site.apply(MANY)
    site.root.put("/draft/a", "1")
    site.ctl(f"copy /draft/ /app/ --prune --yes --allow-deletions --check {WAIT}", user="root")
    assert site.names == "a"
    site.apply(MANY)
    assert site.ctl(f"del --range /app/b /app/z --allow-deletions --check {WAIT}").startswith("7\n")
    assert site.names == "a"
    site.apply(MANY)
    deletions = (f"--delete=/app/{name}" for name in MANY[1:])
    done = site.fleet.run("h00", "put", *deletions, "--allow-deletions", "--user=root:pw")
    assert done.returncode == 0, done
    wait_until(lambda: site.names == "a", "the deletion")
    assert "vanished" not in site.fleet.log("h00")


@pytest.mark.parametrize("site", ["in a group", "alone"], indirect=True)
def test_a_late_host_accepts_the_stated_deletions_and_no_later_one(site):
    site.apply(MANY + MANY.upper() + "12345678")
    site.fleet.kill("h00")
    site.root.put("/app/b", "changed")
    site.apply(MANY[:6], "--allow-deletions")
    site.apply("a", "--allow-deletions")
    site.root.compact(site.root.put("/other", "").revision)
    site.fleet.start("h00")
    wait_until(lambda: site.names == "a", "the deletions")
    site.apply(MANY)
    site.ctl("del --range /app/b /app/z")
    site.await_refusal()
    assert site.names == MANY


@pytest.mark.parametrize("site", ["in a group", "alone"], indirect=True)
def test_keys_that_return_after_a_failed_deletion_are_guarded_again(site):
    site.apply(["a", "BAD"], f"--allow-deletions {WAIT}", 8)
    site.apply(MANY)
    site.ctl("del --range /app/b /app/z")
    site.await_refusal()
    assert site.names == MANY


def test_a_writer_who_cannot_state_the_deletion_makes_none_that_a_host_refuses(site):
    site.revoke("app-approver", f"{PERMITS}app/")
    told = site.apply("a", "--allow-deletions", 7)
    assert f"role grant-permission ROLE readwrite {PERMITS}app/ --prefix" in told
    site.apply("a", "--allow-deletions --dry-run")
    site.apply(MANY + "1234")
    site.ctl(f"revert /app/ --change {site.revision} --yes {WAIT}")  # No host minds 4 of 12 keys.
    site.apply(MANY + "123456789")
    assert PERMITS in site.ctl(f"revert /app/ --change {site.revision} --yes", 7)
    assert site.root.get_prefix("/app/").count == 17
    site.ctl("rollout undo web --keys --yes")  # The group goes back without a permit.
    assert site.root.get_prefix("/app/").count == 8
    site.await_host(MANY)


def test_a_host_that_cannot_read_the_statement_fails_the_job_and_names_the_way_out(site):
    site.revoke("h00", PERMITS)
    assert f"may not read {PERMITS}" in site.apply("a", "--allow-deletions --check", 7)
    assert f"may not read {PERMITS}" in site.apply("a", f"--allow-deletions {WAIT}", 8)
    assert site.names == MANY
    Users(site.root).grant_permission("h00", Permission("read", Span(*prefix_of(PERMITS))))
    wait_until(lambda: site.names == "a", "the next attempt")
