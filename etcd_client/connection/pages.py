"""Requests to the HTTP pages of members that are not the JSON gateway: the v2 API and `/health`.

A GET, and any request that was certainly not received, is sent to the next endpoint if one does not answer.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from typing import Any

from etcd_client.connection.runtime import finish
from etcd_client.connection.session import Session, no_answer
from etcd_client.connection.transport import Response, TransportError
from etcd_client.errors import OutcomeUnknown, Unavailable, Unreachable
from etcd_client.types import Json

_ELECTING = (500, 503)
"""Statuses of a member that has no leader; another one may have it."""


@dataclass(frozen=True, slots=True)
class Page:
    """An answer. index: that of the v2 keys when it was given; 0 if the page has none.

    diagnosis: as that of an error, if the status is one of a member without a leader.
    """

    endpoint: str
    status: int
    content: bytes
    index: int = 0
    cluster_id: int = 0
    diagnosis: str = ""

    def document(self) -> Any:
        """The JSON of the answer; None if it has none."""
        try:
            return json.loads(self.content)
        except ValueError:
            return None


class Pages:
    """The pages of one cluster. Made by `Client.pages`."""

    def __init__(self, session: Session) -> None:
        self.session = session

    def fetch(self, method: str, target: str, body: Json | None = None, endpoint: str | None = None) -> Page:
        """One request, to any endpoint or to this one; its answer has any status.

        Raises Unreachable, Unavailable, and OutcomeUnknown for a change that may have been made or not.
        """
        return self.explained(self.read(*self.open(method, target, body, endpoint=endpoint), method))

    def explained(self, page: Page) -> Page:
        """The page with its diagnosis."""
        if page.status not in _ELECTING:
            return page
        return replace(page, diagnosis=self.session.diagnosis(page.endpoint))

    def open(
        self,
        method: str,
        target: str,
        body: Json | None = None,
        *,
        endpoint: str | None = None,
        idle_timeout_s: float | None = None,
    ) -> tuple[str, Response]:
        """The endpoint, and its answer before its body has been read. Raises as `fetch`."""
        try:
            return self._open(method, target, body, endpoint, idle_timeout_s)
        except (Unreachable, Unavailable, OutcomeUnknown) as error:
            finish(self.session.explain(error, only_there=bool(endpoint)))
            raise

    def _open(
        self, method: str, target: str, body: Json | None, endpoint: str | None, idle_timeout_s: float | None
    ) -> tuple[str, Response]:
        failed = 0
        while True:
            asked = endpoint or self.session.preferred()
            most = 1 if endpoint else len(self.session.endpoints)
            try:
                response = self.session.open_page(
                    asked, method, target, body or {}, idle_timeout_s=idle_timeout_s
                )
            except (Unreachable, Unavailable, OutcomeUnknown) as error:
                failed += 1
                if not endpoint:
                    self.session.rotate(asked)
                if failed >= most or isinstance(error, OutcomeUnknown):
                    raise
                continue
            if method != "GET" or response.status not in _ELECTING or failed + 1 >= most:
                return asked, response
            response.close()
            failed += 1
            self.session.rotate(asked)

    @staticmethod
    def read(endpoint: str, response: Response, method: str = "GET") -> Page:
        """The whole answer. Raises Unavailable, or OutcomeUnknown for a change."""
        try:
            content = response.read()
        except TransportError as error:
            raise no_answer(error, endpoint, repeatable=method == "GET") from error
        finally:
            response.close()
        return Page(
            endpoint,
            response.status,
            content,
            int(response.header("X-Etcd-Index") or 0),
            int(response.header("X-Etcd-Cluster-Id") or "0", 16),
        )
