"""``etcd-py-agent join``: connects this host's agent to a cluster, with an invitation."""

from __future__ import annotations

import os
import stat
from collections import defaultdict
from pathlib import Path
from typing import Any, BinaryIO

import click

from etcd_agent.adopt import settings_files
from etcd_agent.adopt.place import AgentPlace
from etcd_agent.cli import agent_setup
from etcd_agent.cli.terminal import echo
from etcd_agent.config.agent_file import load
from etcd_agent.config.toml_edit import with_settings
from etcd_agent.errors import ConfigError, StoreError
from etcd_agent.model.settings import AgentConfig, Credentials
from etcd_agent.render.host_keys import add_keys
from etcd_agent.render.sealed import key_folder
from etcd_client.errors import EtcdError, InputError
from etcd_client.sealing import private_keys
from etcd_fleet.setup import files, host, programs
from etcd_fleet.setup.invitation import Invitation, Kind
from etcd_fleet.setup.joining import read_invitation, redeemed

_METRICS_PORT = 9480


@click.command()
@click.argument("file", type=click.File("rb"), default="-")
@click.option(
    "--firewall/--no-firewall", default=True, help="open the port of the metrics in firewalld, or not"
)
@click.option("--force", is_flag=True, help="replace the credentials for another cluster, or of another name")
@click.option(
    "--owner", metavar="USER", help="for a program: the user who runs it, and may read its credentials"
)
@click.pass_context
def join(context: click.Context, file: BinaryIO, firewall: bool, force: bool, owner: str | None) -> None:
    """Connect to a cluster with an invitation, and start the agent.

    Reads the invitation from FILE or standard input. Sets the store, the credentials, the host's name and
    its group in agent.toml, and keeps all else. After an interruption, run it again.

    With the invitation of a program, it only saves that program's credentials, as etcd-pyctl join does.

    \b
    Examples:
      etcd-pyctl invite agent web1 --group web --read /nginx/ | ssh web1 etcd-py-agent join
      etcd-pyctl invite program shop --read /shop/ | ssh web1 etcd-py-agent join --owner shop
    """
    place = agent_setup.place_of(context)
    try:
        invitation = read_invitation(file, Kind.AGENT, Kind.PROGRAM)
        if invitation.kind is Kind.PROGRAM:
            for line in programs.join(invitation, invitation.name, owner, force=force):
                echo(line)
            return
        if owner is not None:
            raise click.UsageError(f"--owner is for programs, but this invites the agent {invitation.name}")
        has_resources = _join(place, invitation, firewall=firewall, force=force)
    except (InputError, OSError) as error:
        raise ConfigError(str(error)) from error
    except EtcdError as error:
        raise StoreError(f"store: {error}") from error
    echo(f"Joined the group {invitation.group} as the user {invitation.user}.")
    echo(f"This host reports as {load(place.path, place.instance).host_id}.")
    if has_resources:
        echo("If this host's files are from another cluster, or from before a restore, the agent keeps them.")
        echo(f"In that case, check `{place.command} plan`, and run `{place.command} accept-cluster`.")
    else:
        echo(f"To add a resource, run `{place.command} adopt nginx` or `{place.command} init`.")


def _join(place: AgentPlace, invitation: Invitation, *, firewall: bool, force: bool) -> bool:
    """Save the login, and start the agent. Returns whether the host has resources already."""
    if place.is_packaged:
        host.require_unit(place.unit)
    path = Path(place.path)
    ca_path, password_path = (path.with_suffix(".login") / name for name in ("ca.crt", "password"))
    present = load(place.path, place.instance) if path.exists() else None
    former = present.credentials if present else Credentials()
    is_same_cluster = ca_path.exists() and ca_path.read_text() == invitation.ca
    if former.username and not (is_same_cluster and former.username == invitation.user) and not force:
        raise ConfigError(f"{path} has other credentials, of {former.username}: replace it with --force")
    saved = password_path.read_text().strip() if is_same_cluster and password_path.exists() else None
    # Several agents of one host cannot share the port.
    sources = host.networks(invitation.metrics_sources) if place.instance is None else []
    zones = host.firewall_zones() if place.is_packaged and firewall and sources else []
    with redeemed(invitation, saved, former.client_cert, former.client_key) as login:
        options = {
            "store": sorted(login.profile.endpoints),
            "cacert": ca_path,
            "password_file": password_path,
        }
        text = _agent_file(place, present, invitation, options, sources)
        files.write(password_path, f"{login.profile.password}\n")
        files.write(ca_path, invitation.ca)
        files.write(path.resolve(), text, mode=stat.S_IMODE(os.stat(path).st_mode) if present else 0o640)
        if invitation.private_keys:
            config = load(place.path, place.instance)
            keys = private_keys(invitation.private_keys.encode(), "the invitation")
            add_keys(key_folder(config), keys, config.state_dir)
        if place.is_packaged:
            host.open_port(zones, _METRICS_PORT, sources)
            agent_setup.start(place)
    return bool(present and present.resources)


def _agent_file(
    place: AgentPlace,
    present: AgentConfig | None,
    invitation: Invitation,
    connection: dict[str, Any],
    metrics_sources: list[host.Network],
) -> str:
    """Return the text of agent.toml with the settings of the invitation."""
    options: dict[str, Any] = defaultdict(lambda: None, connection)
    options.update(username=invitation.user, group=invitation.group, report=True)
    if metrics_sources and not (present and present.metrics_listen):
        options["metrics_listen"] = host.metrics_address(metrics_sources, _METRICS_PORT)
    text = settings_files.agent_file(place, options, {"srv_domain": None, "srv_record": None})
    settings: dict[str, Any] = {"follow_members": True}
    if invitation.is_shared:  # Such hosts come and go, so `--wait` must not miss one that has ended.
        settings["report.ephemeral"] = True
    elif present and present.credentials.username not in (None, invitation.user):
        settings["report.ephemeral"] = None
    if not invitation.is_shared:
        settings["host.id"] = invitation.name
    elif present and present.credentials.username == f"{Kind.AGENT}-{present.host_id}":
        # The name is that of the former login, which all hosts from an image of this one have too.
        settings["host.id"] = None
    return with_settings(text, settings, place.path)
