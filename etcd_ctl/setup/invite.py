"""The commands `invite`, `grant` and `revoke`."""

from __future__ import annotations

import math
import os
import shlex
import stat
import sys
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import click
from cryptography.fernet import Fernet

from etcd_client.admin.gateway import call
from etcd_client.admin.permissions import ROOT, Permission
from etcd_client.admin.users import Users
from etcd_client.certificates.cluster import PEER_PORT, member_from
from etcd_client.certificates.pem import read_certificates, text_of
from etcd_client.changelog import records_authors
from etcd_client.client import Client
from etcd_client.errors import EtcdError
from etcd_client.sealing import read_key_file
from etcd_common.display.streams import echo
from etcd_common.invited import new_password, own_role
from etcd_ctl.cluster.endpoints import member_list
from etcd_ctl.cluster.forced import forced_members
from etcd_ctl.commandline import ARGUMENTS, Failure, confirm
from etcd_ctl.settings import Duration, Settings, with_settings
from etcd_ctl.setup import permissions
from etcd_fleet.operator.queries import has_records
from etcd_fleet.protocol.group_policy import DEFAULT_POLICY
from etcd_fleet.protocol.paths import host_key
from etcd_fleet.setup.accounts import METRICS_SOURCES, Accounts, ticket_of
from etcd_fleet.setup.authorities import CA_OF, try_ca, wanted_by
from etcd_fleet.setup.invitation import Invitation, Kind
from etcd_fleet.setup.places import CA_FILES, CA_FOLDER
from etcd_fleet.state.policies import write_policy
from etcd_fleet.views.policies import policy_lines

_READ = click.option("--read", multiple=True, metavar="PREFIX", help="Permit reading the keys below it.")
_WRITE = click.option("--write", multiple=True, metavar="PREFIX", help="Permit reading and writing them.")
_GROUPS = click.option(
    "--group", "groups", multiple=True, help="Let the person steer its rollouts, and set its policy."
)
_PLANS = click.option(
    "--plans", is_flag=True, help="Let the person use --check, which shows lines of any host's files."
)
_TTL = click.option("--ttl", "ttl_s", type=Duration(), help="When it expires. [default: 24h; member: 1h]")
_SHARED = click.option(
    "--shared", is_flag=True, help="For any number of hosts, with one user; it does not expire."
)
_HOUR_S = 3600
_PROGRAM = f"{Kind.PROGRAM}-"


@click.group()
def invite() -> None:
    """Invite a member, an agent, a program or a person.

    It prints an invitation. Keep that secret until it is used. A new one replaces an unused one of its name.

    \b
    Examples:
      etcd-pyctl invite member m2=10.0.0.2 | ssh 10.0.0.2 etcd-py join
      etcd-pyctl invite agent web1 --group web --read /nginx/ | ssh web1 etcd-py-agent join
      etcd-pyctl invite program shop --read /shop/ | etcd-pyctl join --owner shop
      etcd-pyctl invite operator ann --write /nginx/ >ann.invite
    """


@invite.command()
@click.argument("text", metavar="NAME=ADDRESS")
@_TTL
@with_settings
def member(settings: Settings, *, text: str, ttl_s: float | None) -> None:
    """Invite a further member. Run it as root on a member.

    \b
    Example:
      etcd-pyctl invite member m2=10.0.0.2 | ssh 10.0.0.2 etcd-py join
    """
    new = member_from(text)
    if not os.access(CA_FOLDER, os.R_OK):
        with suppress(EtcdError), settings.client() as client:
            if not records_authors(client):
                raise Failure("this store cannot invite members: use `etcd-pyctl member add`")
        raise Failure(f"{CA_FOLDER} cannot be read: run this as root on a member of `etcd-py setup`")
    for name, wanted in wanted_by(new).items():
        try_ca(CA_FOLDER, CA_OF[name], wanted, datetime.now(UTC))
    files = {name: (CA_FOLDER / name).read_text() for name in CA_FILES}
    with settings.client(lasting=True) as client:
        invitation = _draft(settings, client, Kind.MEMBER, new.name)
        if invitation.ca not in _certificates_in(CA_FOLDER / "ca.crt"):
            raise Failure(
                "this host is a member of another cluster: use --profile member; "
                "if you have just replaced its CA, run `etcd-py renew`"
            )
        for known in client.member_list():
            # Both are equal if a join was interrupted.
            if known.name and (known.name == new.name) != (new.url(PEER_PORT) in known.peer_urls):
                raise Failure(f"the member {known.name} at {known.peer_urls[0]} has this name or address")
        if forced := forced_members(settings, member_list(client)["members"]):
            raise Failure(forced[0])
        invitation = replace(invitation, hosts=list(new.hosts), ca=files["ca.crt"])
        _issue(client, invitation, ttl_s or _HOUR_S, [ROOT], [], files)


@invite.command()
@click.argument("name")
@click.option(
    "--group", required=True, help="Its rollout group, such as web-production; it gets --read and --write."
)
@_READ
@_WRITE
@_SHARED
@_TTL
@click.option(
    "--private-key", "key_files", multiple=True, metavar="FILE",
    help="Give the host this key file for sealed values. The invitation then stays secret after its use.",
)  # fmt: skip
@with_settings
def agent(
    settings: Settings,
    *,
    name: str,
    group: str,
    read: Sequence[str],
    write: Sequence[str],
    shared: bool,
    ttl_s: float | None,
    key_files: Sequence[str] = (),
) -> None:
    """Invite the agent of a host.

    \b
    Example:
      etcd-pyctl invite agent web1 --group web --read /nginx/ | ssh web1 etcd-py-agent join
    """
    _check_lifetime(ttl_s, is_shared=shared)
    private_keys = "".join(key.file_text() for path in key_files for key in read_key_file(path))
    with settings.client(lasting=True) as client:
        draft = _draft(settings, client, Kind.AGENT, name)
        invitation = replace(draft, group=group, is_shared=shared, private_keys=private_keys)
        role = permissions.group_role(group)
        wanted = permissions.of_group(group, read, write)
        if role not in Users(client).roles():
            _give_default_policy(settings, client, group)
            if not read:
                remedy = f"etcd-pyctl grant {group} --read PREFIX"
                echo(f"The group {group} is new; to let it read keys: {remedy}", err=True)
        Accounts(client).grant(role, wanted)
        own = permissions.of_agent(name, is_shared=shared)
        _issue(client, invitation, ttl_s, [role], own, {})


def _check_lifetime(ttl_s: float | None, *, is_shared: bool) -> None:
    """Refuse --ttl for a shared invitation."""
    if is_shared and ttl_s:
        raise Failure("a shared invitation lasts until it is revoked: expected --shared or --ttl", ARGUMENTS)


def _give_default_policy(settings: Settings, client: Client, group: str) -> None:
    """Store and print the default policy, unless the group has one, or has hosts that were not invited."""
    paths = permissions.paths_of(group)
    policy = replace(DEFAULT_POLICY, by=settings.user_name() or "", at=round(time.time(), 3))
    if not has_records(client, paths) and write_policy(client, paths, policy, replaces=0):
        echo(
            f"The group {group} gets this policy, which `etcd-pyctl group set {group}` changes:",
            *(f"  {line}" for line in policy_lines(policy)),
            err=True,
        )


@invite.command()
@click.argument("name")
@_READ
@_WRITE
@_SHARED
@_TTL
@with_settings
def program(
    settings: Settings,
    *,
    name: str,
    read: Sequence[str],
    write: Sequence[str],
    shared: bool,
    ttl_s: float | None,
) -> None:
    """Invite an application.

    On its host, `etcd-pyctl join` or `etcd-py-agent join` saves the credentials.

    \b
    Example:
      etcd-pyctl invite program shop --read /shop/ | ssh app1 etcd-py-agent join --owner shop
    """
    _check_lifetime(ttl_s, is_shared=shared)
    own = permissions.of_program(read, write)
    with settings.client(lasting=True) as client:
        invitation = replace(_draft(settings, client, Kind.PROGRAM, name), is_shared=shared)
        _issue(client, invitation, ttl_s, [], own, {})


@invite.command()
@click.argument("name")
@_READ
@_WRITE
@_GROUPS
@_PLANS
@click.option("--admin", is_flag=True, help="Permit everything: the role root.")
@_TTL
@with_settings
def operator(
    settings: Settings,
    *,
    name: str,
    read: Sequence[str],
    write: Sequence[str],
    groups: Sequence[str],
    plans: bool,
    admin: bool,
    ttl_s: float | None,
) -> None:
    """Invite a person, who then runs `etcd-pyctl join`.

    \b
    Example:
      etcd-pyctl invite operator ann --write /nginx/ --group web >ann.invite
    """
    own = permissions.of_operator(read, write, groups, plans=plans)
    with settings.client(lasting=True) as client:
        _issue(client, _draft(settings, client, Kind.OPERATOR, name), ttl_s, [ROOT] if admin else [], own, {})


@click.command()
@click.argument("name")
@_READ
@_WRITE
@_GROUPS
@_PLANS
@with_settings
def grant(
    settings: Settings,
    *,
    name: str,
    read: Sequence[str],
    write: Sequence[str],
    groups: Sequence[str],
    plans: bool,
) -> None:
    """Permit more to a group of agents, a person or a program.

    A program that has the name of a group or a person is called program-NAME here.

    \b
    Examples:
      etcd-pyctl grant web --read /shop/
      etcd-pyctl grant ann --group web --plans
      etcd-pyctl grant program-shop --write /locks/shop/
    """
    if not (read or write or groups or plans):
        raise Failure("expected --read PREFIX, --write PREFIX, --group GROUP or --plans", ARGUMENTS)
    with settings.client(lasting=True) as client:
        users = Users(client)
        roles, is_for_person = users.roles(), bool(groups or plans)
        role = _role_named(name, roles, is_for_person=is_for_person)
        if role == permissions.group_role(name):
            wanted = permissions.of_group(name, read, write)
        elif role.startswith(own_role(_PROGRAM)) and not is_for_person:
            wanted = permissions.of_program(read, write)
        else:
            wanted = permissions.of_operator(read, write, groups, plans=plans)
        before = set(users.permissions_of(role))
        Accounts(client).grant(role, wanted)
        added = sorted(set(users.permissions_of(role)) - before)
    for permission in added:
        echo(f"granted to {role}: {permission}")
    if not added:
        echo(f"{role} has that already", err=True)
    if own_role(_PROGRAM + name) in set(roles) - {role}:
        echo(f"The program {name} has got nothing; its name here is {_PROGRAM}{name}.", err=True)


def _role_named(name: str, roles: Collection[str], *, is_for_person: bool) -> str:
    """Return the role that `grant NAME` means. Raises Failure.

    A program comes last, so that inviting one never changes what a command does.
    """
    of_group, of_user = permissions.group_role(name), own_role(name)
    if of_group in roles and not is_for_person:
        if of_user in roles:
            command = "etcd-pyctl role grant-permission ROLE --prefix read PREFIX"
            choice = f"{of_group} or {of_user}"
            raise Failure(f"{name} is both a group and a person: run `{command}` with {choice}")
        return of_group
    if of_user in roles:
        return own_role(Kind.OPERATOR.user(name))
    if own_role(_PROGRAM + name) in roles and not is_for_person:
        return own_role(_PROGRAM + name)
    what = "person" if is_for_person else "group of agents and no person or program"
    raise Failure(f"no {what} was invited as {name}; `etcd-pyctl role list` shows the names")


@click.command()
@click.argument("kind", type=click.Choice([str(kind) for kind in Kind]))
@click.argument("name")
@click.option("--yes", is_flag=True, help="Do not ask before a member is removed.")
@with_settings
def revoke(settings: Settings, *, kind: str, name: str, yes: bool) -> None:
    """Lock a host, a program or a person out.

    Their invitation ends too. An agent keeps its files. A member is removed from the cluster.

    \b
    Example:
      etcd-pyctl revoke agent web1
    """
    user = Kind(kind).user(name)
    if user == settings.user_name():
        raise Failure(f"{user} is your own user: run this on another member, or as another administrator")
    with settings.client(lasting=True) as client:
        users = Users(client)
        could_invite = user in users.users() and ROOT in users.roles_of(user)
        was_member = kind == Kind.MEMBER and _remove_member(client, name, yes=yes)
        existed = Accounts(client).revoke(user)
        still_open = Accounts(client).open_invitations() if could_invite else []
        if existed and kind == Kind.AGENT:
            key = host_key(permissions.REPORTS, name)
            client.delete(key)
            client.delete_prefix(f"{key}/")
    if not existed and not was_member:
        raise Failure(f"there is no {kind} {name}, or no longer; `etcd-pyctl user list` shows the users")
    echo(f"revoked the {kind} {name}")
    if was_member:
        echo(
            "Its disk has all data and the CAs' keys: erase it, "
            "or replace the CAs as in docs/how-to/security.md."
        )
    if still_open:
        echo(f"These invitations stay valid. End those that {name} has issued or seen:")
        echo(*(f"  {_revoke_command(invited)}" for invited in still_open))
    if could_invite and kind == Kind.OPERATOR:
        echo(f"{name} could create other users: check `etcd-pyctl user list`.")


def _revoke_command(user: str) -> str:
    kind, _, name = user.partition("-")
    words = (
        [kind, name] if name and kind in (Kind.MEMBER, Kind.AGENT, Kind.PROGRAM) else [Kind.OPERATOR, user]
    )
    return shlex.join(["etcd-pyctl", "revoke", *words])


def _remove_member(client: Client, name: str, *, yes: bool) -> bool:
    for known in client.member_list():
        if known.name == name:
            confirm(f"Remove the member {name} from the cluster?", yes=yes, otherwise="--yes")
            call(client, "MemberRemove", {"ID": str(known.member_id)})
            return True
    return False


def _draft(settings: Settings, client: Client, kind: Kind, name: str) -> Invitation:
    """Return an invitation that is not stored yet. Raises Failure if the cluster or the name does not fit."""
    user = kind.user(name)
    has_tls = all(url.startswith("https://") for url in client.endpoints)
    if not settings.ca_file or not has_tls or Users(client).is_off():
        advice = (
            "`etcd-py setup` provides them"
            if records_authors(client)
            else "without them, give each host its endpoints in agent.toml"
        )
        raise Failure(f"invitations need https, --cacert and authentication; {advice}")
    if Accounts(client).has_joined(user):
        raise Failure(
            f"the name {name} is in use: the {kind} has joined already. "
            f"Only to replace it, run `etcd-pyctl revoke {kind} {name}` first"
        )
    urls = [url for known in client.member_list() for url in known.client_urls if url.startswith("https://")]
    sources = client.get(METRICS_SOURCES)
    return Invitation(
        kind=kind,
        name=name,
        endpoints=sorted(urls) or list(client.endpoints),
        ca=_certificates_in(Path(settings.ca_file)),
        password=new_password(),
        key=Fernet.generate_key().decode(),
        metrics_sources=sources.value.decode(errors="replace").split() if sources else [],
    )


def _certificates_in(path: Path) -> str:
    """Return only the certificates of a PEM file, which may also hold a key."""
    return text_of(read_certificates(path))


def _issue(
    client: Client,
    invitation: Invitation,
    ttl_s: float | None,
    roles: Sequence[str],
    own: Sequence[Permission],
    files: Mapping[str, str],
) -> None:
    """Store the invitation, and print it. A file that the shell has opened for it becomes private first."""
    accounts = Accounts(client)
    accounts.sweep()
    accounts.invite(
        invitation, ttl_s=math.ceil(ttl_s or 24 * _HOUR_S), roles=roles, permissions=own, files=files
    )
    with suppress(OSError):  # Not every file system has modes.
        if stat.S_ISREG(os.fstat(sys.stdout.fileno()).st_mode):
            os.fchmod(sys.stdout.fileno(), 0o600)
    echo(invitation.encode())
    has_timers = any(user.startswith(f"{Kind.MEMBER}-") for user in Users(client).users())
    if not has_timers and not invitation.is_shared:
        echo(
            "This cluster was secured by hand, so no timer ends the invitation. After the join, run "
            f"`etcd-pyctl user delete {ticket_of(invitation.user)}`; until then, it can yield the password.",
            err=True,
        )
