"""What an administrator may expect of the rollouts of one resource, judged from outside.

The oracle knows what each host's files have contained, the keys, the deployed templates, and the commands
that people gave. It reads none of the group's records, and imports nothing of the fleet's code.

Files are dictionaries. Each staged value and each template is unique, so it tells which change it is from.
One that begins with "bad" fails the health test at the end of the bake time; "invalid" fails the check.
"""

from __future__ import annotations

import math

STAGED = ("a", "b", "c", "site")
DELAY_S = 25.0
"""A host or a coordinator may act so late on what it has seen."""


def environment_of(host):
    """The layer that a host shares with some others, in `fleet_team`."""
    return "/staging" if host in ("h0", "h1") else "/production"


def render(resource, host, template, keys):
    """The files of a host. "app" has a layer for each host and urgent keys; "second" reads one key."""
    if resource == "second":
        return {"template": template, "a": keys.get("/app/a")}
    site = keys.get("/app/site")
    return {
        "template": template,
        "a": keys.get(f"/hosts/{host}/app/a", keys.get("/app/a")),
        "b": keys.get(f"{environment_of(host)}/app/b", keys.get("/app/b")),
        "site": site,
        "leader": keys.get("/app/leader"),
        "c": keys.get("/app/c"),
        "weight": keys.get("/app/weight"),
        "servers": sorted(key for key in keys if key.startswith(f"/app/servers/{site}/")),
        "services": sorted(key for key in keys if key.startswith("/services/")),
    }


def staged(files):
    return {(name, files[name]) for name in STAGED if name in files}


def has(files, word):
    return any(str(files.get(name)).startswith(word) for name in ("template", *STAGED))


class Oracle:
    def __init__(self, resource, policy, mended=frozenset()):
        """`mended`: the "bad" values whose cause of failure is gone."""
        self.resource, self.policy, self.mended = resource, policy, mended
        self.states = []  # of the store and the templates, since the last one that all hosts ran
        self.latest = None
        self.absent = {}  # what exposed hosts ran that may only have seemed dead when the others agreed
        self.good = []  # the states that may be the last good one
        self.earlier_good = []  # an undo can return to these
        self.proven = set()
        self.exposed = set()
        self.files = {}
        self.baking = {}  # since when a host has had its files
        self.stage = self.promotions = self.bakes = 0
        self.promoted_at = []
        self.widened_at = 0.0  # hosts that join later do not count for a wave's share
        self.is_undoing = self.is_unbounded = False

    # --- what it is told ----------------------------------------------------------------------------------

    def saw(self, keys, templates):
        self.latest = keys, templates
        self.states.append(self.latest)

    def settled(self, keys):
        """All living hosts have run these keys for a long time."""
        self.earlier_good = [*self.earlier_good, *self.good]
        self.good, self.absent = [keys], {}

    def promoted(self, now, *, to_all=False):
        self.promoted_at.append((now, to_all))
        self.promotions, self.widened_at = self.promotions + 1, now
        self.is_unbounded |= to_all

    def undone(self):
        """An undo clears the exposure of each host that is back, also of one that has rolled back before."""
        self.is_undoing, self.good = True, [*self.earlier_good, *self.good]
        self.exposed = {host for host in self.exposed if self._untested(host, self.files[host])}

    def joined(self, host, template, own):
        """A new host has only its own keys and its present template."""
        self.proven |= {("template", template, host), ("a", own)}

    def ran(self, host, files, now, hosts):
        """The files of a host have changed. `hosts`: when each has joined."""
        assert files.get("servers", True), f"a transaction is torn on {host}"
        self.files[host] = files
        before, _ = self.baking.get(host, (None, now))
        self.look(now)
        if before is None or (staged(before), before["template"]) != (staged(files), files["template"]):
            self.baking[host] = (files, now)
        if not self._untested(host, files):
            if self.is_undoing:
                self.exposed.discard(host)
        elif host not in self.exposed and self.good:
            self.widened_at = self.widened_at if self.exposed else now
            self.exposed.add(host)
            self._allow(sum(at <= self.widened_at + DELAY_S for at in hosts))

    def look(self, now):
        """Count the bake times that have ended well."""
        for host, (files, since) in self.baking.items():
            if now - since >= self.policy.bake_s and not self._is_bad(files):
                self.baking[host] = (files, math.inf)
                self.bakes, self.widened_at = self.bakes + 1, max(self.widened_at, since + self.policy.bake_s)
                is_template = self._untested(host, files) <= {("template", files["template"])}
                self.promotions += is_template and host in self.exposed and not self.policy.pause_templates

    def converge(self, living, now):
        """`living`: the files by host. What all of them run is the last good state, or is about to be."""
        if self.is_undoing:
            self._leave_out(living)
            self.exposed &= living.keys()
        if not living or any(files is None or self._is_bad(files) for files in living.values()):
            return
        if not self.states and self.exposed and self.exposed <= living.keys():
            self.states = [self.latest]  # a host that was away when the others agreed has taken it since
        for index in reversed(range(len(self.states))):
            keys, templates = self.states[index]
            if all(self._matches(host, files, keys, templates) for host, files in living.items()):
                self.good.append(keys)
                self.states = self.states[index + 1 :]
                for files in living.values():
                    self.proven |= {*staged(files), ("template", files["template"])}
                self.proven |= staged(render(self.resource, "", "", keys))
                self._leave_out(living)
                recent = [to_all for at, to_all in self.promoted_at if now - at < DELAY_S]
                self.exposed, self.stage, self.bakes, self.is_undoing = set(), 0, 0, False
                self.promotions, self.is_unbounded = len(recent), any(recent)
                return

    def _leave_out(self, living):
        self.absent |= {host: staged(self.files[host]) for host in self.exposed - living.keys()}

    # --- what it demands ----------------------------------------------------------------------------------

    def _is_bad(self, files):
        return has({name: value for name, value in files.items() if str(value) not in self.mended}, "bad")

    def _matches(self, host, files, keys, templates):
        wanted = render(self.resource, host, "", keys)
        return staged(files) == staged(wanted) and templates.get(host, files["template"]) == files["template"]

    def _untested(self, host, files):
        found = (staged(files) | {("template", files["template"])}) - self.proven
        return {each for each in found if (*each, host) not in self.proven}

    def _allow(self, hosts):
        """Only the end of a bake time or a promotion leads to the next stage."""
        policy = self.policy
        canaries = len(policy.canary) or policy.canaries
        stages = [(canaries, False)] if canaries else []
        stages += [
            (math.ceil(wave.hosts * hosts / 100) if wave.is_percent else wave.hosts, wave.pause)
            for wave in policy.waves
        ]
        while (
            not self.is_unbounded and self.stage < len(stages) and len(self.exposed) > stages[self.stage][0]
        ):
            if not self.bakes or stages[self.stage][1]:
                assert self.promotions, f"exposed beyond stage {self.stage}: {sorted(self.exposed)}"
                self.promotions -= 1
            self.stage += 1

    def check_others(self, living):
        """Each host that is not exposed runs the last good state."""
        for host, files in living.items():
            assert files is not None, f"{host} has no files"
            shared = {each for each in staged(files) if not str(each[1]).startswith("own")}
            is_good = any(shared <= staged(render(self.resource, "", "", keys)) for keys in self.good)
            # A newer change may have kept the rollout open, and with it the exposure of a host that was away.
            is_left = bool(self.states) and self.absent.get(host) == staged(files)
            assert is_good or is_left or host in self.exposed, (
                f"{host} does not run the last good state: {files}"
            )
            assert not self._is_bad(files), f"{host} keeps a bad version"
