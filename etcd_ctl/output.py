"""The response to a request, and the output of commands that etcdctl does not have: JSON and tables."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from etcd_client.admin.gateway import call
from etcd_common.display.progress import waiting
from etcd_ctl.formats import show, write

if TYPE_CHECKING:
    from etcd_ctl.settings import Settings


def show_answer(
    settings: Settings, method: str, request: Mapping[str, Any] | None = None, **given: Any
) -> None:
    """Send a request and print the response. given: what the output has besides the response."""
    with settings.client() as client, waiting("waiting for the server"):
        found = call(client, method, request)
    show(settings, method, found, **given)


def write_json(document: Any) -> None:
    """Print a document as one line of JSON."""
    from etcd_ctl.formats.json import dumped

    write(f"{dumped(document)}\n")


def write_table(titles: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Columns under titles, with text at the left of its column."""
    from etcd_common.display.tables import drawn

    write(drawn(titles, [*rows], align="<"))
