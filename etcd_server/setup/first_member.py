"""Secures the first member, whose data directory is empty, was tried alone, or was restored.

Invariant: it listens on the network only after authentication is on.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime

from etcd_client.admin.gateway import call
from etcd_client.admin.permissions import ROOT
from etcd_client.admin.users import Users
from etcd_client.certificates.cluster import CLIENT_PORT, PEER_PORT
from etcd_client.certificates.issue import Wanted
from etcd_client.client import Client
from etcd_client.errors import EtcdError
from etcd_common.display.streams import echo
from etcd_common.invited import new_password
from etcd_fleet.setup import SetupError, host, profiles
from etcd_fleet.setup.accounts import METRICS_SOURCES, Accounts
from etcd_fleet.setup.invitation import Kind
from etcd_fleet.setup.joining import can_log_in
from etcd_fleet.setup.places import CA_FOLDER, MEMBER_PROFILE
from etcd_fleet.setup.profiles import Profile
from etcd_server.setup import certificates, checks
from etcd_server.setup.unit import METRICS_PORT, SETTINGS, USER, Unit, read_variables

_LOOPBACK = "https://127.0.0.1"
_RESET_S = 30.0


@dataclass(frozen=True, slots=True)
class Checked:
    """What `check` has found. certificates: those that a member which is secured already needs."""

    is_secured: bool
    certificates: Mapping[str, Wanted]


def check(unit: Unit) -> Checked:
    """Do all checks of `setup`. Changes nothing. Raises InputError."""
    now, stored = datetime.now(UTC), checks.read_stored(unit)
    if _is_secured(unit, stored.members):
        if not unit.is_running:
            checks.check_start(unit)
        return Checked(True, certificates.needed(unit.member, now))
    if stored.alarms:
        raise SetupError(
            f"the data have the alarm {', '.join(stored.alarms)}, so the member refuses changes: remove its "
            "cause, and run `etcd-pyctl alarm disarm`"
        )
    if unit.variables.get("ETCD_ENABLE_GRPC_GATEWAY", "").lower() in ("false", "f", "0"):
        raise SetupError(
            "`setup` creates the users through the JSON gateway: remove ETCD_ENABLE_GRPC_GATEWAY"
        )
    certificates.check(unit.member, now)
    checks.check_start(unit)
    return Checked(False, {})


def _is_secured(unit: Unit, members: int) -> bool:
    """Whether an earlier run has secured this member. Raises SetupError if `setup` would harm a cluster."""
    written = read_variables(SETTINGS)
    saved = profiles.load(MEMBER_PROFILE) if MEMBER_PROFILE.exists() else None
    is_same = (
        written.get("ETCD_NAME") == unit.member.name
        and written.get("ETCD_ADVERTISE_CLIENT_URLS") == unit.client_url
    )
    if members > 1:
        if saved and is_same:
            return True
        raise SetupError(
            f"{unit.data_dir} belongs to a cluster of {members} members, which a new name, address or CA "
            "would break; to secure a running cluster, see docs/how-to/by-hand.md"
        )
    if (
        not members
        and saved
        and set(saved.endpoints) - {unit.client_url, written.get("ETCD_ADVERTISE_CLIENT_URLS")}
    ):
        raise SetupError(
            f"this host was a member of the cluster at {','.join(saved.endpoints)}: invite it from there, or "
            f"remove {MEMBER_PROFILE} and {CA_FOLDER} to start another cluster"
        )
    if not (saved and is_same and unit.is_running and CA_FOLDER.exists()):
        return False
    try:
        with saved.client() as client:
            return Users(client).is_logged_in()
    except EtcdError:
        return False


def plan(unit: Unit) -> list[str]:
    """Return the steps, for a person to confirm."""
    match certificates.existing_cas():
        case []:
            cas = "create two CAs"
        case [name]:
            cas = f"keep {name}.crt, create the other CA"
        case _:
            cas = "keep the existing CAs"
    steps = [
        f"{cas} in {CA_FOLDER}, and issue certificates that a timer renews",
        f"turn on authentication, and save credentials for this host's root in {MEMBER_PROFILE}",
        f"write backups to {unit.check_archive()}, and keep an audit log",
        f"enable and start the member {unit.member.name} at {unit.client_url}",
    ]
    if unit.has_data:
        steps.insert(0, f"keep the keys and users in {unit.data_dir}; clients will need TLS and credentials")
        steps.insert(1, "replace the password of the store's user root, if it has one")
        steps.insert(
            2, "lock out agents without credentials, also on this host, until `etcd-pyctl invite agent`"
        )
    if unit.has_data and not unit.is_running and not certificates.existing_cas():
        steps.insert(
            3, f"lock out the clients of a restored cluster, unless you first copy its CAs to {CA_FOLDER}"
        )
    if not unit.zones:
        return [*steps, f"change no firewall: other hosts need the ports {CLIENT_PORT} and {PEER_PORT}"]
    steps.append(f"open the ports {CLIENT_PORT} and {PEER_PORT} in firewalld's zone {', '.join(unit.zones)}")
    return steps + [f"open the port {METRICS_PORT} to {source}" for source in unit.metrics_sources]


def secure(unit: Unit) -> None:
    """Create certificates and users, and start the member on the network."""
    now, folder = datetime.now(UTC), certificates.FOLDER
    certificates.create_missing_cas(now)
    unit.control("stop")
    certificates.install(unit.member, USER, now)
    unit.prepare_archive()
    if unit.has_data:  # A restore by root leaves files that the server cannot open.
        host.run("chown", "-R", f"{USER}:", f"{unit.data_dir}/")
    ca_file, flags = f"{folder}/ca.crt", unit.flags()
    # Not even another user of this host can connect to it.
    private = {
        "listen-client-urls": f"{_LOOPBACK}:{CLIENT_PORT}",
        "listen-peer-urls": f"{_LOOPBACK}:{PEER_PORT}",
        "client-cert-auth": "true",
        "trusted-ca-file": str(folder / certificates.ISSUER_FILES["server"]),
        "initial-cluster-state": "new",
    }
    unit.configure(flags | private)
    unit.control("start")
    anonymous = Profile(
        (private["listen-client-urls"],),
        ca_file,
        cert_file=f"{folder}/server.crt",
        key_file=f"{folder}/server.key",
    )
    own = Profile(
        (unit.client_url,), ca_file, Kind.MEMBER.user(unit.member.name), new_password(), follows_members=True
    )
    with _become_root(unit, anonymous).client() as client:
        _make_only_member(client, unit, own)
        if ended := Accounts(client).end_expiring_invitations():
            echo(f"The open invitations of {', '.join(ended)} have ended; their credentials stay.")
    own.save(MEMBER_PROFILE)
    with anonymous.client() as client:
        if client.pages().fetch("GET", "/v2/auth/enable").document() == {"enabled": True}:
            echo(f"The v2 API has its own users and guests, so it is turned off in {SETTINGS}.")
            flags["enable-v2"] = "false"
    unit.configure(flags)
    unit.control("restart")


def finish(unit: Unit) -> None:
    """Open the ports, enable the units, and record who may read metrics."""
    unit.open_ports()
    unit.enable()
    if unit.metrics_sources:
        with profiles.load(MEMBER_PROFILE).client() as client:
            client.put(METRICS_SOURCES, " ".join(map(str, unit.metrics_sources)))
        if unit.write_drop_ins():
            echo("To serve the metrics, run `systemctl restart etcd-py` while the other members are healthy.")


def _become_root(unit: Unit, anonymous: Profile) -> Profile:
    """Turn authentication on, and return a login of root. Its password is never stored."""
    password = new_password()
    root = replace(anonymous, user=ROOT, password=password)
    with anonymous.client() as client:
        users = Users(client)
        if users.is_off():
            if ROOT in users.users():
                users.delete_user(ROOT)
            users.add_user(ROOT, password)
            users.enable()
            return root
    host.run("etcd-pyutl", "reset-root-password", "--data-dir", str(unit.data_dir), stdin=password, user=USER)
    unit.control("restart")
    deadline_s = time.monotonic() + _RESET_S
    while not can_log_in(root):
        if time.monotonic() > deadline_s:
            raise SetupError("the password of root could not be reset; see `journalctl -u etcd-py`")
        time.sleep(0.5)
    return root


def _make_only_member(client: Client, unit: Unit, own: Profile) -> None:
    """Give the member its address and its user. Restored data still have the users of the lost members."""
    (member,) = client.member_list()
    if member.peer_urls != (unit.peer_url,):
        call(client, "MemberUpdate", {"ID": str(member.member_id), "peerURLs": [unit.peer_url]})
    users = Users(client)
    for user in users.users():
        if user == own.user or (user.startswith(f"{Kind.MEMBER}-") and ROOT in users.roles_of(user)):
            Accounts(client).revoke(user)
    assert own.user
    users.add_user(own.user, own.password)
    users.grant_role(own.user, ROOT)
