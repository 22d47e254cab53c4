"""What an administrator may expect of stopped values, in every story, with a group or without.

The oracle knows the writes, the values that each service has loaded, its rollbacks, and what people have
asked for. It reads no record, and imports nothing of the product.

Each value is unique. A value that begins with "bad" fails the health check; "typo" and "invalid" are refused.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from dataclasses import dataclass, field


@dataclass(eq=False)
class Write:
    """A transaction. `values` has only the keys that still have its values; None is a deletion."""

    number: int
    values: dict
    is_urgent: bool
    parts: set
    keys: set
    undone_at: dict = field(default_factory=dict)
    withdrawn: set = field(default_factory=set)  # hosts and keys of rollbacks by hand
    was_rolled_back: bool = False
    rollbacks: Counter = field(default_factory=Counter)  # by host, since the latest retry
    chances: int = 1


def is_kind(value, *kinds):
    return str(value).startswith(kinds)


class StopsOracle:
    """`delay_s`: a host may act so late on a command. `bake_s`: None if hosts need not wait for a canary."""

    def __init__(self, part_of, delay_s=0.0, bake_s=None):
        self.part_of, self.delay_s, self.bake_s = part_of, delay_s, bake_s
        self.writes = {}  # the latest write of each key
        self.known = defaultdict(set)  # all values of each key
        self.put_back = set()  # values that a key has got again
        self.running = {}  # the values of each host
        self.first_run = {}  # of each value: the host, and when
        self.started = set()  # refused values whose servers work by now
        self.count = 0

    # --- what it is told ----------------------------------------------------------------------------------

    def value_of(self, key):
        return self.writes[key].values[key] if key in self.writes else None

    def wrote(self, values, *, is_urgent=False):
        changed = {key: value for key, value in values.items() if value != self.value_of(key)}
        self.count += 1
        parts = set(map(self.part_of, changed))
        write = Write(self.count, changed, is_urgent, parts, set(changed))
        for key, value in changed.items():
            if key in self.writes:
                del self.writes[key].values[key]
            self.writes[key] = write
            self.put_back.update({value} & self.known[key])
            self.known[key].add(value)

    def undone(self, revisions, now):
        """`revisions`: for each key that the command has listed, the number of its last listed write."""
        for key, number in revisions.items():
            if key in self.writes and self.writes[key].number <= number:
                self.writes[key].undone_at.setdefault(key, now)

    def rolled_back_by_hand(self, host, before):
        """A person has taken the host from these values to those that it runs."""
        for key, value in before.items():
            if key in self.writes and self.value_of(key) == value != self.running[host].get(key):
                self.writes[key].withdrawn.add((host, key))
                self.writes[key].was_rolled_back = True

    def resumed(self):
        for write in self.writes.values():
            write.undone_at.clear()

    def retried(self, keys=None):
        """A person asks for another try of all stopped writes, or of those to these keys."""
        for write in set(self.writes.values()):
            if keys is None or not write.keys.isdisjoint(keys):
                write.chances += 1
                write.undone_at.clear()
                write.withdrawn.clear()

    def ran(self, host, values, now):
        """A service has loaded these values."""
        before, self.running[host] = self.running.get(host), values
        for key, value in values.items():
            write = self.writes.get(key)
            if write is None or write.values[key] != value or (before and before.get(key) == value):
                continue
            is_undone = now >= write.undone_at.get(key, math.inf) + self.delay_s
            assert not is_undone, f"{host} has loaded the undone value {value} of {key}"
            assert (host, key) not in write.withdrawn, f"{value} is back on {host} after a rollback by hand"
            assert not is_kind(value, "typo", "invalid") or value in self.started, (
                f"{value} has reached {host}"
            )
            if is_kind(value, "bad") and value not in self.started:
                assert write.rollbacks[host] < write.chances, (
                    f"the stopped value {value} has returned to {host}"
                )
            if before and value not in {None, *self.put_back} and not write.is_urgent:
                self._check_canary(host, value, now)

    def _check_canary(self, host, value, now):
        canary, since = self.first_run.setdefault(value, (host, now))
        is_early = self.bake_s is not None and host != canary and now - since < self.bake_s
        assert not is_early, f"{value} has met no canary on its way to {host}"

    def rolled_back(self, host, restored, checks=()):
        """The host goes back from the values that it runs to these. `checks`: the parts that are unwell."""
        failed = {
            self.writes[key]
            for key, value in self.running[host].items()
            if key in self.writes and self.value_of(key) == value != restored.get(key)
        }
        failed = {write for write in failed if not write.parts.isdisjoint(checks)} or failed
        for write in failed:
            write.rollbacks[host] += 1
            write.was_rolled_back = True

    # --- what it demands of hosts that have had all the time they need ------------------------------------

    def _may_stay_back(self, key, host):
        """A refused write waits with the other writes to its parts. A stopped write stays out by itself.

        Each keeps out the writes that share a key with it, while the store has any of its values.
        """
        lacking = {self.writes[each] for each in self.lacking([host])}
        stopped = {
            each for each in lacking if each.was_rolled_back or each.undone_at.keys() & each.values.keys()
        }
        waiting = {
            each
            for each in self.writes.values()
            if any(
                is_kind(value, "typo", "invalid") and value not in self.started
                for value in each.values.values()
            )
        }
        for _ in lacking:
            staged = [write for write in lacking if not write.is_urgent]
            waiting |= {write for write in staged for each in waiting if write.parts & each.parts}
            stopped |= {write for write in staged for each in stopped if write.keys & each.keys}
        return self.writes[key] in stopped | waiting

    def lacking(self, hosts):
        """Return the keys whose values a host lacks, each with the host."""
        return {
            key: host
            for host in hosts
            for key, value in self.running[host].items()
            if key in self.writes and value != self.value_of(key)
        }

    def check_at_rest(self, hosts, is_status_ok):
        for key, host in self.lacking(hosts).items():
            assert self._may_stay_back(key, host), (
                f"{self.value_of(key)} of {key} is not stopped, but {host} lacks it"
            )
            assert not is_status_ok, f"exit status 0, and {host} lacks {key}"
        for host in hosts:
            for key, value in self.running[host].items():
                assert not is_kind(value, "bad") or value in self.started, f"{host} keeps {value}"
                is_undone = key in self.writes and key in self.writes[key].undone_at
                assert not is_undone or value != self.value_of(key), f"{host} keeps the undone value of {key}"
