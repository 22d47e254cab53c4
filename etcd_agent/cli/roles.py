"""``etcd-py-agent roles``: the commands that create the agent's role and user in the store."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterable, Iterator

import click

from etcd_agent.cli.support import LoadConfig
from etcd_agent.errors import printable
from etcd_agent.fleet.permissions import Need, needs, needs_of_coordinator
from etcd_agent.model.keys import key_part
from etcd_agent.model.settings import AgentConfig
from etcd_agent.store.certificate_user import user_of
from etcd_client.admin.permissions import Permission
from etcd_common.display.streams import write_lines


@click.command()
@click.option("--user", metavar="NAME", help="the user  [default: username of agent.toml, or agent-HOST]")
@click.option("--role", metavar="NAME", help="the role  [default: agent-HOST]")
@click.option("--etcdctl", is_flag=True, help="print commands of etcdctl instead of etcd-pyctl")
@click.option("--ask-password", is_flag=True, help="for another machine, which lacks the password_file")
@click.pass_obj
def roles(
    load_config: LoadConfig, user: str | None, role: str | None, etcdctl: bool, ask_password: bool
) -> None:
    """Print the commands that create this agent's role and user.

    The role has exactly the permissions that the configuration needs. Sends nothing to the store.

    The agents of a group also share the role keys-of-GROUP, to which the commands of each host add its keys.
    So whichever agent coordinates the group may read the keys of all its hosts.

    It is for an agent without an invitation, or with etcd as the store. Read the output, and run it as root
    of the store with `sh -e`. After a change of the configuration, run it again without -e: that the names
    exist is then harmless. The range of a key such as /web/a also includes /web/a-old and /web/a.old, but not
    /web/a2.

    \b
    Examples:
      etcd-py-agent roles --ask-password >roles.sh
    """
    config = load_config()
    own = f"agent-{key_part(config.host_id)}"
    program = "etcdctl" if etcdctl else "etcd-pyctl"
    for line in commands(
        config, program, user or user_of(config.credentials) or own, role or own, ask_password=ask_password
    ):
        write_lines(line)


def commands(
    config: AgentConfig, program: str, user: str, role: str, *, ask_password: bool = False
) -> Iterator[str]:
    """The lines of a shell script."""
    yield printable(f"# The permissions of the agent on {config.host_id}, from {config.source}")
    yield shlex.join([program, "role", "add", role])
    yield from _grants(program, role, needs(config))
    add = [program, "user", "add", user]
    password_file = config.credentials.password_file or ""
    if not config.credentials.username and user == user_of(config.credentials):
        yield shlex.join([*add, "--no-password"])
    elif user != config.credentials.username:
        yield printable(f"# asks for a password; agent.toml needs username = {user!r} and a password_file")
        yield shlex.join(add)
    elif ask_password:
        yield shlex.join(add)
    elif not os.path.exists(password_file):
        yield printable(f"# asks for the password, because there is no {password_file} now")
        yield shlex.join(add)
    else:
        yield f"{shlex.join([*add, '--interactive=false'])} < {shlex.quote(password_file)}"
    yield shlex.join([program, "user", "grant-role", user, role])
    if config.rollout.group:
        shared = f"keys-of-{key_part(config.rollout.group)}"
        yield "# Any agent may coordinate the group, so all share a role for the keys of all its hosts"
        get, create = (shlex.join([program, "role", verb, shared]) for verb in ("get", "add"))
        yield f"{get} >/dev/null 2>&1 || {create}"
        yield from _grants(program, shared, needs_of_coordinator(config))
        yield shlex.join([program, "user", "grant-role", user, shared])


def _grants(program: str, role: str, wanted: Iterable[Need]) -> Iterator[str]:
    """Yield the shell commands that grant ``role`` the ``wanted`` permissions, each after a comment on why.

    ``program`` is the command line client that they call.
    """
    for need in wanted:
        yield printable(f"# {need.reason}")
        yield shlex.join([program, "role", "grant-permission", role, *arguments(need.permission)])


def arguments(permission: Permission) -> tuple[str, ...]:
    """A permission in the words of ``role grant-permission``."""
    span = permission.span
    if span.prefix is not None:
        return permission.kind, "--prefix", _text(span.prefix)
    return permission.kind, _text(span.key), *((_text(span.range_end),) if span.range_end else ())


def _text(key: bytes) -> str:
    return key.decode("utf-8", "surrogateescape")
