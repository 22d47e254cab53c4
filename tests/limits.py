"""The time limits of the product and of the tools, as the tests set them.

The defaults are a few seconds, which a loaded machine can exceed. A test of a timeout passes its own limit,
and marks it with `expiring`. The limits of the tests' own waits are in `tests/waiting.py`.
"""

import os
import re

from tests.waiting import WAIT_S

REQUEST_S = WAIT_S / 2
"""For one connection, request or command. It ends before WAIT_S, so a failure shows the product's error."""

CTL_VARIABLES = {
    "ETCDCTL_COMMAND_TIMEOUT": f"{REQUEST_S:g}s",
    "ETCDCTL_DIAL_TIMEOUT": f"{REQUEST_S:g}s",
    "ETCDCTL_KEEPALIVE_TIMEOUT": f"{REQUEST_S:g}s",
}
"""For etcd-pyctl. etcd's own program also needs `etcdctl_command`."""

CTL_V2_FLAGS = (f"--timeout={REQUEST_S:g}s", f"--total-timeout={REQUEST_S:g}s")
"""For both programs with ETCDCTL_API=2, where the limits have no variables."""

STEADY = ("--heartbeat-interval", "500", "--election-timeout", "5000")
"""Flags for members whose test depends on the leader or the term: a loaded machine causes no election.

Other members keep the default, because each start and failover waits for this time, and no lease is shorter.
"""

_AGENT_SETTINGS = {
    "backend": ("dial_timeout", "request_timeout"),
    "commands": ("check_timeout", "reload_timeout"),
    "render": ("timeout",),
}


def apply() -> None:
    """Set the limits of the library in this process, and of the command lines that it runs or starts."""
    from etcd_client import Client

    os.environ.update(CTL_VARIABLES)
    # The library reads no variables. `aio.Client` has the same constructor.
    Client.__init__.__kwdefaults__.update(timeout_s=REQUEST_S, connect_timeout_s=REQUEST_S)


def expiring(seconds: float) -> float:
    """Mark a short limit that is meant to run out, so that a slow machine does not change the result.

    That is a timeout under test, a wait for something that must not happen, or one step of a poll.
    """
    return seconds


def etcdctl_command(program: object, limit_s: float = REQUEST_S) -> list[str]:
    """The first words of a command of etcd's etcdctl for the v3 API.

    Its `put` and `get` start their clock before they read the variables, so the limits must be flags. It
    refuses a flag whose variable is set.
    """
    unset = [f"--unset={name}" for name in CTL_VARIABLES]
    flags = [f"--{name}-timeout={limit_s:g}s" for name in ("command", "dial", "keepalive")]
    return ["env", *unset, str(program), *flags]


def with_agent_limits(text: str) -> str:
    """The text of an agent.toml, with each limit that it does not set itself."""
    for table, names in _AGENT_SETTINGS.items():
        text = with_limits(text, table, *names)
    return text


def with_limits(text: str, table: str, *names: str) -> str:
    """A TOML text in which these settings of a table are REQUEST_S, unless it sets them itself."""
    if re.search(rf"^{table} ?[.=]", text, re.MULTILINE):
        return text  # TOML allows no header for a table that a key has defined.
    before, header, after = text.partition(f"[{table}]\n")
    own = re.split(r"^\[", after, flags=re.MULTILINE)[0]
    missing = [name for name in names if not re.search(rf"^{name}\b", own, re.MULTILINE)]
    lines = "".join(f'{name} = "{REQUEST_S:g}s"\n' for name in missing)
    if not header:
        return f"{text}\n[{table}]\n{lines}"
    # The test's own settings keep their line numbers, which errors name.
    return f"{before}{header}{own}\n{lines}{after.removeprefix(own)}"
