"""A member with users and TLS, a group of three invited agents, and invited people who use the console."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from click.testing import CliRunner
from playwright.sync_api import Browser, Page

from etcd_agent.cli.main import cli as agent_cli
from tests.console.site import Site
from tests.ctl import Done, run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.limits import with_agent_limits
from tests.servers import EtcdPy, free_ports
from tests.tls import Issuer
from tests.waiting import wait_until

PEOPLE = {"ann": "--write /app/ --group web", "bob": "--write /app/ --group web", "rita": "--read /app/"}


@dataclass
class Invited:
    """The group `web` runs the resource `app`, which reads /app/value. Each of PEOPLE has a profile."""

    site: Site
    fleet: AgentFleet
    root: tuple[str, ...]
    """The endpoint and the options of an administrator's command."""

    def admin(self, line: str) -> Done:
        """Run a command as root."""
        return run_ctl(*self.root, *shlex.split(line))

    def run(self, person: str, line: str, stdin: str = "") -> Done:
        """Run a command with a person's profile."""
        return run_ctl("", *shlex.split(line), "--profile", person, stdin=stdin.encode())

    def open(self, person: str, view: str, **parameters: str) -> Page:
        """Open a view in a person's browser."""
        self.site.login = (person, self.run(person, "profile password").stdout.strip())
        return self.site.open(view, **parameters)

    def values(self) -> list[str]:
        """Return the value in each host's file, sorted."""
        return sorted(self.fleet.content(name).partition(" on ")[0] for name in self.fleet.names)

    def reach(self, *values: str) -> None:
        """Wait until the hosts' files have these values."""
        wait_until(lambda: self.values() == sorted(values), lambda: self.admin("rollout status web").stdout)

    def roll_out(self, person: str, value: str) -> None:
        """Take a value to all hosts."""
        done = self.run(person, f"put /app/value {shlex.quote(value)} --wait")
        assert done.returncode == 0, done.stdout + done.stderr

    def start(self) -> None:
        """Start the agents, and wait until all have the first value."""
        self.fleet.start(*self.fleet.names)
        self.reach("first", "first", "first")
        assert self.admin("rollout status web --wait").returncode == 0


@contextmanager
def invited(browser: Browser, folder: Path) -> Iterator[Invited]:
    """The agents have joined but do not run yet. The group has the usual policy, without its bake times."""
    issuer, server, url = Issuer(folder), EtcdPy(folder), f"https://127.0.0.1:{free_ports(1)[0]}"
    cert, key = issuer.issue("m1")
    both = f"{server.url},{url}"
    server.add_flags("--listen-client-urls", both, "--advertise-client-urls", both)
    server.add_flags("--cert-file", cert, "--key-file", key, "--bcrypt-cost", "4")
    with ExitStack() as stack:
        stack.enter_context(pytest.MonkeyPatch.context()).setenv("XDG_CONFIG_HOME", str(folder))
        stack.enter_context(server)
        for line in ("put /app/value first", "user add root:secret", "auth enable"):
            run_ctl(server.url, *line.split())
        fleet = stack.enter_context(AgentFleet(folder, 3, []))
        login = ("--cacert", issuer.ca, "--user", "root:secret")
        site = stack.enter_context(Site(browser, [url], login, context={"ignore_https_errors": True}))
        world = Invited(site, fleet, (url, *login))
        for name in fleet.names:
            path, host = fleet.config(name), folder / name
            path.write_text(with_agent_limits(f'state_dir = "{host}/state"\nruntime_dir = "{host}/run"\n'))
            text = world.admin(f"invite agent {name} --group web --read /app/").stdout
            CliRunner().invoke(agent_cli, ["--config", str(path), "join"], input=text, catch_exceptions=False)
        for person, options in PEOPLE.items():
            world.run(person, "join", world.admin(f"invite operator {person} {options}").stdout)
        world.admin("group set web --bake 0s --reload-bake 0s")
        yield world
