"""Authentication and authorization of requests, while authentication is enabled.

A caller is identified by the token in its metadata. Over gRPC without a token, it is identified by the common
name of its client certificate if `--client-cert-auth` is set. The JSON gateway ignores the certificate, as in
etcd, except for the console.

This member may not have applied yet the entry that assigned a token or granted a permission. So a call that
fails the check waits until all that was committed at its arrival is applied, and is then checked again. Only
requests that are answered from the local state, such as serializable reads, are refused at once.

Invariant: a read is answered only if the user has the permission both at its arrival and when it is answered.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from typing import Any

from etcd_server.api import errors
from etcd_server.api.encoding import bytes_field, integer_field
from etcd_server.api.keys import Interval
from etcd_server.services.access.requirements import REQUIREMENTS, User
from etcd_server.services.access.tokens import Known, SignedTokens, SimpleTokens
from etcd_server.services.turn.caller import Call, Caller, CallerKind, CallGroup, signed_note
from etcd_server.services.turn.events import Answer
from etcd_server.services.turn.reads import Reads
from etcd_server.services.turn.state import MemberState

MOST_REMEMBERED = 10_000
FRESH_S = 1.0
"""For how long an identified caller is cached. Tokens are valid longer by this time."""
BEARER = "Bearer "


@dataclass(frozen=True, slots=True)
class Identified:
    """A cached caller. copy: the caller with its user and signature. caller: referenced so that its id is not
    reused."""

    caller: Caller
    copy: Caller
    user: User


def signature(user: str, revision: int) -> bytes:
    """The fields `user` and `auth_revision` of an etcdpy.Command."""
    return bytes_field(13, user.encode()) + integer_field(14, revision)


class Access:
    """Authentication and permissions of one member.

    handle: passes calls to the handler of a method, after a repeated check has permitted them.
    """

    def __init__(
        self,
        state: MemberState,
        reads: Reads,
        signed_tokens: SignedTokens | None,
        handle: Callable[[str, list[Call]], None],
    ) -> None:
        self._state = state
        self._reads = reads
        self._handle = handle
        self.signed_tokens = signed_tokens
        self.tokens = SimpleTokens(state.settings.auth_token_ttl_s + FRESH_S)
        self._identified: dict[int, Identified] = {}
        """By the id of the caller."""
        self._identified_stamp = -1
        self._fresh_until_s = 0.0
        self._reading: dict[int, CallGroup] = {}
        """By id: reads that are not answered yet."""
        self._doubtful: dict[int, CallGroup] = {}
        """By id: reads that arrived before the latest change of users and roles and are not answered yet."""
        self._settled_stamp = state.machine.auth.stamp

    # --- authentication -----------------------------------------------------------------------------------

    def identify(self, caller: Caller) -> Identified:
        """The user of a caller.

        Raises UserNameEmpty (neither token nor certificate), InvalidAuthToken, AuthRevisionOld, UserNotFound.
        """
        known = self._known_callers()
        found = known.get(id(caller))
        if found is None:
            found = self._identify(caller)
            if not found.user.is_outdated:
                known[id(caller)] = found
        return found

    def _known_callers(self) -> dict[int, Identified]:
        """The cache. It is emptied after every change of users and roles, and once in FRESH_S."""
        stamp, now = self._state.machine.auth.stamp, self._state.turn.now
        if (
            stamp != self._identified_stamp
            or now >= self._fresh_until_s
            or len(self._identified) > MOST_REMEMBERED
        ):
            self._identified.clear()
            self._identified_stamp = stamp
            self._fresh_until_s = now + FRESH_S
        return self._identified

    def _identify(self, caller: Caller) -> Identified:
        auth = self._state.machine.auth
        known = self._authenticate(caller)
        if known is None:
            raise errors.UserNameEmpty
        name, revision = known
        permissions = auth.permissions(name)
        if permissions is None:
            raise errors.InvalidAuthToken if self._is_simple(caller) else errors.UserNotFound
        if revision < permissions.valid_from:
            raise errors.InvalidAuthToken if self._is_simple(caller) else errors.AuthRevisionOld
        is_outdated = bool(caller.token) and not self._is_simple(caller) and revision < auth.revision
        signed = signed_note(caller.note) + signature(name, revision)
        copy = replace(caller, user=name, auth_revision=revision, signature=signed)
        return Identified(caller, copy, User(name, permissions, is_outdated))

    def _authenticate(self, caller: Caller) -> Known | None:
        """The user of a caller and the revision at which it was authenticated; None if the caller has neither
        token nor certificate. Raises InvalidAuthToken."""
        state = self._state
        if caller.kind in (CallerKind.MEMBER, CallerKind.BASIC):
            return (caller.user, caller.auth_revision) if caller.user else None
        if caller.token:
            token = caller.token.removeprefix(BEARER)
            if self.signed_tokens is None:
                known = self.tokens.find(token, state.turn.now)
            else:
                known = self.signed_tokens.find(token, int(state.turn.unix_time_s))
            if known is None:
                raise errors.InvalidAuthToken
            return known
        if caller.kind is CallerKind.CLIENT and state.settings.client_cert_auth and caller.certificate_name:
            return caller.certificate_name, state.machine.auth.revision
        return None

    def user_of(self, caller: Caller) -> str:
        """The name of a caller's user; "" if authentication is disabled or the caller is not known."""
        if caller.kind is CallerKind.V2:
            return caller.user
        if not self._state.machine.auth.enabled:
            return ""
        try:
            return self.identify(caller).user.name
        except errors.EtcdError:
            return ""

    def _is_simple(self, caller: Caller) -> bool:
        """Whether the caller is identified by a simple token."""
        return bool(caller.token) and self.signed_tokens is None

    def has_unknown_token(self, path: str, caller: Caller) -> bool:
        """Whether a call has a token that this member does not know. It may have been assigned only just
        now."""
        if REQUIREMENTS[path].accepts_wrong_token:
            return False
        try:
            self._authenticate(caller)
        except errors.InvalidAuthToken:
            return True
        return False

    # --- authorization ------------------------------------------------------------------------------------

    def check(self, path: str, request: Any, caller: Caller) -> Caller:
        """Check one request of the method `path` while authentication is enabled.

        Returns the caller with its user. Raises the error with which the request is refused.
        """
        requirement = REQUIREMENTS[path]
        if caller.kind in (CallerKind.SELF, CallerKind.V2):
            return caller
        if requirement.check is None:
            if caller.token and not requirement.accepts_wrong_token:
                self.identify(caller)
            return caller
        try:
            found = self.identify(caller)
        except errors.UserNotFound:
            # For requests on keys, etcd does not reveal whether the user exists.
            raise (errors.PermissionDenied if requirement.is_of_keys else errors.UserNotFound) from None
        if found.user.is_outdated and requirement.is_of_keys:
            raise errors.AuthRevisionOld
        requirement.check(found.user, request, self._state.machine)
        return found.copy

    def refusal(self, path: str, call: Call) -> errors.EtcdError | None:
        """Why a call is refused, or None."""
        try:
            self.check(path, *call[1:])
        except errors.EtcdError as error:
            return error
        return None

    def admit(self, path: str, calls: Sequence[Call]) -> list[Call]:
        """Check calls of the method `path`. Returns the permitted ones, with their users, and refuses the
        others."""
        machine, requirement = self._state.machine, REQUIREMENTS[path]
        check = requirement.check
        known = {} if check is None else self._known_callers()
        admitted = []
        for call in calls:
            call_id, request, caller = call
            try:
                found = known.get(id(caller))
                # `check` does it all; this is for the usual caller, which has called before.
                if found is None or check is None:
                    signed = self.check(path, request, caller)
                else:
                    check(found.user, request, machine)
                    signed = found.copy
            except errors.EtcdError as error:
                self._refuse(path, call, error)
                continue
            admitted.append((call_id, request, signed))
        reads = requirement.reads_of(admitted)
        if reads:
            self._reading.update(CallGroup(path, calls).by_ids(reads))
        return admitted

    def _refuse(self, path: str, call: Call, error: errors.EtcdError) -> None:
        call_id, request, _ = call
        if REQUIREMENTS[path].is_local(request):
            self._answer(path, call, error)
        else:
            self._reads.gathered.append((self._check_again, call_id, (path, call)))

    def _check_again(self, call_id: int, refused: tuple[str, Call]) -> None:
        """Repeat the check, now that all that was committed at the call's arrival is applied."""
        path, call = refused
        error = self.refusal(path, call) if self._state.machine.auth.enabled else None
        if error is not None:
            self._answer(path, call, error)
        else:
            self._state.turn.effects.more_work = True
            self._handle(path, [call])

    def _answer(self, path: str, call: Call, error: errors.EtcdError) -> None:
        """Refuse a call. If the request is invalid, or a write is too large, that error takes precedence, as
        in etcd."""
        call_id, request, _ = call
        requirement = REQUIREMENTS[path]
        if requirement.validate is not None:
            is_large = request.ByteSize() > self._state.settings.max_request_bytes
            if is_large and not requirement.reads_of([call]):
                error = errors.RequestTooLarge()
            try:
                requirement.validate(request)
            except errors.EtcdError as fault:
                error = fault
        if self._state.lost_entries and isinstance(error, errors.InvalidAuthToken):
            # The token may be in an entry that this member lacks, and so would a new one.
            error = errors.Unhealthy(self._state.lost_entries)
        self._state.answer(call_id, error)

    def may_read(self, caller: Caller, span: Interval) -> errors.EtcdError | None:
        """The error if a caller returned by `check` has lost the permission to read these keys, or None. Its
        token may have become invalid: by time, by a new password, or because authentication was disabled."""
        auth = self._state.machine.auth
        if not auth.enabled:
            return None
        try:
            # It has no user if authentication was disabled when it was checked.
            user = auth.permissions(caller.user or self.identify(caller).user.name)
        except errors.EtcdError as error:
            return error
        is_permitted = user is not None and (user.is_root or user.readable.covers(span))
        return None if is_permitted else errors.PermissionDenied()

    def after_change(self, caller: Caller) -> Caller:
        """The caller of a stream after a change of users and roles. It gets its user when authentication is
        enabled. It loses a user that was deleted, so that it cannot become a later one of that name."""
        auth = self._state.machine.auth
        if caller.user:
            return replace(caller, user="") if auth.permissions(caller.user) is None else caller
        try:
            return self.identify(caller).copy if auth.enabled else caller
        except errors.EtcdError:
            return caller

    # --- repeating the check for reads --------------------------------------------------------------------

    def recheck_reads(self, answers: list[Answer]) -> None:
        """At the end of a turn: replace the answers to reads that are no longer permitted."""
        stamp = self._state.machine.auth.stamp
        if stamp != self._settled_stamp:
            self._settled_stamp = stamp
            self._doubtful.update(self._reading)
            self._reading.clear()
        if self._reading:
            forget = self._reading.pop
            for call_id, _ in answers:
                forget(call_id, None)
        if self._doubtful:
            for position, (call_id, _) in enumerate(answers):
                group = self._doubtful.pop(call_id, None)
                error = None if group is None else self.refusal(group.path, group.find(call_id))
                if error is not None:
                    answers[position] = (call_id, error)

    def disabled(self) -> None:
        """Note that authentication was disabled: no read needs another check."""
        self._reading.clear()
        self._doubtful.clear()

    def cancelled(self, ids: Collection[int]) -> None:
        """Forget calls that have ended and need no answer."""
        for call_id in ids:
            self._reading.pop(call_id, None)
            self._doubtful.pop(call_id, None)
