"""Two real agents that pause after the first, with settings that change how a resource is applied."""

from __future__ import annotations

import signal
import time
from contextlib import ExitStack

import pytest

from etcd_agent.disk.locks import is_locked
from etcd_client import Client, changeset
from etcd_fleet.operator import actions
from etcd_fleet.operator.doubts import find_doubts
from etcd_fleet.operator.queries import read_group
from etcd_fleet.operator.restore_keys import keys_to_put_back
from etcd_fleet.operator.stored_keys import StoredKeys
from etcd_fleet.operator.undo import plan_undo, request_undo
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.state.values import read_subtrees
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.servers import start_server
from tests.waiting import wait_until

PATHS = Paths("/_agents/rollout", "web")
TEMPLATE = "{% include 'part.j2' %} {{ getv('/app/value') }} {{ ls('/app/servers') | join }}"


class Pair:
    def __init__(self, fleet, client):
        self.fleet, self.client = fleet, client

    def edit(self, path, old, new):
        for name in self.fleet.names:
            file = self.fleet.folder / name / path
            text = file.read_text() if old else ""
            assert old in text
            file.write_text(text.replace(old, new) if old else new)

    def start(self):
        self.fleet.start(*self.fleet.names)
        self.complete()

    def complete(self):
        def is_done():
            actions.promote(self.client, read_group(self.client, PATHS), by="ann", to_all=True)
            return all(map(self.fleet.content, self.fleet.names)) and self.is_applied()

        wait_until(is_done, "the first rollout")

    def statuses(self):
        state = read_group(self.client, PATHS).resources.get("app")
        return state.statuses if state else {}

    def is_applied(self):
        stored, group = StoredKeys(self.client, PATHS), read_group(self.client, PATHS)
        stored.read(group)
        return not any(find_doubts(group, stored, {}))

    def reach(self, state, first, second):
        def look():
            progress = read_group(self.client, PATHS).resources["app"].progress
            return progress.state, *map(self.fleet.content, self.fleet.names)

        try:
            wait_until(lambda: look() == (state, first, second), f"{state}: {first}, {second}")
        except AssertionError as error:
            raise AssertionError("\n".join([str(look()), *map(self.fleet.log, self.fleet.names)])) from error

    def saved_values(self):
        """Whether there are any on the first host, and in the store."""
        saved = (self.fleet.folder / "h00/state/resources/app/version.json").read_text()
        return '/app/value", ' in saved, bool(self.client.get_prefix("/_last_good/").kvs)

    def undo(self, with_keys=True):
        group = read_group(self.client, PATHS)
        targets = plan_undo(group)
        request_undo(self.client, group, targets, by="ann")
        if with_keys and (changes := keys_to_put_back(self.client, group, "app", targets["app"]).changes):
            changeset.write(self.client, changes)


@pytest.fixture
def pair(tmp_path):
    with ExitStack() as stack:
        (tmp_path / "hosts").mkdir()
        server = stack.enter_context(start_server("etcd-py", tmp_path))
        fleet = stack.enter_context(AgentFleet(tmp_path / "hosts", 2, [server.url]))
        made = Pair(fleet, stack.enter_context(Client(server.url)))
        made.client.put("/app/value", "one")
        made.client.put("/app/servers/a", "")
        waves = "waves = [{ hosts = 1, pause = true }]\npause_templates = true"
        made.edit("agent.toml", "max_failures = 0", waves)
        made.edit("templates/app.j2", "", TEMPLATE)
        made.edit("templates/part.j2", "", "old")
        yield made


@pytest.mark.parametrize("mistake", ["unwritable", "BAD", "unwanted"])
@pytest.mark.parametrize("restarts", [False, True])
def test_the_templates_of_a_first_rollout_can_be_corrected(pair, mistake, restarts):
    """The first host has failed to write them, has rolled them back, or runs them during the pause."""
    path, right, wrong = "templates/part.j2", "old", mistake
    if mistake == "unwritable":
        path, right, wrong = "conf.d/app.toml", 'dest = "', 'dest = "/proc/app.conf" # "'
    pair.edit(path, right, wrong)
    # Another host stands in for a canary that has not announced the resource yet.
    actions.halt_group(pair.client, PATHS, by="ann", reason="", now=time.time())
    pair.fleet.start(*pair.fleet.names)
    wait_until(lambda: len(pair.statuses()) == 2, "both hosts")
    actions.end_halt(pair.client, PATHS)

    def has_been_tried():
        state = read_group(pair.client, PATHS).resources.get("app")
        return state and state.exposures and state.progress.state != "in progress"

    wait_until(has_been_tried, lambda: pair.fleet.log("h00"))
    pair.edit(path, wrong, right)
    for name in pair.fleet.names:
        pair.fleet.restart(name) if restarts else pair.fleet.signal(name, signal.SIGHUP)
    pair.reach("paused", "old one a", "")
    pair.complete()
    pair.reach("done", "old one a", "old one a")


def test_a_trigger(pair):
    pair.edit("conf.d/app.toml", 'keys = ["/app"]', 'keys = ["/app", "/go"]\ntrigger = "/go"')
    pair.client.put("/go", "")
    pair.start()
    pair.client.put("/app/value", "two")
    pair.client.compact(pair.client.put("/go", "").revision)
    pair.reach("paused", "old two a", "old one a")
    pair.undo()
    pair.reach("done", "old one a", "old one a")
    assert pair.client.get("/app/value").value == b"one"
    wait_until(pair.is_applied, "the proof")
    assert pair.saved_values() == (True, True)


def test_an_included_template_with_restarts_and_delayed_reloads(pair):
    """A resource without backups keeps no values on the disk."""
    pair.edit(
        "conf.d/app.toml",
        "[health]",
        'min_interval = "300ms"\n[rollout]\nurgent = ["/app/servers"]\n[health]',
    )
    pair.edit("conf.d/app.toml", 'src = "app.j2"', 'src = "app.j2"\nsensitive = true')
    pair.edit("agent.toml", "[report]", "[safety]\nsensitive_backups = false\n[report]")
    pair.start()
    first, second = pair.fleet.names
    (pair.fleet.hold / first).touch()
    pair.edit("templates/part.j2", "old", "new")
    for name in pair.fleet.names:
        pair.fleet.signal(name, signal.SIGHUP)
    pair.reach("in progress", "new one a", "old one a")
    for name in (first, second):  # the first one is in its reload
        pair.fleet.restart(name)
    (pair.fleet.hold / first).unlink()
    pair.reach("paused", "new one a", "old one a")
    pair.client.put("/app/servers/b", "")
    pair.reach("paused", "new one ab", "old one ab")
    pair.undo()
    pair.reach("halted", "old one ab", "old one ab")
    assert pair.saved_values() == (False, False)


def test_a_pause_of_a_required_resource_holds_neither_urgent_keys_nor_the_undo(pair):
    for name in pair.fleet.names:
        folder = pair.fleet.folder / name
        template = f'contents = \'{{{{ getv("/app/value") }}}}\'\ndest = "{folder}/base.conf"'
        (folder / "conf.d/base.toml").write_text(
            f'[resource]\nkeys = ["/app/value"]\n[[template]]\n{template}'
        )
    pair.edit("conf.d/app.toml", 'keys = ["/app"]', 'keys = ["/app"]\nrequires = ["base"]')
    pair.edit("conf.d/app.toml", "[health]", '[rollout]\nurgent = ["/app/servers"]\n[health]')
    pair.start()
    pair.client.put("/app/value", "two")
    pair.reach("paused", "old two a", "old one a")
    pair.client.put("/app/servers/b", "")
    pair.reach("paused", "old two ab", "old one ab")
    pair.undo(with_keys=False)
    pair.reach("halted", "old one ab", "old one ab")


def test_a_command_without_the_agent_keeps_the_rules_of_the_group(pair):
    pair.start()
    pair.client.put("/app/value", "two")
    pair.reach("paused", "old two a", "old one a")
    assert pair.fleet.run("h01", "apply", "app").returncode == 6
    pair.fleet.kill("h01")
    wait_until(lambda: not is_locked(str(pair.fleet.folder / "h01/state")), "the end of its agent")
    for command in (["apply", "app"], ["apply", "--force", "app"], ["accept-cluster"]):
        done = pair.fleet.run("h01", *command)
        assert (done.returncode, pair.fleet.content("h01")) == (6, "old one a"), done
        assert "waiting" in done.stdout
    actions.promote(pair.client, read_group(pair.client, PATHS), by="ann", to_all=True)
    wait_until(lambda: pair.fleet.run("h01", "apply", "app").returncode == 0, "its turn")
    pair.reach("done", "old two a", "old two a")


def test_a_permission_for_a_prefix_reads_an_earlier_version(tmp_path):
    """It leaves out the key at the top of the subtree."""
    with (
        start_server("etcd-py", tmp_path, flags=["--bcrypt-cost", "4"]) as server,
        Client(server.url) as root,
    ):
        revision = root.put("/app/value", "one").revision
        root.put("/app/value", "two")
        for words in (
            "user add root:secret", "user grant-role root root", "user add ann:secret", "role add ann",
            "role grant-permission ann read --prefix /app/", "user grant-role ann ann", "auth enable",
        ):  # fmt: skip
            assert run_ctl(server.url, *words.split()).returncode == 0
        with Client(server.url, user="ann", password="secret") as ann:
            found = read_subtrees(ann, ["/app"], revision)
    assert {key: each.value for key, each in found.items()} == {"/app/value": b"one"}
