"""Adds this host to a cluster. It is a learner until it has caught up, so a failure costs no quorum."""

from __future__ import annotations

import re
import shutil
import socket
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import urlsplit

from etcd_client.admin.gateway import call
from etcd_client.client import Client
from etcd_client.errors import FailedPrecondition, NotNow, OutcomeUnknown
from etcd_client.types import Member
from etcd_common.display.streams import echo
from etcd_fleet.setup import SetupError, files, profiles
from etcd_fleet.setup.accounts import Accounts
from etcd_fleet.setup.authorities import CA_OF, try_ca, wanted_by
from etcd_fleet.setup.invitation import Invitation
from etcd_fleet.setup.joining import Login, redeemed
from etcd_fleet.setup.places import CA_FILES, CA_FOLDER, MEMBER_PROFILE
from etcd_server.setup import certificates, checks, kept_data
from etcd_server.setup.unit import USER, Unit, last_log_line
from etcd_server.startup.sources import sources_toward
from etcd_server.storage.directory.datadir import HARMLESS
from etcd_server.storage.directory.identity import IDENTITY_FILE, Identity

_POLL_S = 0.3
_CONNECT_S = 5.0
_REFUSED_S = 30.0
"""A cluster refuses a further member until the others have been connected for some seconds."""


def join(unit: Unit, invitation: Invitation, patience_s: float) -> None:
    """Make this host a voter. Raises SetupError, EtcdError."""
    ca_path = CA_FOLDER / "ca.crt"
    if ca_path.exists() and ca_path.read_text() != invitation.ca:
        raise SetupError(
            "this host has the CAs of another cluster: to give that up, run `systemctl stop etcd-py`, and "
            f"move {CA_FOLDER} and {unit.data_dir} away"
        )
    saved = profiles.load(MEMBER_PROFILE).password if ca_path.exists() and MEMBER_PROFILE.exists() else None
    with redeemed(invitation, saved) as login, login.profile.client() as client:
        # Default settings give the same IDs to unrelated members, so the CA must agree too.
        was_removed = ca_path.exists() and _has_data_of_removed(unit, client)
        own = _check(unit, client, login, was_removed=was_removed)
        # Nothing has been changed up to here. A check belongs into `_check`.
        if was_removed:
            _put_data_aside(unit)
        if own is None or own.is_learner:
            _become_voter(unit, client, login, own or _add_learner(unit, client), patience_s)
        else:
            _install(unit, login)
        unit.enable()
    with profiles.load(MEMBER_PROFILE).client() as client:
        Accounts(client).sweep()


def _check(unit: Unit, client: Client, login: Login, *, was_removed: bool) -> Member | None:
    """Do the checks of `join`, and return the member that an earlier run has added. Raises SetupError."""
    members = client.member_list()
    own = next((member for member in members if unit.peer_url in member.peer_urls), None)
    name = unit.member.name
    if any(member.name == name and member is not own for member in members):
        raise SetupError(f"another member has the name {name}: invite this host with another one")
    stored, has_data = _stored_identity(unit), unit.has_data and not was_removed
    if has_data and not (own and stored and stored.member_id == own.member_id):
        raise SetupError(
            f"{unit.data_dir} has the data of another member: save the keys that you need with `etcd-pyctl "
            f"export`, run `systemctl stop etcd-py && mv {unit.data_dir} {unit.data_dir}.old`, and join again"
        )
    if own and own.name and not has_data:
        raise SetupError(
            f"the member {own.name} at this address has lost its data: run `etcd-pyctl revoke member "
            f"{own.name}` on another member, and invite it again"
        )
    if own is None or own.is_learner:
        for member in members:
            if not member.is_learner:
                _check_peer_port(unit, member)
    _check_cas(unit, login)
    if own is None or own.is_learner or not unit.is_running:
        unencrypted = checks.check_start(unit)
        if not has_data:
            _check_encryption(client, [member for member in members if not member.is_learner], unencrypted)
    return own


def _check_encryption(client: Client, voters: Sequence[Member], unencrypted: checks.Unencrypted) -> None:
    """Raise SetupError if this host would be the only one with readable data, or with a readable archive."""
    pages = [client.pages().fetch("GET", "/metrics", endpoint=each.client_urls[0]) for each in voters]
    for is_plain, what, setting in (
        (unencrypted.data, "data", "ETCD_DATA_KEY_FILE"),
        (unencrypted.archive, "archive", "ETCD_ARCHIVE_KEY_FILE"),
    ):
        encrypted = rf"^etcdpy_{what}_encrypted 1(\.0)?$".encode()
        if is_plain and all(re.search(encrypted, page.content, re.MULTILINE) for page in pages):
            raise SetupError(
                f"all members encrypt their {what}, and this host would not: set {setting} as "
                '"Preparing a new host" in docs/how-to/security.md says, and join again; nothing was changed'
            )


def _check_cas(unit: Unit, login: Login) -> None:
    """Raise InputError unless the CAs can serve this member: the invitation's, or those of an earlier run."""
    now = datetime.now(UTC)
    if not login.files:
        certificates.check(unit.member, now)
        return
    with tempfile.TemporaryDirectory(dir="/run") as folder:  # In memory, as they include the keys.
        for name in CA_FILES:
            files.write(Path(folder, name), login.files[name])
        for name, wanted in wanted_by(unit.member).items():
            try_ca(Path(folder), CA_OF[name], wanted, now)


def _stored_identity(unit: Unit) -> Identity | None:
    try:
        return Identity.from_text((unit.data_dir / IDENTITY_FILE).read_text()) if unit.has_data else None
    except ValueError:
        return None


def _has_data_of_removed(unit: Unit, client: Client) -> bool:
    """Whether the data are those of a member that this cluster has removed. They can never be used again."""
    stored = _stored_identity(unit)
    if stored is None:
        return False
    listed = call(client, "MemberList", {"linearizable": True})
    is_listed = any(member["ID"] == stored.member_id for member in listed["members"])
    return not is_listed and stored.cluster_id == listed["header"]["cluster_id"]


def _put_data_aside(unit: Unit) -> None:
    """Empty the data directory. After a recovery, the copy may have writes that the cluster has lost."""
    copy = kept_data.place_for_copy(unit.data_dir)
    unit.control("stop")
    kept_data.keep_copy(unit.data_dir, copy)
    kept_data.empty(unit.data_dir)
    echo(f"This host's member was removed from the cluster. Its data are in {copy} until you delete them.")


def _check_peer_port(unit: Unit, member: Member) -> None:
    """Raise SetupError unless the port can be reached from an address that the member will try."""
    url = urlsplit(member.peer_urls[0])
    for source in sources_toward(member.peer_urls[0], [unit.peer_url]):
        try:
            local = (source, 0) if source else None
            socket.create_connection((url.hostname, url.port or 0), _CONNECT_S, local).close()
        except OSError as error:
            reason = error.strerror or error
        else:
            return
    raise SetupError(
        f"cannot connect to {member.name} at {url.netloc} ({reason}): start it, or open "
        f"that port; if it is lost, run `etcd-pyctl revoke member {member.name}` first"
    )


def _add_learner(unit: Unit, client: Client) -> Member:
    deadline_s = time.monotonic() + _REFUSED_S
    while True:
        members = client.member_list()
        for member in members:
            if unit.peer_url in member.peer_urls:
                return member
        try:
            call(client, "MemberAdd", {"peerURLs": [unit.peer_url], "isLearner": True})
        except (NotNow, OutcomeUnknown, FailedPrecondition) as error:
            if time.monotonic() > deadline_s:
                advice = "see `etcd-pyctl doctor` on a member"
                for learner in (member for member in members if member.is_learner):
                    advice = f"finish the join of {learner.peer_urls[0]}, or run `etcd-pyctl member remove "
                    advice += f"{learner.member_id:x}`"
                raise SetupError(f"the cluster takes no further member now: {error}; {advice}") from error
            time.sleep(_POLL_S)


def _install(unit: Unit, login: Login) -> None:
    for name in CA_FILES if login.files else ():
        files.write(CA_FOLDER / name, login.files[name])
    certificates.install(unit.member, USER, datetime.now(UTC))
    endpoints = tuple(dict.fromkeys((*login.profile.endpoints, unit.client_url)))
    replace(login.profile, endpoints=endpoints, ca_file=f"{certificates.FOLDER}/ca.crt").save(MEMBER_PROFILE)
    unit.open_ports()


def _become_voter(unit: Unit, client: Client, login: Login, own: Member, patience_s: float) -> None:
    echo(f"Starting {unit.member.name} as a learner.")
    # Other files than a member's may lie in the directory, such as a snapshot.
    kept = set(unit.data_dir.glob("*"))
    if unit.has_data:  # An interrupted run has started this learner, which tolerates no other files.
        kept = {path for path in kept if path.name in HARMLESS}
    try:
        unit.control("stop")
        _install(unit, login)
        unit.prepare_archive()
        peers = [
            f"{member.name or member.member_id}={url}"
            for member in client.member_list()
            if member.member_id != own.member_id
            for url in member.peer_urls
        ]
        flags = unit.flags() | {"initial-cluster": ",".join([*peers, f"{unit.member.name}={unit.peer_url}"])}
        if client.pages().fetch("GET", "/v2/auth/enable").status == 404:  # As on the other members.
            flags["enable-v2"] = "false"
        unit.configure(flags)
        # Enabled before it gets a vote: the quorum may need it after a reboot.
        unit.control("enable", "--now", "--no-block")
        _promote(unit, client, own.member_id, patience_s)
    except (SetupError, OSError) as error:
        if not _listed(client, own.member_id).is_learner:
            raise
        _withdraw(unit, client, own.member_id, kept)
        raise SetupError(f"{error}; the learner was removed, and the cluster is as before") from error


def _promote(unit: Unit, client: Client, member_id: int, patience_s: float) -> None:
    """Wait until the learner is promoted. A large state may take any time, as long as data arrive."""
    deadline_s, most_bytes = time.monotonic() + patience_s, 0
    while time.monotonic() < deadline_s:
        with suppress(NotNow, OutcomeUnknown, FailedPrecondition):
            member = _listed(client, member_id)
            if not member.is_learner:
                return
            if member.name:  # It has published that through the log, so both directions work.
                call(client, "MemberPromote", {"ID": str(member_id)})
        with suppress(FileNotFoundError):
            if (size_bytes := sum(path.stat().st_size for path in unit.data_dir.rglob("*"))) > most_bytes:
                deadline_s, most_bytes = time.monotonic() + patience_s, size_bytes
        time.sleep(_POLL_S)
    raise SetupError(
        f"the member has received nothing for {patience_s:g} s: is the port of {unit.peer_url} open to the "
        f"other members? Its log ends with: {last_log_line()}"
    )


def _listed(client: Client, member_id: int) -> Member:
    for member in client.member_list():
        if member.member_id == member_id:
            return member
    raise SetupError("this member was removed while it was joining")


def _withdraw(unit: Unit, client: Client, member_id: int, kept: set[Path]) -> None:
    """Remove the learner, and the secrets and the partial copy of the data that it has got."""
    call(client, "MemberRemove", {"ID": str(member_id)})
    unit.control("disable", "--now")
    for path in set(unit.data_dir.glob("*")) - kept:
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()
    unit.unconfigure()
    for folder in (MEMBER_PROFILE.parent, certificates.FOLDER, CA_FOLDER):
        shutil.rmtree(folder, ignore_errors=True)
