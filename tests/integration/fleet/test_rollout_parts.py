"""What the commands say and do about held parts, with two real agents and an nginx for each."""

import json
import os
import re
import shlex
from contextlib import ExitStack

import pytest

from etcd_client import Client
from etcd_fleet.operator.waiting import GroupObserver
from etcd_fleet.protocol.paths import Paths
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet, run_agent
from tests.integration.three_sites import BLOG, KEYS, MAIN, SHOP, SITES, WIKI, start_nginx, started_servers
from tests.plugin_load import NGINX, TEMPORARY
from tests.servers import start_server
from tests.unit.agent.support import write_tree
from tests.waiting import wait_until

pytestmark = pytest.mark.skipif(not os.path.exists(NGINX), reason="needs nginx")


class Group:
    def __init__(self, stack, folder):
        (folder / "hosts").mkdir()
        self.origins = {}
        self.servers = stack.enter_context(started_servers(self.origins))
        self.url = stack.enter_context(start_server("etcd-py", folder)).url
        self.fleet = stack.enter_context(AgentFleet(folder / "hosts", 2, [self.url]))
        self.ctl("group set web --on-failure undo --max-failures 1")
        for key in KEYS:
            self.put(key, "old", "")
        for name in self.fleet.names:
            (self.fleet.folder / name / "conf.d/app.toml").unlink()
            start_nginx(stack, self.fleet.folder / name, self.servers["old"])
        self.fleet.start(*self.fleet.names)
        wait_until(lambda: "2 APPLIED" in self.ctl("fleet").stdout, lambda: self.ctl("fleet").stdout)
        self.succeed("rollout status web --wait")

    def ctl(self, line):
        return run_ctl(self.url, *shlex.split(line.removeprefix("etcd-pyctl ")))

    def succeed(self, line):
        done = self.ctl(line)
        assert done.returncode == 0, done.stdout + done.stderr
        return done

    def put(self, key, server, options="--wait"):
        return self.ctl(f"put {key} '{self.servers.get(server, server)}' {options}")

    def runs(self, site, server):
        files = (self.fleet.folder / name / f"{site}.conf" for name in self.fleet.names)
        return all(self.servers[server] in file.read_text() for file in files)

    def held(self):
        return {
            each["name"]: each
            for each in json.loads(self.ctl("rollout status web --json").stdout).get("held", ())
        }


@pytest.fixture
def group(tmp_path):
    with ExitStack() as stack:
        yield Group(stack, tmp_path)


def test_the_advice_still_holds_after_other_changes(group):
    stopped = [group.put(WIKI, "no server"), group.put(BLOG, "bad")]
    assert all(done.returncode for done in stopped)
    good = group.succeed(f"put {SHOP} {group.servers['new']} --wait")
    assert "Warning" not in good.stderr and group.runs("shop", "new") and group.runs("blog", "old")
    assert sorted(group.held()) == ["upstream blog", "upstream wiki"]
    for command in ("rollout status web", "rollout status web --wait", "fleet", "doctor"):
        done = group.ctl(command)
        assert done.returncode and f"upstream wiki is held ({WIKI})" in done.stdout, command
    again = group.put(BLOG, "bad")
    assert again.returncode and "upstream blog is held" in again.stdout
    for done in stopped:
        group.succeed(re.search("^next: ([^#\n]*)", done.stdout, re.M)[1])
    group.succeed("rollout status web --wait")
    assert group.runs("shop", "new") and group.runs("blog", "old") and group.runs("wiki", "old")


def test_a_person_releases_held_parts_one_by_one(group):
    assert group.put(BLOG, "new").returncode == 0
    group.succeed("rollout undo web --yes --no-keys")
    wait_until(lambda: group.runs("blog", "old"), "the undo")
    assert group.put(WIKI, "closed").returncode
    assert group.put(SHOP, "new").returncode == 0
    number = {name: part["rollout"] for name, part in group.held().items()}
    assert "upstream blog stays held" in group.succeed("rollout resume web").stderr

    group.succeed(f"rollout force web --resource nginx --rollout {number['upstream wiki']}")
    wait_until(lambda: group.runs("wiki", "closed"), lambda: group.ctl("rollout status web").stdout)
    assert group.runs("blog", "old")
    group.succeed(f"rollout resume web --retry --resource nginx --rollout {number['upstream blog']}")
    wait_until(lambda: group.runs("blog", "new"), lambda: group.ctl("rollout status web").stdout)


def test_a_put_says_that_its_part_is_held(group):
    assert group.put(WIKI, "no server").returncode
    assert "upstream wiki is held" in group.put(WIKI.replace("/1", "/2"), "new", "").stderr
    assert group.put(SHOP, "new").returncode == 0
    assert "upstream wiki is held" in group.put(WIKI.replace("/1", "/3"), "old", "").stderr


def test_now_follows_a_put_at_once(group):
    assert group.put(WIKI, "closed").returncode
    group.succeed("group set web --bake 10m")
    group.put(SHOP, "new", "")
    group.succeed("rollout promote web --now")
    wait_until(lambda: group.runs("shop", "new"), lambda: group.ctl("rollout status web").stdout)
    with Client(group.url) as client:
        observer = GroupObserver(client, Paths("/_agents/rollout", "web"), "/_agents/status")
        assert not observer.is_rollout_coming(observer.look().group), "the command would wait in vain"
    assert "sent to all hosts at once by" in group.ctl("rollout history web").stdout


@pytest.mark.parametrize("waits", [True, False], ids=["after its result", "during its try"])
def test_a_wrong_repair_does_not_spread_with_another_change(group, waits):
    assert group.put(WIKI, "mortal").returncode == 0
    group.origins["mortal"].close()
    group.succeed("group set web --bake 1s")
    assert bool(group.put(WIKI, "bad", "--wait" * waits).returncode) == waits
    wait_until(lambda: not group.runs("wiki", "mortal"), "the canary")
    group.succeed(f"put {SHOP} {group.servers['new']} --wait")
    assert group.runs("shop", "new") and not group.runs("wiki", "bad")
    wait_until(lambda: "old value fails too" in str(group.held()), "the advice")
    group.origins["bad"].health = 200  # It was only starting.
    wait_until(lambda: group.runs("wiki", "bad"), lambda: group.ctl("rollout status web").stdout)


def test_a_new_host_adopts_the_last_good_values(group, tmp_path):
    assert group.put(WIKI, "no server").returncode and group.put(BLOG, "bad").returncode
    host = tmp_path / "new"
    http = "".join(f"{name}_temp_path {host}/temp;\n" for name in TEMPORARY)
    http += "".join(f"upstream {site} {{ server {group.servers['old']}; }}\n" for site in SITES)
    agent = f'nodes = ["{group.url}"]\nstate_dir = "{host}/state"\nruntime_dir = "{host}/run"\n'
    write_tree(
        host,
        {
            "nginx/main.conf": MAIN.format(host=host, http=http),
            "agent.toml": f'{agent}[rollout]\ngroup = "web"\nbake = "0s"\n',
        },
    )
    (host / "conf.d").mkdir()
    done = run_agent(
        "--config",
        host / "agent.toml",
        "adopt",
        "nginx",
        "--yes",
        "--prefix",
        "/app",
        "--conf",
        host / "nginx/main.conf",
    )
    assert done.returncode == 0, done.stdout + done.stderr
    texts = "".join(file.read_text() for file in (host / "nginx").rglob("*.conf"))
    assert texts.count(group.servers["old"]) == len(SITES)


def test_the_advice_spares_a_later_change_of_the_held_part(group):
    assert group.put(WIKI.replace("/1", "/2"), "no server").returncode
    assert group.put(SHOP, "new").returncode == 0
    stopped = group.put(WIKI, "new")
    assert group.put(BLOG, "new").returncode == 0
    advice = re.search("^next: ([^#\n]*)", stopped.stdout, re.M)[1].strip()
    assert advice == group.held()["upstream wiki"]["next"]
    group.succeed(advice)
    wait_until(lambda: group.runs("wiki", "new"), lambda: group.ctl("rollout status web").stdout)


def test_no_advice_leads_to_a_server_that_has_died_since(group):
    assert group.put(WIKI, "new").returncode == 0
    assert group.put(WIKI, "no server").returncode
    group.origins["new"].close()
    wait_until(
        lambda: "the old value fails too" in group.ctl("rollout status web").stdout,
        lambda: group.ctl("rollout status web").stdout,
    )


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_no_advice_needs_values_that_a_compaction_has_taken(group, is_overtaken):
    assert group.put(WIKI, "no server").returncode
    assert not is_overtaken or group.put(SHOP, "new").returncode == 0
    with Client([group.url]) as client:
        client.put("/unread", "")
        client.compact(client.get("/unread").mod_revision)
        assert "--keys" in group.ctl("rollout status web").stdout
        client.delete_prefix("/_last_good/")  # as for an operator, who may not read the copies
    said = group.ctl("rollout status web").stdout
    assert "--keys" not in said and f"write a value that works to {WIKI}" in said
