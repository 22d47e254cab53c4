"""What all deployments share: the first hour's machines, the records of their traffic, and the verdict."""

from __future__ import annotations

import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import pairwise
from pathlib import Path

from tests.packages.booted.ssh import connect_by_ssh
from tests.waiting import wait_until

MEMBERS = ("m1", "m2", "m3")
MACHINES = (*MEMBERS, "new", "db1", "db2")
"""In the order of their addresses."""
STATES = ("calm", "bake", "halt", "undone")
"""The states of a group in which an event can come."""
DOWN = "down"
_UNIT = "[Service]\nExecStart=/usr/bin/python3 /srv/{}\nRestart=always\n{}\n"


def at_once(function, items):
    with ThreadPoolExecutor() as threads:
        return list(threads.map(function, items))


class Deployment:
    """`hosts` are the machines whose traffic is judged. `figures` are the lines for the summary."""

    def __init__(self, make, network, layer):
        self._make, self._layer = make, layer
        self._places = dict(zip(MACHINES, network.hosts, strict=True))
        self.site, self.hosts = {}, list(MEMBERS)
        self.figures, self._faults = [], []
        self.begun_s = 0.0
        self.has_held_parts = False
        """Wrong values stay in the store, so the group is settled as soon as no rollout runs."""

    # --- machines -----------------------------------------------------------------------------------------

    def boot(self, name):
        computer = self.site[name] = self._make(name, self._places[name], layer=self._layer)
        if name == "m1":
            computer.shell("ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/key")
        connect_by_ssh(computer, name, self.site["m1"])
        names = "".join(f"{place.address} {each}\n" for each, place in self._places.items())
        computer.write("/etc/hosts", f"127.0.0.1 localhost\n{names}")
        computer.write("/srv/shell", "FOLDER=/srv\n")
        for program in Path(__file__).with_name("programs").glob("*.py"):
            computer.write(f"/srv/{program.name}", program.read_text())
        computer.shell("mkdir /srv/records")
        return computer

    def start(self, host, unit, program, directive=""):
        """Run a program of the folder `programs` as a unit."""
        self.site[host].write(f"/etc/systemd/system/{unit}.service", _UNIT.format(program, directive))
        self.site[host].shell(f"systemctl start {unit}")

    def ctl(self, command):
        return self.site["m1"].shell(f"etcd-pyctl {command}").strip()

    # --- the group ----------------------------------------------------------------------------------------

    def settle(self):
        """Wait until no rollout is open. If that fails, the event goes on, so that it has its figures."""

        def is_settled():
            script = "etcd-pyctl rollout status web --wait --timeout 10s && etcd-pyctl fleet"
            if self.has_held_parts:
                script = "! etcd-pyctl rollout status web | grep -q 'in progress'"
            return self.site["m1"].run("sh", "-c", script).returncode == 0

        try:
            wait_until(is_settled, lambda: f"the group settles\n{self.describe()}")
        except AssertionError as error:
            self._faults.append(str(error))

    @contextmanager
    def bake_time(self, duration):
        """Afterwards the group has the times of a new group again."""
        self.ctl(f"group set web --bake {duration} --reload-bake {duration}")
        try:
            yield
        finally:
            self.ctl("group set web --bake 30s --reload-bake 3s")

    @contextmanager
    def state(self, state, change, reached):
        """Hold the group in one of STATES, with a person's change that is taken back at the end.

        `change` has the new values by key. `reached` counts the hosts that have it, for each resource.
        """
        if state == "calm":
            yield
            return
        before = {key: self.ctl(f"get {key} --print-value-only") for key in change}
        with self.bake_time("10m"):
            try:
                if state == "halt":
                    self.ctl("rollout halt web")
                self.write(change)
                if state != "halt":
                    wait_until(lambda: all(reached()), self.describe)
                if state == "undone":
                    self.ctl("rollout undo web --yes --no-keys")
                    wait_until(lambda: not any(reached()), self.describe)
                yield
                spread = max(reached())
                self.expect(spread <= (1 if state == "bake" else 0), f"{spread} hosts have the held change")
                if state != "halt":
                    self.ctl("rollout undo web --keys --yes")
            finally:
                self.write(before)
                if state == "halt":
                    self.ctl("rollout resume web")

    def write(self, values):
        """Give keys these values, unless they have them. An empty value deletes its key."""
        for key, value in values.items():
            if self.ctl(f"get {key} --print-value-only") != value:
                self.ctl(f"put {key} '{value}'" if value else f"del {key}")

    # --- records ------------------------------------------------------------------------------------------

    def record(self, host, name):
        """The times and values of a record since the event began. The first is the value at that time."""
        lines = []
        with suppress(FileNotFoundError):
            lines = re.findall(r"(\S+) (.*)\n", self.site[host].read(f"/srv/records/{name}"))
        entries = [(float(at), value) for at, value in lines]
        earlier = [(self.begun_s, value) for at_s, value in entries if at_s <= self.begun_s]
        return earlier[-1:] + [entry for entry in entries if entry[0] > self.begun_s]

    def arrival_s(self, host, name, value):
        """Wait until a record has a value, and return when it first had that value in this event."""
        wait_until(
            lambda: [each for _, each in self.record(host, name)[-1:]] == [value],
            lambda: f"{host}: {name} becomes {value}: {self.record(host, name)}\n{self.describe()}",
        )
        return next(at_s for at_s, each in self.record(host, name) if each == value)

    def failed_s(self, host, name):
        spans = pairwise([*self.record(host, name), (time.monotonic(), "")])
        return sum(end_s - begin_s for (begin_s, value), (end_s, _) in spans if value == DOWN)

    # --- the verdict --------------------------------------------------------------------------------------

    def expect(self, condition, fault):
        if not condition:
            self._faults.append(fault)

    def measure(self, title, seconds_of, most_s=None):
        """Note a figure for each host. Exceeding `most_s` is a fault."""
        found = {host: seconds_of(host) for host in self.hosts}
        line = f"{title:42s}" + "".join(f"{host:>5s}{seconds:6.1f} s" for host, seconds in found.items())
        self.figures.append(line)
        if most_s is not None:
            self.expect(max(found.values()) <= most_s, f"{line}; expected at most {most_s:.1f} s")

    @contextmanager
    def event(self, services, *, most_failed_s=None):
        """Count the failed requests of the services, and fail at the end if there was any fault."""
        self._faults = []
        self.settle()
        self.begun_s = time.monotonic()
        try:
            yield
        finally:
            for name in services:
                title = f"{name}: failed requests"
                self.measure(title, lambda host, name=name: self.failed_s(host, name), most_failed_s)
        assert not self._faults, "\n".join([*self._faults, self.describe()])

    def describe(self):
        """What helps to understand a failure."""
        texts = [self.site["m1"].run("sh", "-c", "etcd-pyctl rollout status; etcd-pyctl fleet").stdout]
        script = "journalctl -u etcd-py-agent -u traffic -o short-monotonic -n 15; tail -n 2 /srv/records/*"
        return "\n".join([*texts, *(self.site[host].run("sh", "-c", script).stdout for host in self.hosts)])
