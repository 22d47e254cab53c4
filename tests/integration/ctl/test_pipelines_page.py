"""Runs the pipeline of docs/how-to/environments.md, with one host in staging and two in production."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
from contextlib import ExitStack

from etcd_client import Client
from etcd_client.admin.users import Users
from etcd_ctl.setup import permissions
from etcd_fleet.setup import files
from etcd_fleet.setup.accounts import Accounts
from tests.ctl import run_ctl
from tests.integration.ctl.test_proposal_review import assert_printed
from tests.integration.fleet_support import AgentFleet
from tests.limits import CTL_VARIABLES, with_agent_limits
from tests.markdown import blocks, read, section
from tests.servers import start_server
from tests.waiting import WAIT_S, wait_until

PAGE = blocks(section(read("docs/how-to/environments.md"), "A pipeline"))
USERS = {"As an administrator:": "root", "As `ci`:": "ci", "As `ann`:": "ann"}
PROMOTION = "$ etcd-pyctl rollout promote shop-production --resource shop --rollout 2\n"
WITH_A_SECOND_AUTHOR = """\
$ etcd-pyctl --user root user grant-role bob shop-production-approver
$ etcd-pyctl --user bob put /shop/production/ttl 5 -m "shorter cache" --wait
paused: shop-production: rollout shop #3
$ etcd-pyctl rollout promote shop-production --resource shop --rollout 2
Error: the latest rollout of shop is #3
$ etcd-pyctl rollout status
rollout  shop #3: PAUSED: wave 1 of 2 is done
change   revision 1210 by ann: /shop/production/pool (approved proposal 1204 of ci: for the sale)
change   revision 1230 by bob: /shop/production/ttl (shorter cache)
$ etcd-pyctl rollout promote shop-production --resource shop --rollout 3
"""
"""In the place of Ann's promotion: Bob writes during the pause, and her command must not release that."""
STATUSES = {"Error: the change": 7, "Error": 1, "paused": 6}


def configure(fleet, name, url):
    folder = fleet.folder / name
    (resource,) = (block.text for block in PAGE if block.language == "toml")
    agent = '[host]\nlabels = { env = "production" }\n'
    agent += '[rollout]\ngroup = "shop-%{env}"\nanswer_plans = true\nbake = "0s"\n'
    if name == "h00":
        agent = agent.replace("production", "staging")
    password = folder / "agent.login/password"
    files.write(password, "pw")
    head = f'state_dir = "{folder}/state"\nruntime_dir = "{folder}/run"\nnodes = ["{url}"]\n'
    head += f'username = "{name}"\npassword_file = "{password}"\nbackend.retry.max_backoff = "1s"\n'
    fleet.config(name).write_text(with_agent_limits(head + agent.replace("[host]", f'[host]\nid = "{name}"')))
    (folder / "conf.d/app.toml").write_text(resource.replace("/etc/shop/shop.conf", f"{folder}/app.conf"))


def permit_as_invited(client, name, env):
    for role, granted in (
        (permissions.group_role(f"shop-{env}"), permissions.of_group(f"shop-{env}", [f"/shop/{env}/"], [])),
        (name, permissions.of_agent(name, is_shared=False)),
    ):
        Accounts(client).grant(role, granted)
        Users(client).grant_role(name, role)


def test_each_command_of_the_page(tmp_path, monkeypatch):
    environment = {"ETCDCTL_USER": "root", "ETCDCTL_PASSWORD": "pw", **CTL_VARIABLES}

    def ctl(command, status=0):
        done = run_ctl(url, *shlex.split(command.removeprefix("etcd-pyctl")), **environment)
        assert status in (None, done.returncode), (command, done)
        return done.stdout + done.stderr

    def propose_and_wait(command):
        words = [sys.executable, "-m", "etcd_ctl", "--endpoints", url, *shlex.split(command)]
        with log.open("w") as output:
            process = stack.enter_context(
                subprocess.Popen(words, env=environment, stdout=output, stderr=output)
            )
        stack.callback(process.kill)
        wait_until(lambda: "not approved yet" in log.read_text() or process.poll(), "the proposal")
        return process

    def has_first_files():
        return all(map(fleet.content, fleet.names))

    with ExitStack() as stack:
        log = tmp_path / "pipeline"
        url = stack.enter_context(start_server("etcd-py", tmp_path, flags=["--bcrypt-cost", "4"])).url
        fleet = stack.enter_context(AgentFleet(tmp_path, 3, [url]))
        for command in (
            *(f"user add {user}:pw" for user in ("root", "ci", "ann", "bob", *fleet.names)),
            *(f"put /shop/{layer}/pool 20" for layer in ("staging", "production")),
        ):
            assert run_ctl(url, *command.split()).returncode == 0
        with Client(url) as client:
            for name in fleet.names:
                permit_as_invited(client, name, "staging" if name == "h00" else "production")
        requests = "/_agents/plan/group/shop-staging/"
        assert not run_ctl(
            url, "role", "revoke-permission", "group-shop-staging", "--prefix", requests
        ).returncode
        assert run_ctl(url, "auth", "enable").returncode == 0
        assert "no host has reported" in ctl("fleet", 6)
        assert "may read /_agents/status/" in ctl("--user ci put /shop/staging/pool 1 --wait", 1)
        for name in fleet.names:
            configure(fleet, name, url)
        fleet.start(*fleet.names)
        wait_until(has_first_files, "the first files")
        wait_until(lambda: ctl("fleet", None).endswith("3 APPLIED\n"), "the reports")
        first = json.loads(ctl("rollout status shop-production --wait --json"))["rollouts"][0]["number"]

        wait_until(lambda: "plans_error" in ctl("get /_agents/status/h00"), "the report of the denial")
        with monkeypatch.context() as patch:
            patch.setattr("etcd_fleet.operator.plans._ANSWER_S", 1)
            refusal = ctl("put /shop/staging/pool 1 --check", 7)
        assert "h00: the agent's user may not" in refusal and "enabled" not in refusal
        ctl(refusal.split("`")[1])

        numbers = {}
        terminals = (block for block in PAGE if block.language == "console")
        text = "".join(f"$ export ETCDCTL_USER={USERS[block.before]}\n{block.text}" for block in terminals)
        text = text.replace(PROMOTION, WITH_A_SECOND_AUTHOR)
        # A host that starts late has a first rollout of its own.
        text = re.sub(r"(#|--rollout )(\d)", lambda found: f"{found[1]}{int(found[2]) + first - 1}", text)
        for line, *expected in (step.splitlines() for step in re.split(r"(?m)^\$ ", text)[1:]):
            command = line.removeprefix("etcd-pyctl ").replace("1204", numbers.get("1204", ""))
            if command.startswith("export "):
                environment["ETCDCTL_USER"] = command.partition("=")[2]
            elif command.endswith("| sh -e"):
                for grant in ctl(command.partition("|")[0]).splitlines():
                    ctl(grant)
            elif command.endswith("&"):
                pipeline = propose_and_wait(command[:-1])
                assert_printed(expected, log.read_text(), numbers)
                assert_printed(expected, ctl(command[:-1].replace("4h", "1ms"), 10), numbers)
                assert f"wait for approval: {numbers['1204']}" in ctl("--user root doctor --no-hashes", None)
            else:
                status = next(
                    (STATUSES[start] for start in STATUSES if "".join(expected).startswith(start)), 0
                )
                assert_printed(expected, ctl(command, status), numbers)
                if "approve " in command:
                    assert pipeline.wait(WAIT_S) == 6, log.read_text()
                    assert "note: the rollout of shop is paused" in ctl(
                        "--user root doctor --no-hashes", None
                    )
        assert [fleet.content(name).strip() for name in fleet.names] == [
            "pool=50 ttl=60",
            *["pool=50 ttl=5"] * 2,
        ]

        # Several keys, one of them deleted.
        environment["ETCDCTL_USER"] = "ann"
        pipeline = propose_and_wait(
            f"revert /shop/production/ --to {numbers['1204']} --propose --check --wait"
        )
        assert "+pool=20 ttl=60" in log.read_text()
        ctl("proposal reject " + re.findall(r"proposal (\d+)", log.read_text())[0])
        assert pipeline.wait(WAIT_S) == 7, log.read_text()
        assert "no host has checked" in ctl("--user root put /unread 1 --check", 7)

        assert "may write /_agents/rollout/shop-staging/halt" in ctl("rollout halt shop-staging", 1)
        ctl("rollout undo shop-production --yes --no-keys")
        ctl("rollout status shop-production --wait", 6)
        assert "held (/shop/production/pool, /shop/production/ttl" in ctl("put /shop/production/unread 1")
        assert "out again" in ctl("rollout resume shop-production --retry")
        wait_until(lambda: "pool=50 ttl=5" in fleet.content("h01") + fleet.content("h02"), "the retry")
