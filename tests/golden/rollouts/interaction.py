"""The commands of the rollout scripts: what people do to a group, and what they see of it.

The group runs in virtual time, with one canary and a bake time of 10 s. The resource "app" has the keys a, b
and c, whose first values are shown as "old". One rollout has brought a, and the next one b and c. A check
refuses a value that begins with "invalid", a probe refuses "typo", and the service is unhealthy with "bad".
The oracles of `tests/properties` judge each value that a service loads.

    start       hosts=N; parts: each key is a part; named_checks: a failing health check names its part;
                second: another resource reads a; on_failure=, max_failures=: the policy;
                schedule=N: another order of the agents' steps
    put         KEY=VALUE ..., delete=(KEY,...): one transaction; with retry, `--retry`
    put-again   puts the stored value of each key again
    script      every=SECONDS: a program keeps writing another key; without the argument, it stops
    undo        `rollout undo`; with keys, `--keys`
    halt, resume, compact
    restart     host=NAME, or else all agents
    join        adds a host
    run         seconds=N
    await       KEY=VALUE, hosts=N: until so many hosts run the value; by default one
    await-rollback  until a further host has rolled back
    settle      waits until nothing happens any longer. It shows what the hosts run, how many of them have
                ever loaded each bad value, and whether `rollout status --wait` would succeed.
"""

from __future__ import annotations

import math

from tests.golden.datadriven import Command
from tests.properties.fleet_host import STEP_S
from tests.properties.fleet_parts import PARTS, Parts

LONGEST_WAIT_S = 200


class Group(Parts):
    """A group whose values are those of the script."""

    rollbacks = 0
    is_started = False

    def unique(self, kind):
        return kind if self.is_started and kind != "write" else super().unique(kind)

    def rolled_back(self, host, resource):
        super().rolled_back(host, resource)
        self.rollbacks += 1


class Interaction:
    def handle(self, command: Command) -> str:
        return getattr(self, command.name.replace("-", "_").replace("await", "wait_for"))(command) or "ok"

    def start(self, command):
        self.group = Group(
            command.number("schedule", 0),
            has_parts=command.flag("parts"),
            resources=("app", "second") if command.flag("second") else ("app",),
            hosts=command.number("hosts", 3),
            names_checks=command.flag("named_checks"),
            on_failure=command.text("on_failure", "undo"),
            max_failures=command.number("max_failures", 1),
        )
        self.group.is_started = True
        self.names = {self.group.keys[f"/app/{key}"]: "old" for key in PARTS} | {None: "deleted"}

    def put(self, command):
        deleted = filter(None, command.text("delete", "").split(","))
        values = {key: value for key, value in command.arguments.items() if key not in ("delete", "retry")}
        self.group.write(retries=PARTS * command.flag("retry"), **values, **dict.fromkeys(deleted))

    def put_again(self, command):
        for key, value in self.group.keys.items():
            if key.removeprefix("/app/") in PARTS:
                self.group.client.put(key, value)
        self.group.changed()

    def script(self, command):
        self.group.writes_at = math.inf
        if period_s := command.number("every", 0):
            self.group.keep_writing("/app/weight", period_s)

    def undo(self, command):
        self.group.undo(keys=command.flag("keys"))

    def halt(self, command):
        self.group.operator.halt()

    def resume(self, command):
        self.group.resume()

    def compact(self, command):
        self.group.compact()

    def restart(self, command):
        for host in self.group.hosts:
            if command.text("host", host.name) == host.name:
                host.start()

    def join(self, command):
        self.group.join(has_layer=False)

    def run(self, command):
        self.group.run(float(command.text("seconds", str(STEP_S))))

    def wait_for(self, command):
        key, value = next(iter(command.arguments.items()))
        return self._wait(lambda: self._running(key).count(value) >= command.number("hosts", 1))

    def wait_for_rollback(self, command):
        before = self.group.rollbacks
        return self._wait(lambda: self.group.rollbacks > before)

    def _wait(self, condition):
        return "ok" if self.group.time_until(condition, LONGEST_WAIT_S) <= LONGEST_WAIT_S else "never"

    def _running(self, key, resource="app"):
        values = (files[key] for files in self.group.files(resource).values() if files)
        return [self.names.get(value, value) for value in values]

    def settle(self, command):
        group = self.group
        group.settle()
        is_applied = group.operator.is_applied()
        if len(group.resources) == 1:  # Failures of the other resource may have halted the group.
            group.stops["app"].check_at_rest([host.label for host in group.hosts], is_applied)
        lines = [self._line(key, "app") for key in PARTS]
        lines += [f"second: {self._line('a', resource)}" for resource in group.resources[1:]]
        for value, hosts in sorted(group.loads.items(), key=lambda item: str(item[0])):
            if str(value).startswith("bad"):
                lines.append(f"{value} has been on {len(set(hosts))} of {len(group.hosts)} hosts")
        return "\n".join([*lines, "applied" if is_applied else "not applied"])

    def _line(self, key, resource):
        stored = self.group.keys.get(f"/app/{key}")
        stored, running = self.names.get(stored, stored), sorted(set(self._running(key, resource)))
        return f"{key}: {' or '.join(running)}" + (
            "" if running == [stored] else f" (the store has {stored})"
        )
