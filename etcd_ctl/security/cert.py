"""The commands `etcd-pyctl cert ...`: CAs and certificates for etcd, as files.

`cryptography` takes longer to import than the rest of the program, so only what runs here imports it.
"""

from __future__ import annotations

import dataclasses
import datetime
import functools
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from etcd_client.certificates import AUTHORITY_DAYS, ISSUED_DAYS
from etcd_common.display.streams import echo
from etcd_ctl.output import write_json, write_table

if TYPE_CHECKING:
    from etcd_client.certificates.cluster import Member
    from etcd_client.certificates.describe import Description
    from etcd_client.certificates.folder import Folder, Written

F = TypeVar("F", bound=Callable[..., Any])

INSTALLED = "/etc/etcd-py/tls"
TITLES = ("FILE", "NAME", "HOSTS", "USE", "LAST DAY", "DAYS LEFT", "CHAIN", "STATE")


@click.group(short_help="Create and manage certificates.")
def cert() -> None:
    """Create, renew, revoke and show certificates for etcd-py and etcd.

    Everything is in one directory (--dir). It has two CAs: "ca" for the port for clients and "peer-ca"
    for the port for members, so that a client cannot connect as a member. Keep this directory on a machine
    that is no member; who can read its keys can issue certificates.

    \b
    Examples:
      etcd-pyctl cert cluster --member m1=10.0.0.1 --member m2=10.0.0.2 --member m3=10.0.0.3
      etcd-pyctl cert client --cn app
      etcd-pyctl cert show m1/server.crt
      etcd-pyctl cert renew --within 30 */*.crt
    """


_DIRECTORY = click.option(
    "--dir", "directory", type=click.Path(file_okay=False, path_type=Path), default=".",
    help="Directory of the CAs and of the new files. [default: the working directory]",
)  # fmt: skip
_FORCE = click.option("--force", is_flag=True, help="Replace keys that exist.")
_HOSTS = click.option(
    "--hosts", required=True, metavar="IP,NAME,...", help="Addresses and names of the host."
)
_FILES = click.argument(
    "files",
    nargs=-1,
    required=True,
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    metavar="FILE...",
)


def _days(default: int) -> Callable[[F], F]:
    return click.option(
        "--days", type=click.IntRange(min=1), default=default, show_default=True, help="Days until expiry."
    )


def _name(default: str) -> Callable[[F], F]:
    return click.option(
        "--name", default=default, help=f"Name of the files, without ending. [default: {default}]"
    )


def in_folder(function: Callable[..., Iterable[Written]]) -> Callable[..., None]:
    """Gives a command the Folder of --dir, and prints each file that the command writes."""

    @_DIRECTORY
    @functools.wraps(function)
    def command(directory: Path, **options: Any) -> None:
        from etcd_client.certificates.folder import Folder

        for written in function(Folder(directory, _now()), **options):
            echo(f"{written.path}: {written.what}")

    return command


@cert.command("init-ca")
@_days(AUTHORITY_DAYS)
@_FORCE
@in_folder
def init_ca(folder: Folder, *, days: int, force: bool) -> Iterable[Written]:
    """Create the two CAs: ca and peer-ca.

    \b
    Example:
      etcd-pyctl cert init-ca --dir pki
    """
    return folder.create_authorities(days, force=force)


@cert.command()
@_HOSTS
@_name("server")
@_days(ISSUED_DAYS)
@_FORCE
@in_folder
def server(folder: Folder, *, hosts: str, name: str, days: int, force: bool) -> Iterable[Written]:
    """Create the certificate of a member for its clients.

    It is also valid for localhost. A key that exists is kept.

    \b
    Example:
      etcd-pyctl cert server --hosts 10.0.0.1,m1.example.com --name m1/server
    """
    from etcd_client.certificates.issue import LOOPBACK, Use, Wanted, hosts_from

    wanted = Wanted(_last(name), Use.SERVER, tuple(dict.fromkeys((*hosts_from(hosts), *LOOPBACK))))
    return folder.create(name, wanted, days, force=force)


@cert.command()
@_HOSTS
@_name("peer")
@_days(ISSUED_DAYS)
@_FORCE
@in_folder
def peer(folder: Folder, *, hosts: str, name: str, days: int, force: bool) -> Iterable[Written]:
    """Create the certificate of a member for other members.

    The hosts must include each address from which the member connects. A key that exists is kept.

    \b
    Example:
      etcd-pyctl cert peer --hosts 10.0.0.1,m1.example.com --name m1/peer
    """
    from etcd_client.certificates.issue import Use, Wanted, hosts_from

    return folder.create(name, Wanted(_last(name), Use.PEER, hosts_from(hosts)), days, force=force)


@cert.command()
@click.option("--cn", "user", metavar="USER", help="The user that gRPC clients with this certificate are.")
@click.option("--name", help="Name of the files, without ending. [default: USER, or client]")
@_days(ISSUED_DAYS)
@_FORCE
@in_folder
def client(
    folder: Folder, *, user: str | None, name: str | None, days: int, force: bool
) -> Iterable[Written]:
    """Create the certificate of a client.

    With --cn the certificate replaces the password of a user. That works for clients that use gRPC, such
    as etcdctl and etcd-pyctl. etcd-py-agent and the Python library use the JSON gateway, which refuses such
    a certificate: create theirs without --cn. A key that exists is kept.

    \b
    Examples:
      etcd-pyctl cert client --cn root
      etcd-pyctl cert client --name agent
    """
    from etcd_client.certificates.issue import Use, Wanted

    if name is None and user is not None and ("/" in user or user.startswith(".")):
        raise click.UsageError(f"the user {user!r} is no name of a file: expected --name")
    base = name or user or "client"
    wanted = Wanted(user, Use.USER) if user is not None else Wanted(_last(base), Use.CLIENT)
    return folder.create(base, wanted, days, force=force)


@cert.command(short_help="Renew certificates.")
@_FILES
@click.option(
    "--within", type=click.IntRange(min=0), metavar="DAYS", help="Only those with at most so many days left."
)
@click.option(
    "--days", type=click.IntRange(min=1),
    help=f"Days until expiry. [default: {ISSUED_DAYS}, for a CA {AUTHORITY_DAYS}]",
)  # fmt: skip
@in_folder
def renew(
    folder: Folder, *, files: tuple[Path, ...], within: int | None, days: int | None
) -> Iterable[Written]:
    """Replace certificates by new ones for the same key, name and hosts.

    Also renews the CAs, ca.crt and peer-ca.crt; what they have issued stays valid.

    \b
    Examples:
      etcd-pyctl cert renew m1/server.crt m1/peer.crt
      etcd-pyctl cert renew --within 30 *.crt */*.crt
    """
    from etcd_client.certificates.pem import read_certificates

    limit = None if within is None else folder.now + datetime.timedelta(days=within)
    for path in files:
        if limit is None or read_certificates(path)[0].not_valid_after_utc <= limit:
            yield from folder.renew(path, days)


@cert.command()
@_FILES
@in_folder
def revoke(folder: Folder, *, files: tuple[Path, ...]) -> Iterable[Written]:
    """Write a revocation list with these certificates.

    Every certificate for the same key is revoked, also former ones. Copy the list to all members; they read
    it again when it changes. The file NAME-issued.pem has every certificate that was issued, in case that
    one is lost.

    \b
    Example:
      etcd-pyctl cert revoke app.crt
    """
    for path in files:
        yield from folder.revoke(path)


@cert.command()
@_FILES
@click.option(
    "--cacert", type=click.Path(exists=True, dir_okay=False, path_type=Path), help="CAs to look for."
)
@click.option(
    "-w", "--write-out", "form", type=click.Choice(["simple", "json", "table"]), default="simple",
    envvar="ETCDCTL_WRITE_OUT", show_default=True, help="Form of the output.",
)  # fmt: skip
def show(*, files: tuple[Path, ...], cacert: Path | None, form: str) -> None:
    """Show name, hosts, days left and chain of certificates.

    Issuers and revocation lists are looked for in --cacert, in the file itself, and beside it.

    \b
    Examples:
      etcd-pyctl cert show m1/server.crt
      etcd-pyctl cert show -w table *.crt */*.crt
    """
    from etcd_client.certificates.look_up import descriptions

    found = [(path, each) for path in files for each in descriptions(path, cacert, _now())]
    if form == "json":
        documents = [{"file": str(path)} | dataclasses.asdict(each) for path, each in found]
        write_json({"certificates": documents})
    elif form == "table":
        write_table(TITLES, [_row(path, each) for path, each in found])
    else:
        for path, each in found:
            for title, cell in zip(TITLES, _row(path, each), strict=True):
                echo(f"{title.capitalize():<10} {cell}".rstrip())
            echo(f"{'Serial':<10} {each.serial_number}")
            if (path, each) != found[-1]:
                echo()


@cert.command(short_help="Create all certificates of a cluster.")
@click.option(
    "--member", "members", multiple=True, required=True, metavar="NAME=HOST,...", help="Once for each member."
)
@click.option(
    "--installed",
    default=INSTALLED,
    show_default=True,
    metavar="DIRECTORY",
    help="Where a member will have its files.",
)
@click.option(
    "--form", type=click.Choice(("env", "toml")), default="env", show_default=True,
    help="Form of the settings: ETCD_... variables or a .toml file.",
)  # fmt: skip
@_days(ISSUED_DAYS)
@_FORCE
@_DIRECTORY
def cluster(
    *, members: tuple[str, ...], installed: str, form: str, days: int, force: bool, directory: Path
) -> None:
    """Create everything for a cluster, and print the settings of each member.

    Each member has a directory with its certificates, keys and settings. The CAs are created if they
    do not exist. Repeat the command with all members to add one or to change hosts: keys that exist are
    kept. --force replaces the keys of the members, but not the CAs.

    \b
    Example:
      etcd-pyctl cert cluster --dir pki --member m1=10.0.0.1,m1.example.com --member
      m2=10.0.0.2,m2.example.com
    """
    from etcd_client.certificates import cluster as plan
    from etcd_client.certificates.folder import Folder
    from etcd_client.certificates.pem import replace_file

    parsed = plan.members_from(members)
    folder = Folder(directory, _now())
    for written in _files_of(folder, parsed, days, force=force):
        echo(f"{written.path}: {written.what}", err=True)
    for member in parsed:
        lines = [*plan.lines(plan.settings(member, parsed, installed), form), ""]
        replace_file(directory / member.name / _SETTINGS_FILES[form], "\n".join(lines).encode())
        echo(f"# {member.name}: copy {directory / member.name}/ to {installed}/, and set:", *lines)
    endpoints = ",".join(member.url(plan.CLIENT_PORT) for member in parsed)
    shown = " ".join(f"--{flag} {directory / name}" for flag, name in _CLIENT_FILES)
    echo(f"# To test it: etcd-pyctl --endpoints {endpoints} {shown} status")


def _files_of(folder: Folder, members: Iterable[Member], days: int, *, force: bool) -> Iterable[Written]:
    from etcd_client.certificates.issue import LOOPBACK, Use, Wanted

    if not folder.has_authorities:
        yield from folder.create_authorities(AUTHORITY_DAYS)
    for member in members:
        for_clients = Wanted(member.name, Use.SERVER, tuple(dict.fromkeys((*member.hosts, *LOOPBACK))))
        yield from folder.create(f"{member.name}/server", for_clients, days, force=force)
        for_members = Wanted(member.name, Use.PEER, member.hosts)
        yield from folder.create(f"{member.name}/peer", for_members, days, force=force)
        folder.copy_authorities(member.name)
    yield from folder.create("client", Wanted("client", Use.CLIENT), days, force=force)


_SETTINGS_FILES = {"env": "settings.conf", "toml": "settings.toml"}
_CLIENT_FILES = (("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key"))


def _row(path: Path, certificate: Description) -> tuple[str, ...]:
    return (
        str(path),
        certificate.name,
        ", ".join(certificate.hosts),
        ", ".join(certificate.uses),
        str(certificate.last_day),
        str(certificate.days_left),
        " < ".join(certificate.chain),
        certificate.state,
    )


def _last(name: str) -> str:
    return os.path.basename(name)


def _now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)
