"""The wire's events and replies for other members: those of `links.py`, and the files of `snapshots.py`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from etcd_server.api.errors import Internal
from etcd_server.services.turn.events import Batch, Effects
from etcd_server.transport import _wire
from etcd_server.transport._wire import WireError
from etcd_server.transport.peer.links import Links
from etcd_server.transport.peer.snapshots import SnapshotFiles
from etcd_server.transport.port import PEER, Port

EVENTS = {
    **dict.fromkeys((_wire.LINK_ASKED, _wire.LINK_UP, _wire.LINK_DOWN), "link"),
    _wire.FRAME_IN: "frame",
    **dict.fromkeys((_wire.FILE_SENT, _wire.FILE_ASKED, _wire.FILE_RECEIVED, _wire.FILE_FAILED), "snapshot"),
}
"""With their names in the log and the metrics."""


class PeerPort:
    """links, files: both are set once, before the first event."""

    def __init__(self, port: Port) -> None:
        self._port = port
        self.links: Links | None = None
        self.files: SnapshotFiles | None = None

    def connect_from(self, urls: list[str]) -> None:
        self._port.wire.connect_from(urls)

    def open_link(self, link: int, urls: list[str], headers: list[tuple[str, str]]) -> None:
        try:
            self._port.wire.open_link(link, urls, headers)
        except WireError as error:
            # This version does not support the URL that the members have agreed on: report the link as down.
            self._port.wire.close_link(link)
            if self.links is not None:
                self.links.down(link, str(error))

    def close_link(self, link: int) -> None:
        self._port.wire.close_link(link)

    def accept_link(self, link_id: int) -> None:
        self._port.replies.append((_wire.LINK_ACCEPT, link_id))

    def refuse_link(self, link_id: int, status: int, text: str) -> None:
        self._port.replies.append((_wire.LINK_REFUSE, link_id, status, text))

    def send_file(self, number: int, urls: list[str], path: str, headers: list[tuple[str, str]]) -> None:
        try:
            self._port.wire.send_file(number, urls, path, headers)
        except WireError as error:
            if self.files is not None:
                self.files.sent(number, str(error))

    def accept_file(self, file_id: int, path: str) -> None:
        self._port.replies.append((_wire.FILE_ACCEPT, file_id, path))

    def refuse_file(self, file_id: int, status: int, text: str) -> None:
        self._port.replies.append((_wire.FILE_REFUSE, file_id, status, text))

    def finish_file(self, file_id: int, status: int, text: str) -> None:
        self._port.replies.append((_wire.FILE_DONE, file_id, status, text))

    def link_statistics(self) -> Mapping[int, tuple[bool, int, int, int, int, float | None]]:
        return self._port.wire.link_statistics()

    def send(self, effects: Effects) -> None:
        """Send the turn's messages for other members."""
        if self.links is not None and (effects.send or effects.forward):
            self._port.send(
                [(_wire.FRAME_OUT, link, frame, True) for link, frame in self.links.frames(effects)]
            )

    def take(self, event: tuple[Any, ...], batch: Batch) -> None:
        """Handle an event of EVENTS."""
        kind = event[0]
        if kind == _wire.FRAME_IN:
            if self.links is not None:
                self.links.frame(event[1], event[2], batch)
        elif EVENTS[kind] == "link":
            self._take_link_event(kind, event, batch)
        else:
            self._take_file_event(kind, event)

    def take_news(self, batch: Batch) -> None:
        if self.links is not None:
            self.links.take_news(batch)
        if self.files is not None:
            self.files.take_news(batch)

    def ended(self, number: int) -> bool:
        """The wire has closed something; returns whether it was a link."""
        return self.links is not None and self.links.ended(number)

    def fail(self, kind: int, number: int) -> None:
        """Handling an event has raised an exception: end its link or file."""
        if kind in (_wire.LINK_ASKED, _wire.FRAME_IN):
            self.ended(number)
            self.refuse_link(number, 500, Internal.text)
        elif kind == _wire.FILE_ASKED:
            self.refuse_file(number, 500, Internal.text)

    def _take_link_event(self, kind: int, event: tuple[Any, ...], batch: Batch) -> None:
        links = self.links
        if links is None:
            return
        if kind == _wire.LINK_UP:
            links.up(event[1], event[2])
        elif kind == _wire.LINK_DOWN:
            links.down(*event[1:])
        elif event[3].listener == PEER:
            links.asked(event[1], event[2], batch)
        else:
            self.refuse_link(event[1], 404, "this port is not for members")

    def _take_file_event(self, kind: int, event: tuple[Any, ...]) -> None:
        files = self.files
        if files is None:
            return
        if kind == _wire.FILE_SENT:
            files.sent(*event[1:])
        elif kind == _wire.FILE_RECEIVED:
            files.received(event[1], event[3], event[4])
        elif kind == _wire.FILE_FAILED:
            files.failed(event[1], event[2])
        elif event[3].listener == PEER:
            files.asked(event[1], event[2])
        else:
            self.refuse_file(event[1], 404, "this port is not for members")
