"""The invited side: exchanges an invitation for a login. It changes nothing until the join has succeeded."""

from __future__ import annotations

import json
import re
import ssl
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import BinaryIO

from cryptography.fernet import Fernet, InvalidToken

from etcd_client.client import Client
from etcd_client.connection.auth import CommonNameRefused
from etcd_client.connection.members import current_endpoints
from etcd_client.connection.refusals import is_client_refused
from etcd_client.connection.transport import causes_of
from etcd_client.errors import InputError, NotNow, PermissionDenied, Unauthenticated
from etcd_fleet.protocol.codec import parse_object
from etcd_fleet.setup import SetupError
from etcd_fleet.setup.accounts import record_key, ticket_of
from etcd_fleet.setup.invitation import MOST_BYTES, Invitation, Kind, decode
from etcd_fleet.setup.profiles import Profile

_CLOCK_S = 300
_NOT_VALID_NOW = (9, 10)  # OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED
_WRONG_LOGIN = "invalid user ID or password"


@dataclass(frozen=True, slots=True)
class Login:
    """What an invitation yields. The profile's CA file is temporary. `files` is empty in a repeated join."""

    profile: Profile
    files: Mapping[str, str] = field(default_factory=dict, repr=False)


def read_invitation(file: BinaryIO, kind: Kind, *others: Kind) -> Invitation:
    """Read an invitation of one of these kinds from a file or a pipe. Raises SetupError."""
    if file.isatty():
        raise SetupError(f"expected the output of `etcd-pyctl invite {kind}`, as a file or from a pipe")
    return decode(file.read(MOST_BYTES), kind, *others)


def saved_password(path: Path, invitation: Invitation, *, force: bool) -> str | None:
    """Return the password that an earlier join with this user and cluster has saved in a profile, if any.

    Raises InputError if the file is damaged or has another login, unless `force` lets it be replaced.
    """
    if not path.exists():
        return None
    try:
        saved, ca_path = Profile.read(path), path.with_suffix(".crt")
        if saved.user != invitation.user or not ca_path.exists() or ca_path.read_text() != invitation.ca:
            raise SetupError(
                f"the profile {path.stem} has other credentials: replace them with --force, "
                "or choose a name with `etcd-pyctl join --profile NAME`"
            )
    except InputError:
        if force:
            return None
        raise
    return saved.password


@contextmanager
def redeemed(
    invitation: Invitation,
    saved_password: str | None,
    cert_file: str | None = None,
    key_file: str | None = None,
) -> Iterator[Login]:
    """Yield the login, and mark the invitation as used if the block succeeds. Raises SetupError, EtcdError.

    saved_password: from an earlier join of the same cluster, which can so be repeated.
    """
    with tempfile.NamedTemporaryFile("w", suffix=".crt") as ca:
        ca.write(invitation.ca)
        ca.flush()
        cluster = _reach(
            Profile(tuple(invitation.endpoints), ca.name, cert_file=cert_file, key_file=key_file),
            invitation.kind,
        )
        own = replace(cluster, user=invitation.user, password=saved_password)
        ticket = replace(cluster, user=ticket_of(invitation.user), password=invitation.password)
        key, content = record_key(invitation.user), None
        with ticket.client() as client:
            sealed = _read_sealed(client, invitation)
            with suppress(InvalidToken):  # There is no sealed login, or that of a newer invitation.
                content = json.loads(Fernet(invitation.key).decrypt(sealed.encode()))
            if content:
                yield Login(replace(own, password=content["password"]), content["files"])
                kept = {"sealed": sealed} if invitation.is_shared else {}
                client.put(key, json.dumps({"used": True, **kept}))
            elif saved_password and can_log_in(own):
                yield Login(own)
            else:
                raise SetupError(
                    f"the invitation of {invitation.name} has expired, or was used, replaced or revoked: "
                    f"get a new one with `etcd-pyctl invite {invitation.kind}`"
                )


def _read_sealed(ticket: Client, invitation: Invitation) -> str:
    """Return the sealed login; "" if the ticket or its record is gone. Raises SetupError, EtcdError."""
    try:
        record = ticket.get(record_key(invitation.user))
    except PermissionDenied:  # The ticket's role was deleted.
        return ""
    except CommonNameRefused as error:
        raise SetupError(f"cannot log in: {error}; {_certificate_advice(invitation.kind)}") from error
    except Unauthenticated as error:
        if _WRONG_LOGIN in error.text:
            return ""
        raise SetupError(f"cannot log in: {error}; try again with the same invitation") from error
    return str(parse_object(record.value).get("sealed", "")) if record else ""


def _certificate_advice(kind: Kind) -> str:
    """Return how the join of this kind gets a client certificate."""
    if kind is Kind.MEMBER:
        return (
            "a member can join only while the members have neither --client-cert-auth nor --trusted-ca-file"
        )
    if kind is Kind.AGENT:
        return "set client_cert and client_key in agent.toml, and join with the same invitation"
    return "run `etcd-pyctl join --cert FILE --key FILE` with the same invitation"


def can_log_in(profile: Profile) -> bool:
    """Whether the cluster accepts the profile's user. Raises EtcdError if it does not answer."""
    with profile.client() as client:
        try:
            client.member_list()
        except Unauthenticated:
            return False
    return True


def _reach(cluster: Profile, kind: Kind) -> Profile:
    """Return the profile with today's members, after checking the connection and the clock."""
    with cluster.client() as client:
        try:
            endpoints = current_endpoints(client.pages())
            metrics = client.pages().fetch("GET", "/metrics").content
        except NotNow as error:
            advice = "check that a member runs, and that its port is open to this host"
            for cause in causes_of(error):
                if isinstance(cause, OSError) and is_client_refused(cause):
                    advice = _certificate_advice(kind)
                elif isinstance(cause, ssl.SSLCertVerificationError):
                    advice = "is the invitation for another cluster?"
                    if cause.verify_code in _NOT_VALID_NOW:
                        advice = f"check the clock of this host, which shows {time.strftime('%F %R %Z')}"
                        break
            raise SetupError(f"cannot connect to the cluster: {error}; {advice}") from error
    clock = re.search(rb"^etcdpy_time_seconds (\S+)$", metrics, re.MULTILINE)
    if clock and (difference_s := abs(float(clock[1]) - time.time())) > _CLOCK_S:
        raise SetupError(
            f"the clock of this host differs by {difference_s / 60:.0f} minutes from that of the cluster: "
            "correct it, as with `timedatectl set-ntp true`"
        )
    return replace(cluster, endpoints=endpoints, follows_members=True)
