"""Who may send a request of the v2 API: HTTP Basic, client certificates, and guests.

    users of the v2 API are enabled    they decide, as in etcd
    only those of the RPCs are         their role root is needed: by Basic here, by token in the engine
    neither                            everybody

The RPC LOGIN checks a password, which takes a tenth of a second, once: the result is remembered as long as
the hash of the password does not change. The requests of a client that wait for it are continued in the next
turn. Passwords are remembered only as digests with a random key.

Source: etcd 3.4 etcdserver/api/v2http/client_auth.go.
"""

from __future__ import annotations

import binascii
import hmac
import logging
import secrets
from base64 import b64decode
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

from etcd_server.api.errors import AuthenticationFailed, EtcdError, TooManyRequests
from etcd_server.api.proto.v2_pb2 import V2LoginRequest
from etcd_server.machine.v2.users import ROOT, User
from etcd_server.services.rpc.v2.auth import LOGIN
from etcd_server.services.turn.caller import BY_MEMBER, Caller, CallerKind
from etcd_server.services.turn.events import Batch
from etcd_server.transport.answers import Request, header_of
from etcd_server.transport.exchanges import Exchange
from etcd_server.transport.guard import SparingLog

if TYPE_CHECKING:
    from etcd_server.services.member.engine import Engine

MOST_REMEMBERED = 10_000
NO_CREDENTIALS = "Insufficient credentials"
TOO_MANY = "too many failed logins; try again later"

Permits = Callable[[User | None], bool]
"""Whether a user, or a guest (None), may do what a request asks for."""


@dataclass(frozen=True, slots=True)
class Entrance:
    """A request that needs a permission.

    proceed: continues it with its caller. refuse: answers it with a reason. is_of_cluster: it changes what
    the RPCs can change, too, so that their users decide if both are enabled.
    """

    request: Request
    exchange: Exchange
    permits: Permits
    proceed: Callable[[Batch, Caller], None]
    refuse: Callable[[str], None]
    is_of_cluster: bool = False


def is_root(user: User | None) -> bool:
    """Whether the user has the role root."""
    return user is not None and ROOT in (user.roles or ())


def credentials(header: str) -> tuple[str, bytes] | None:
    """The user and the password of a header Authorization; None if it is not one of HTTP Basic."""
    scheme, _, encoded = header.partition(" ")
    if scheme.lower() != "basic":
        return None
    try:
        name, colon, password = b64decode(encoded.encode(), validate=True).partition(b":")
    except (binascii.Error, ValueError):
        return None
    return (name.decode("utf-8", "replace"), password) if colon else None


class GuardV2:
    """Permits and refuses the requests of the v2 API of one member."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._key = secrets.token_bytes(32)
        self._known: OrderedDict[bytes, str] = OrderedDict()
        """Digest of credentials -> the hash that their password matches."""
        self._waiting: dict[bytes, list[Entrance]] = {}
        """By digest: the requests that wait until their password is checked."""
        self._ready: list[Entrance] = []
        """Those whose password was right."""
        self._log = SparingLog()

    @property
    def has_users(self) -> bool:
        """Whether the users of the v2 API are enabled."""
        return self._engine.machine.v2.users.enabled

    @property
    def is_open(self) -> bool:
        """Whether everybody may do everything."""
        machine = self._engine.machine
        return not (machine.v2.users.enabled or machine.auth.enabled)

    def enter(self, entrance: Entrance, batch: Batch) -> None:
        """Continue or refuse a request, now or after its password is checked."""
        request, machine = entrance.request, self._engine.machine
        header = header_of(request.headers, "authorization")
        if machine.v2.users.enabled and not (entrance.is_of_cluster and machine.auth.enabled):
            if header:
                self._log_in(entrance, header, batch, is_v2=True)
            else:
                self._admit(entrance, self._certified(request), batch)
        elif machine.auth.enabled and credentials(header) is not None:
            self._log_in(entrance, header, batch, is_v2=False)
        else:
            # Only the header of a token counts, not a certificate: browsers send that by themselves.
            metadata = {"authorization": header} if header else {}
            entrance.proceed(batch, request.connection.caller_with(CallerKind.GATEWAY, metadata))

    def _certified(self, request: Request) -> str:
        """The user whom a client certificate names; empty for a guest."""
        name = request.connection.caller.certificate_name or ""
        is_used = name and self._engine.settings.client_cert_auth
        return name if is_used and self._engine.machine.v2.users.user(name) is not None else ""

    def _admit(self, entrance: Entrance, name: str, batch: Batch) -> None:
        """Continue a request of a user of the v2 API if it is permitted. name: empty for a guest."""
        user = self._engine.machine.v2.users.user(name) if name else None
        if (name and user is None) or not entrance.permits(user):
            self._refuse(entrance, name, NO_CREDENTIALS)
            return
        caller = replace(
            entrance.request.connection.caller, kind=CallerKind.V2, user=name, signature=BY_MEMBER
        )
        entrance.proceed(batch, caller)

    def _refuse(self, entrance: Entrance, name: str, reason: str) -> None:
        request = entrance.request
        fields = {"user": name, "remote": request.connection.caller.remote, "request": request.path}
        self._log.write(logging.WARNING, "refused a request of the v2 API", {**fields, "reason": reason})
        entrance.refuse(reason)

    # --- passwords ------------------------------------------------------------------------------------------

    def _log_in(self, entrance: Entrance, header: str, batch: Batch, *, is_v2: bool) -> None:
        given = credentials(header)
        if given is None:
            self._refuse(entrance, "", NO_CREDENTIALS)
            return
        name, password = given
        password_hash = self._hash_of(name, is_v2=is_v2)
        digest = hmac.digest(self._key, bytes([is_v2]) + header.encode(), "sha256")
        if password_hash and self._known.get(digest) == password_hash:
            self._known.move_to_end(digest)
            self._identified(entrance, name, batch, is_v2=is_v2)
        elif digest in self._waiting:
            self._waiting[digest].append(entrance)
        else:
            self._waiting[digest] = [entrance]
            login = V2LoginRequest(user=name, password=password, password_hash=password_hash, is_v2=is_v2)
            checked = partial(self._checked, digest, password_hash)
            transport, caller = entrance.exchange.transport, entrance.request.connection.caller
            transport.call(batch, LOGIN, login, checked, replace(caller, kind=CallerKind.GATEWAY))

    def _hash_of(self, name: str, *, is_v2: bool) -> str:
        """The hash of a user's password; empty if there is no such user, or if it has no password."""
        machine = self._engine.machine
        if not is_v2:
            return machine.auth.password_hash(name) or ""
        user = machine.v2.users.user(name)
        return user.password if user else ""

    def _checked(self, digest: bytes, password_hash: str, answer: bytes | EtcdError) -> None:
        """Handle the result of LOGIN for all requests with the same credentials."""
        entrances = self._waiting.pop(digest)
        if not isinstance(answer, EtcdError):
            self._known[digest] = password_hash
            if len(self._known) > MOST_REMEMBERED:
                self._known.popitem(last=False)
            self._ready += entrances
            return
        is_wrong = isinstance(answer, AuthenticationFailed)
        reason = TOO_MANY if isinstance(answer, TooManyRequests) else answer.text
        for entrance in entrances:
            entrance.refuse(NO_CREDENTIALS if is_wrong else reason)

    def _identified(self, entrance: Entrance, name: str, batch: Batch, *, is_v2: bool) -> None:
        if is_v2:
            self._admit(entrance, name, batch)
            return
        revision = self._engine.machine.auth.revision
        caller = replace(
            entrance.request.connection.caller, kind=CallerKind.BASIC, user=name, auth_revision=revision
        )
        entrance.proceed(batch, caller)

    def resume(self, batch: Batch) -> None:
        """Continue the requests whose passwords were right, but not those whose clients have gone."""
        if not (self._waiting or self._ready):
            return
        gone = set(batch.cancelled)
        if gone:
            for digest, entrances in self._waiting.items():
                self._waiting[digest] = [each for each in entrances if each.exchange.exchange_id not in gone]
        ready, self._ready = self._ready, []
        for entrance in ready:
            if entrance.exchange.exchange_id not in gone:
                try:
                    self.enter(entrance, batch)
                except Exception as error:
                    entrance.exchange.fail(error)
