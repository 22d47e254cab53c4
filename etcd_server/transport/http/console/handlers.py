"""The paths below /console: its files, and what it needs besides the JSON gateway."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from etcd_server.api.errors import EtcdError
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.turn.events import Batch
from etcd_server.transport.answers import JSON, NO_SNIFF, TEXT, HttpAnswer, Request, error_text, header_of
from etcd_server.transport.connections import Connection
from etcd_server.transport.exchanges import Beside, Exchange
from etcd_server.transport.http import gateway
from etcd_server.transport.http.access import AccessRules
from etcd_server.transport.http.console import files
from etcd_server.transport.http.console.processes import NOT_STORED
from etcd_server.transport.http.console.questions import Questions
from etcd_server.transport.http.protojson import dump
from etcd_server.transport.http.routes import Route

PREFIX = "/console/"
ONLY_FOR_ROOT = "/etcdserverpb.Auth/UserList"
"""A call that changes nothing and needs the role root. Its result tells who may read the audit log."""


class Console:
    """The handlers of one member."""

    def __init__(
        self,
        access: AccessRules,
        beside: Beside,
        has_certified_user: Callable[[Connection], bool],
        audit_tail: Callable[[], bytes] | None,
        questions: Questions,
    ) -> None:
        """has_certified_user: whether the certificate of a client names its user. audit_tail: returns the
        latest lines of the audit log, in any thread; None if there is no such log."""
        self._access = access
        self._beside = beside
        self._has_certified_user = has_certified_user
        self._audit_tail = audit_tail
        self.questions = questions

    def routes(self, client: str) -> tuple[Route, ...]:
        """The routes of the console. client: the name of the listeners that serve clients over HTTP."""
        return (
            Route((client,), "GET, HEAD", PREFIX.rstrip("/"), self._redirect),
            Route((client,), "POST", f"{PREFIX}session", self._session),
            Route((client,), "POST", f"{PREFIX}audit", self._audit),
            *(
                Route((client,), "POST", f"{PREFIX}ask/{name}", partial(self.questions.take, name))
                for name in self.questions.lanes
            ),
            Route((client,), "GET, HEAD", f"{PREFIX}*", self._file),
        )

    def _redirect(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        exchange.respond(error_text(302, "Found", ("Location", PREFIX)))

    def _session(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        connection = request.connection
        document = {
            "certificate": connection.caller.certificate_name is not None,
            "user": connection.caller.certificate_name if self._has_certified_user(connection) else "",
            "origins": sorted(self._access.member_origins()),
        }
        exchange.respond(HttpAnswer(200, [JSON, NOT_STORED], dump(document)))

    def _file(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        name = request.path.removeprefix(PREFIX) or files.INDEX
        encodings = header_of(request.headers, "accept-encoding")
        exchange.respond_beside(
            self._beside, partial(files.answer, name, encodings, self._access.member_origins())
        )

    def _audit(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        tail = self._audit_tail

        def checked(result: bytes | EtcdError) -> None:
            if isinstance(result, EtcdError):
                exchange.respond(gateway.failure(result))
            elif tail is None:
                exchange.respond(error_text(404, "this member has no --audit-log"))
            else:
                headers = [TEXT, NO_SNIFF, NOT_STORED]
                exchange.respond_beside(self._beside, lambda: HttpAnswer(200, headers, tail()))

        exchange.ask(batch, ONLY_FOR_ROOT, rpc_pb2.AuthUserListRequest(), checked, request.caller())
