"""The commands `join` and `profile`."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path
from typing import Any, BinaryIO

import click

from etcd_common.display.streams import echo
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.settings import common_options, ignored_options, taken
from etcd_fleet.setup import files, profiles, programs
from etcd_fleet.setup.invitation import Kind
from etcd_fleet.setup.joining import read_invitation, redeemed, saved_password
from etcd_fleet.setup.places import MEMBER_PROFILE


@click.command()
@click.argument("file", type=click.File("rb"), default="-")
@click.option(
    "--owner", metavar="USER", help="For a program: the user who runs it, and may read its credentials."
)
@click.option("--force", is_flag=True, help="Replace other credentials in a profile of this name.")
@common_options(shown=False)
def join(file: BinaryIO, owner: str | None, force: bool, **options: Any) -> None:
    """Accept an invitation, and save it as a profile.

    A person's profile is called "default", and further commands use it. That of a program has the program's
    name. --profile gives either another name.

    \b
    Examples:
      etcd-pyctl join ann.invite
      etcd-pyctl join shop.invite --owner shop
    """
    invitation = read_invitation(file, Kind.OPERATOR, Kind.PROGRAM)
    cert_file, key_file = _absolute(options["cert_file"]), _absolute(options["key_file"])
    if invitation.kind is Kind.PROGRAM:
        name = options["profile"] or invitation.name
        echo(*programs.join(invitation, name, owner, force=force, cert_file=cert_file, key_file=key_file))
        return
    if owner is not None:
        raise Failure(f"--owner is for programs, but this invites the person {invitation.name}", ARGUMENTS)
    name = options["profile"] or "default"
    path = _own_path(name)
    ca_path = path.with_suffix(".crt")
    with redeemed(invitation, saved_password(path, invitation, force=force), cert_file, key_file) as login:
        files.write(ca_path, invitation.ca)
        replace(login.profile, ca_file=str(ca_path)).save(path)
        profiles.choose(name)
    echo(
        f"Commands now use the profile {name}, with the user {invitation.user}.",
        f"The console is at {login.profile.endpoints[0]}/console/; let your browser trust {ca_path}.",
        "`etcd-pyctl profile password` prints your password.",
    )
    if os.access(MEMBER_PROFILE, os.R_OK):
        echo(f"To administer the cluster again: etcd-pyctl profile use {MEMBER_PROFILE.stem}")


@click.group()
def profile() -> None:
    """Saved credentials: list, use, save, password, remove.

    Options and ETCDCTL_ variables come first. A profile's credentials are sent only to its own endpoints.

    \b
    Examples:
      etcd-pyctl profile use staging
      etcd-pyctl --profile production get /motd
    """


@profile.command("list")
@ignored_options
def list_() -> None:
    """List the profiles; * marks the one in use.

    \b
    Example:
      etcd-pyctl profile list
    """
    for name in profiles.names():
        saved = profiles.load(profiles.path_of(name))
        mark = "*" if name == profiles.current() else " "
        echo(f"{mark} {name}: {saved.user or 'no user'} at {','.join(saved.endpoints)}")


@profile.command()
@click.argument("name")
@ignored_options
def use(name: str) -> None:
    """Use this profile from now on.

    \b
    Example:
      etcd-pyctl profile use staging
    """
    profiles.load(profiles.path_of(name))
    profiles.choose(name)


@profile.command()
@click.argument("name")
@common_options(shown=False)
def save(name: str, **options: Any) -> None:
    """Test the connection options, and save them.

    \b
    Example:
      etcd-pyctl profile save staging --endpoints 10.0.1.1:2379 --cacert ca.crt --user ann
    """
    path = _own_path(name)
    if path.exists():
        raise Failure(f"the profile {name} exists: choose another name, or remove it first")
    settings = taken(options).with_password()
    if settings.token or settings.server_name or settings.insecure_skip_tls_verify or settings.discovery_srv:
        raise Failure("a profile holds only --endpoints, --cacert, --cert, --key and --user", ARGUMENTS)
    with settings.client() as client:
        client.member_list()
        profiles.Profile(
            endpoints=client.endpoints,
            ca_file=_absolute(settings.ca_file),
            user=settings.user,
            password=settings.password,
            cert_file=_absolute(settings.cert_file),
            key_file=_absolute(settings.key_file),
        ).save(path)
    echo(f"saved {path}; to use it: etcd-pyctl profile use {name}")


@profile.command()
@common_options(shown=False)
def password(**options: Any) -> None:
    """Print the profile's password, for the console.

    \b
    Example:
      etcd-pyctl profile password
    """
    name = options["profile"] or profiles.current() or "default"
    saved = profiles.load(profiles.path_of(name))
    if not saved.password:
        raise Failure(f"the profile {name} has no password")
    echo(saved.password)


@profile.command()
@click.argument("name")
@ignored_options
def remove(name: str) -> None:
    """Delete a profile. Its user stays in the cluster.

    \b
    Example:
      etcd-pyctl profile remove staging
    """
    _refuse_member(name)
    if not profiles.path_of(name).exists():
        raise Failure(f"there is no profile {name}")
    profiles.remove(name)


def _own_path(name: str) -> Path:
    """Return where this user saves a profile."""
    _refuse_member(name)
    return profiles.folder() / f"{profiles.checked_name(name)}.json"


def _refuse_member(name: str) -> None:
    if name == MEMBER_PROFILE.stem:
        raise Failure(f"the profile {name} belongs to the host's member: expected another name", ARGUMENTS)


def _absolute(path: str | None) -> str | None:
    return os.path.abspath(path) if path else None
