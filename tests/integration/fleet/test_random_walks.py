"""People, a script and accidents at random, with real agents and commands. `stops_oracle` judges them.

Unlike the simulation, this has the real apply inside a group, and so rollbacks by hand. WALK_SEEDS: how many.
"""

import json
import os
import re
import signal
import time
from contextlib import ExitStack
from random import Random

import pytest

from etcd_client import Client, ops
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.properties.stops_oracle import StopsOracle, is_kind
from tests.servers import start_server
from tests.waiting import wait_until

SEEDS = int(os.environ.get("WALK_SEEDS", "3"))
KEYS = ("/app/a", "/app/b", "/app/c")
WEIGHT, LEADER = "/app/weight", "/app/leader"
VALUES = ", ".join(f'"{key}": {{{{ getv("{key}", "") | tojson }}}}' for key in (*KEYS, WEIGHT, LEADER))
TEMPLATE = '{"host": "{{ host }}", ' + VALUES + "}\n"
RESOURCE = """
[resource]
name = "app"
keys = ["/app"]
[[template]]
src = "app.j2"
dest = "{host}/app.conf"
[check]
cmd = "! grep -q invalid {{{{src}}}}"
[reload]
cmd = "cp {host}/app.conf {host}/live; cat {host}/live >>{folder}/loads"
[health]
cmd = "! grep -q bad {host}/live"
retries = 0
"""


class Walk:
    def __init__(self, stack, folder, seed):
        self.random, self.in_group = Random(seed), seed % 3 != 2
        self.oracle, self.numbers, self.seen, self.story = StopsOracle(lambda key: ""), {}, 0, []
        self.url = stack.enter_context(start_server("etcd-py", folder)).url
        self.client = stack.enter_context(Client(self.url))
        self.lease = self.client.lease(3600).lease_id
        (folder / "hosts").mkdir()
        self.fleet = stack.enter_context(AgentFleet(folder / "hosts", 3 if self.in_group else 1, [self.url]))
        (self.fleet.folder / "loads").touch()
        for name in self.fleet.names:
            host, settings = self.fleet.folder / name, self.fleet.config(name)
            (host / "conf.d/app.toml").write_text(RESOURCE.format(host=host, folder=self.fleet.folder))
            (host / "templates/app.j2").write_text(TEMPLATE)
            if not self.in_group:
                settings.write_text(re.sub(r"(?s)\[rollout\].*?\n\n", "", settings.read_text()))
        self.put(dict.fromkeys(KEYS, "good"))
        self.fleet.start(*self.fleet.names)
        self.succeed()
        if self.in_group:
            policy = ("--bake", "0s", "--max-failures", "1", "--on-failure", ("undo", "halt")[seed % 2])
            assert self.ctl("group", "set", "web", *policy).returncode == 0

    def ctl(self, *words):
        return run_ctl(self.url, *words)

    def status(self):
        return self.ctl("rollout", "status", "web") if self.in_group else self.ctl("fleet")

    def describe(self, finding=""):
        return "\n".join([finding, *self.story, self.status().stdout, self.ctl("fleet").stdout])

    # --- the oracle's senses ------------------------------------------------------------------------------

    def look(self):
        """Tell the oracle what the services have loaded. A load after a bad value is a rollback."""
        lines = (self.fleet.folder / "loads").read_text().split("\n")[self.seen : -1]
        self.seen += len(lines)
        for line in lines:
            values = {key: value or None for key, value in json.loads(line).items()}
            host = values.pop("host")
            self.story.append(f"    {host} loads {[*values.values()]}")
            if any(is_kind(value, "bad") for value in self.oracle.running.get(host, {}).values()):
                self.oracle.rolled_back(host, values)
            self.oracle.ran(host, values, time.monotonic())

    def rest(self):
        """Wait until the hosts have what is due, the status admits what they lack, and nothing moves."""
        findings = []

        def is_at_rest():
            self.look()
            revision = self.client.range(LEADER).revision
            time.sleep(0.7)
            self.look()
            try:
                assert self.oracle.running.keys() == set(self.fleet.names), "a host has no files"
                self.oracle.check_at_rest(self.fleet.names, self.status().returncode == 0)
            except AssertionError as finding:
                findings.append(str(finding))
                return False
            return revision == self.client.range(LEADER).revision

        wait_until(is_at_rest, lambda: self.describe(*findings[-1:]))

    def succeed(self):
        self.rest()
        wait_until(lambda: self.status().returncode == 0, self.describe)
        self.look()
        assert not self.oracle.lacking(self.fleet.names), self.describe("exit status 0 too early")

    # --- events -------------------------------------------------------------------------------------------

    def put(self, kinds, lease=0):
        self.look()
        values = {key: kind and f"{kind} {self.oracle.count}{key[5]}" for key, kind in kinds.items()}
        writes = [
            ops.put(key, each, lease=lease) if each else ops.delete(key) for key, each in values.items()
        ]
        self.oracle.wrote(values, is_urgent=bool(lease))
        self.numbers.setdefault(self.client.txn(success=writes).revision, self.oracle.count)
        self.story.append(f"  {values}")

    def write(self):
        keys = self.random.sample(KEYS, self.random.choice((1, 1, 1, 2)))
        kinds = self.random.choices(("good", "bad", "invalid", None), (10, 4, 1, 1), k=len(keys))
        self.put(
            {key: kind or ("good" if key == KEYS[0] else None) for key, kind in zip(keys, kinds, strict=True)}
        )

    def run_script(self):
        for _ in range(self.random.choice((1, 4))):
            self.put({WEIGHT: "weight"})
            time.sleep(0.3)

    def fail_over(self):
        self.put({LEADER: "leader"}, self.lease)

    def put_all_again(self):
        for key in filter(self.oracle.value_of, KEYS):
            self.numbers[self.client.put(key, self.oracle.value_of(key)).revision] = self.oracle.count

    def compact(self):
        self.client.compact(self.client.put("/unread", "").revision)

    def restart(self):
        self.fleet.restart(
            self.random.choice(self.fleet.names), self.random.choice((signal.SIGKILL, signal.SIGTERM))
        )

    def roll_back(self):
        host = self.random.choice(self.fleet.names)
        before = self.oracle.running[host]
        done = self.fleet.run(host, "rollback", "app")
        self.story.append(f"  {host}: {done.returncode} {done.stdout.strip()} {done.stderr.strip()}")
        self.look()
        self.oracle.rolled_back_by_hand(host, before)
        assert self.oracle.running[host][LEADER] == before[LEADER], "a failover has gone back"

    def halt(self):
        assert self.ctl("rollout", "halt", "web").returncode == 0
        self.write()
        time.sleep(1)
        assert self.ctl("rollout", "resume", "web").returncode == 0

    def undo(self):
        done = self.ctl("rollout", "undo", "web", "--yes", "--no-keys")
        self.story.append(f"  {done.returncode} {done.stdout.strip()} {done.stderr.strip()}")
        self.look()
        listed = re.findall(r"(?m)^change +revision (\d+)[^:]*: (.*)", done.stderr * (done.returncode == 0))
        numbers = {key: self.numbers[int(at)] for at, keys in listed for key in keys.split(", ")}
        self.oracle.undone(numbers, time.monotonic())


ALONE = {
    Walk.write: 10, Walk.run_script: 2, Walk.fail_over: 2, Walk.put_all_again: 2, Walk.compact: 1,
    Walk.restart: 2, Walk.roll_back: 3,
}  # fmt: skip
IN_GROUP = ALONE | {Walk.halt: 1, Walk.undo: 3}


@pytest.mark.parametrize("seed", range(SEEDS))
def test_stopped_values_stay_stopped(seed, tmp_path):
    with ExitStack() as stack:
        walk = Walk(stack, tmp_path, seed)
        walk.put({KEYS[0]: "good"})
        walk.succeed()
        events = IN_GROUP if walk.in_group else ALONE
        try:
            for event in walk.random.choices(list(events), list(events.values()), k=14):
                walk.story.append(event.__name__)
                event(walk)
                walk.rest()
            walk.put({**dict.fromkeys(KEYS, "good"), WEIGHT: "weight"})
            walk.succeed()
        finally:
            print(walk.describe())
