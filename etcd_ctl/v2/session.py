"""The client of a command in the v2 mode of `etcd-pyctl`, its output, and etcdctl's exit statuses there."""

from __future__ import annotations

import json
import sys
from typing import Any, NoReturn

from etcd_client.client import Client
from etcd_client.connection.pages import Page
from etcd_client.errors import EtcdError
from etcd_client.v2.keys import Event, Node, Refused
from etcd_common.display.streams import echo, write, write_lines
from etcd_ctl.commandline import FAILED, Failure

UNREACHABLE, REFUSED, UNHEALTHY = 2, 4, 5


class Session:
    """The client, and the form of the output. Errors of the server end the program."""

    def __init__(self, client: Client, output: str) -> None:
        self.client = client
        self.output = output

    def ask(self, method: str, key: str, **fields: Any) -> Event:
        """One request about a key. Raises Failure."""
        try:
            return self.client.keys_v2().request(method, key, **fields)
        except Refused as error:
            raise Failure(f" {error}", REFUSED) from None
        except EtcdError as error:
            raise unreachable(error) from None

    def fetch(self, method: str, target: str, body: dict[str, Any] | None = None) -> Page:
        """One request for another page. Raises Failure."""
        try:
            return self.client.pages().fetch(method, target, body)
        except EtcdError as error:
            raise unreachable(error) from None

    def show(self, event: Event) -> None:
        """Print the node of an answer."""
        if self.output == "json":
            fields = {
                "action": event.action,
                "node": _fields(event.node),
                "prevNode": _fields(event.previous),
            }
            write(json.dumps(fields, ensure_ascii=False, separators=(",", ":")) + "\n")
        elif self.output == "extended":
            _show_extended(event)
        elif event.action == "delete":
            write_lines(f"PrevNode.Value: {event.previous.value if event.previous else ''}")
        else:
            write_lines(event.node.value)


def unreachable(error: EtcdError) -> Failure:
    """The failure of a command that got no answer."""
    return Failure(f" client: etcd cluster is unavailable or misconfigured; {error}", UNREACHABLE)


def expected(page: Page, *statuses: int) -> Page:
    """The answer, if it has one of these statuses; otherwise the program ends with its reason."""
    if page.status not in statuses:
        end_with(reason_of(page))
    return page


def reason_of(page: Page) -> str:
    """Why a request was refused."""
    said = page.document()
    reason = (isinstance(said, dict) and said.get("message")) or f"unexpected status code {page.status}"
    return f"{reason}; {page.diagnosis}" if page.diagnosis else reason


def end_with(text: str) -> NoReturn:
    """End as etcdctl does here: the text alone, and status 1."""
    echo(text, err=True)
    sys.exit(FAILED)


def _fields(node: Node | None) -> dict[str, object] | None:
    """A node as etcdctl prints it."""
    if node is None:
        return None
    fields: dict[str, object] = {"key": node.key}
    if node.is_directory:
        fields["dir"] = True
    fields |= {"value": node.value, "nodes": [_fields(each) for each in node.nodes] or None}
    fields |= {"createdIndex": node.created_index, "modifiedIndex": node.modified_index}
    if node.expiration:
        fields["expiration"] = node.expiration
    if node.ttl_s:
        fields["ttl"] = node.ttl_s
    return fields


def _show_extended(event: Event) -> None:
    node = event.node
    write_lines(
        f"Key: {node.key}", f"Created-Index: {node.created_index}", f"Modified-Index: {node.modified_index}"
    )
    if event.previous is not None:
        write_lines(f"PrevNode.Value: {event.previous.value}")
    write_lines(f"TTL: {node.ttl_s}", f"Index: {event.index}")
    if event.action != "delete":
        write_lines("", node.value)
