"""Transfers of snapshots between members, as files: their headers, who may send one, and how each one ends.

The headers name sender, receiver, cluster and term, and the hash of the file; everything else is read from
the file itself. The wire streams from disk to disk; a thread copies and checks the files (`SnapshotWorker`).
This module keeps the books between the wire, that thread and the engine.

    sender     request ─► copy ─► send_file ─────────────► sent ─► Batch.snapshots_sent
    receiver                      asked ─► received ─► look into it ─► Batch.snapshots_received ─► done

A member with a data key sends its copies encrypted, with the key in the headers, and accepts no others. A
member without one learns this from the rejection, and sends the next copy encrypted.

Invariant: the member that has made or received a copy removes it once it is sent, rejected or installed.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from etcd_server.raft.messages import Snapshot
from etcd_server.services.member.engine import Engine
from etcd_server.services.turn.events import Batch, ReceivedSnapshot, SnapshotRequest
from etcd_server.storage.encryption import KEY_BYTES, DataKey, how_to_install, is_available
from etcd_server.storage.snapshot import Contents, SnapshotFile
from etcd_server.transport.guard import SparingLog
from etcd_server.transport.metrics.histograms import (
    DISK_BUCKETS_S,
    SAVE_BUCKETS_S,
    SNAPSHOT_BUCKETS_S,
    Histogram,
    HistogramValue,
)
from etcd_server.transport.metrics.tables.peers import SnapshotMetrics
from etcd_server.transport.peer.links import Handshake, Headers, Rejection

log = logging.getLogger("etcd_server")

TERM, INDEX, SHA256 = "x-etcd-py-term", "x-etcd-py-snapshot-index", "x-etcd-py-snapshot-sha256"
KEY = "x-etcd-py-snapshot-key"
LENGTH = "content-length"
_HASH_DIGITS = 64
_MAX_DIGITS = 18
"""The maximum number of digits of terms, indexes and sizes, which are less than 2**63."""
REFUSED, NOT_ENCRYPTED, UNUSABLE, NO_ROOM = 409, 415, 422, 507
ENCRYPTED_ONLY = "this member has a data key and accepts only encrypted snapshots"


class Port(Protocol):
    """The part of the wire that concerns files (implemented in `port.py`)."""

    def send_file(self, number: int, urls: list[str], path: str, headers: list[tuple[str, str]]) -> None: ...

    def accept_file(self, file_id: int, path: str) -> None: ...

    def refuse_file(self, file_id: int, status: int, text: str) -> None: ...

    def finish_file(self, file_id: int, status: int, text: str) -> None: ...


class SnapshotWorker(Protocol):
    """The thread that copies and checks files (`runtime/snapshots/worker.py`). Posts Copied and Inspected."""

    def copy(self, request: SnapshotRequest, encrypted: bool) -> None: ...

    def inspect(self, file_id: int, path: str, key: DataKey | None) -> None: ...

    def remove(self, path: str) -> None: ...

    def path_for(self, file_id: int, size_bytes: int, is_encrypted: bool) -> str | None:
        """The path to receive a file of this size at; None when there is no space for it."""
        ...


@dataclass(frozen=True, slots=True)
class Copied:
    """The result of a request for a copy: the file, or one line with the reason why there is none."""

    request: SnapshotRequest
    file: SnapshotFile | None
    error: str = ""


@dataclass(frozen=True, slots=True)
class Inspected:
    """The result of checking a received file: the state that it holds, or one line with the problem."""

    file_id: int
    contents: Contents | None
    error: str = ""


@dataclass(frozen=True, slots=True)
class Offer:
    """The sender's description of a file. index: the applied index of the copy, used
    only to reject it early. key: None if the file is not encrypted."""

    term: int
    index: int
    sha256: str
    size_bytes: int
    key: DataKey | None = None

    def to_headers(self) -> list[tuple[str, str]]:
        """The headers without the size, which the wire adds."""
        headers = [(TERM, str(self.term)), (INDEX, str(self.index)), (SHA256, self.sha256)]
        return headers if self.key is None else [*headers, (KEY, self.key.to_hex())]

    @classmethod
    def from_headers(cls, headers: Headers) -> Offer:
        """Read an offer from its headers. Raises ValueError with a text that names the header."""
        found = dict(headers)

        def number(name: str) -> int:
            text = found.get(name, "")
            if not (text.isascii() and text.isdigit() and len(text) <= _MAX_DIGITS):
                raise ValueError(
                    f'{name}: expected a number of at most {_MAX_DIGITS} digits, found "{text[:40]}"'
                )
            return int(text)

        sha256 = found.get(SHA256, "")
        if len(sha256) != _HASH_DIGITS or sha256.strip("0123456789abcdef"):
            raise ValueError(f'{SHA256}: expected {_HASH_DIGITS} hexadecimal digits, found "{sha256[:80]}"')
        digits = found.get(KEY, "")
        if digits and (len(digits) != 2 * KEY_BYTES or digits.strip("0123456789abcdef")):
            raise ValueError(f"{KEY}: expected {2 * KEY_BYTES} hexadecimal digits")
        key = DataKey(bytes.fromhex(digits)) if digits else None
        return cls(number(TERM), number(INDEX), sha256, number(LENGTH), key)


@dataclass(slots=True)
class Incoming:
    """A file that this member receives."""

    sender: int
    offer: Offer
    path: str
    begun_s: float


@dataclass(slots=True)
class Outgoing:
    """A copy that this member sends."""

    to: int
    path: str
    begun_s: float


@dataclass(slots=True)
class Tally:
    """The transfers in one direction, by the other member's ID in hexadecimal digits."""

    succeeded: dict[tuple[str, ...], float] = field(default_factory=dict)
    failed: dict[tuple[str, ...], float] = field(default_factory=dict)
    under_way: dict[tuple[str, ...], float] = field(default_factory=dict)
    duration: dict[tuple[str, ...], Histogram] = field(default_factory=dict)

    def durations(self) -> dict[tuple[str, ...], HistogramValue]:
        return {label: histogram.value() for label, histogram in self.duration.items()}

    def begin(self, member_id: int) -> None:
        label = (f"{member_id:x}",)
        self.under_way[label] = self.under_way.get(label, 0) + 1

    def end(self, member_id: int, took_s: float, *, succeeded: bool) -> None:
        label = (f"{member_id:x}",)
        self.under_way[label] -= 1
        counts = self.succeeded if succeeded else self.failed
        counts[label] = counts.get(label, 0) + 1
        if succeeded:
            self.duration.setdefault(label, Histogram(SNAPSHOT_BUCKETS_S)).observe(took_s)


class SnapshotFiles:
    """All snapshots that one member sends or receives."""

    def __init__(
        self,
        port: Port,
        worker: SnapshotWorker,
        engine: Engine,
        own: Handshake,
        check: Callable[[Handshake], Rejection | None],
        *,
        encrypted_only: bool = False,
    ) -> None:
        """check: returns why the sender of a handshake must be rejected, or None. encrypted_only: this member
        has a data key."""
        self._encrypted_only = encrypted_only
        self._requires_encryption: set[int] = set()
        """The members that have rejected a copy because it was not encrypted."""
        self._port = port
        self._worker = worker
        self._engine = engine
        self._own = own
        self._check = check
        self._next_number = 1
        self._outgoing: dict[int, Outgoing] = {}
        self._incoming: dict[int, Incoming] = {}
        self._ended: list[tuple[int, bool]] = []
        self._receiving_log = SparingLog()
        self.sent_tally = Tally()
        self.received_tally = Tally()
        self.save_duration = Histogram(SAVE_BUCKETS_S)

    @property
    def receiving(self) -> int:
        """The number of snapshots that are being received or wait for their installation."""
        return len(self._incoming)

    def metrics(self) -> SnapshotMetrics:
        """The numbers for the metrics endpoint."""
        sent, received = self.sent_tally, self.received_tally
        return SnapshotMetrics(
            snapshot_apply_in_progress=self.receiving > 0,
            snapshots_sent=dict(sent.succeeded),
            snapshots_not_sent=dict(sent.failed),
            snapshots_being_sent=dict(sent.under_way),
            snapshot_send_duration=sent.durations(),
            snapshots_received=dict(received.succeeded),
            snapshots_not_received=dict(received.failed),
            snapshots_being_received=dict(received.under_way),
            snapshot_receive_duration=received.durations(),
            snapshot_save_duration=self.save_duration.value().with_bounds(SNAPSHOT_BUCKETS_S),
            snapshot_sync_duration=self.save_duration.value().with_bounds(DISK_BUCKETS_S),
        )

    # --- sending ------------------------------------------------------------------------------------------

    def request(self, request: SnapshotRequest) -> None:
        """Have a copy made and sent."""
        log.info("sending a snapshot to a member that is far behind", extra={"to": f"{request.to:x}"})
        self.sent_tally.begin(request.to)
        self._worker.copy(request, request.to in self._requires_encryption)

    def copied(self, news: Copied) -> None:
        """Send the copy that the worker has made, or report its failure."""
        request, file = news.request, news.file
        member = self._engine.machine.members.get(request.to)
        begun = Outgoing(request.to, "" if file is None else file.path, time.monotonic())
        if file is None or member is None or not member.peerURLs:
            self._end_sending(begun, news.error or "it is a member no more")
            return
        number = self._next_number
        self._next_number += 1
        own = self._own
        handshake = Handshake(own.cluster_id, own.member_id, request.to, own.version)
        offer = Offer(request.term, file.contents.applied_index, file.sha256, file.size_bytes, file.key)
        self._outgoing[number] = begun
        self._port.send_file(
            number, list(member.peerURLs), file.path, [*handshake.to_headers(), *offer.to_headers()]
        )

    def sent(self, number: int, error: str, status: int | None = None) -> None:
        """End a transfer. error: empty if the receiver has installed the file. status: of its rejection."""
        outgoing = self._outgoing.pop(number, None)
        if outgoing is not None:
            if status == NOT_ENCRYPTED:
                self._requires_encryption.add(outgoing.to)
            self._end_sending(outgoing, error)

    def _end_sending(self, outgoing: Outgoing, error: str) -> None:
        took_s = time.monotonic() - outgoing.begun_s
        self.sent_tally.end(outgoing.to, took_s, succeeded=not error)
        if outgoing.path:
            self._worker.remove(outgoing.path)
        self._ended.append((outgoing.to, not error))
        to = f"{outgoing.to:x}"
        if error:
            log.warning("could not send a snapshot", extra={"to": to, "error": error})
        else:
            log.info("sent a snapshot", extra={"to": to, "took-s": round(took_s, 3)})

    def take_news(self, batch: Batch) -> None:
        """Add the transfers that have ended since the last batch."""
        if self._ended:
            batch.snapshots_sent += tuple(self._ended)
            self._ended = []

    # --- receiving ----------------------------------------------------------------------------------------

    def asked(self, file_id: int, headers: Headers) -> None:
        """Another member offers a file: accept or reject it."""
        try:
            handshake, offer = Handshake.from_headers(headers), Offer.from_headers(headers)
        except ValueError as error:
            self._port.refuse_file(file_id, 400, str(error))
            return
        rejection = self._check(handshake)
        if rejection is None:
            reason = self._engine.snapshots.refusal(handshake.member_id, offer.term, offer.index)
            rejection = self._cannot_take(offer) if reason is None else Rejection(REFUSED, reason)
        path = None
        if rejection is None:
            path = self._worker.path_for(file_id, offer.size_bytes, offer.key is not None)
        if path is None:
            rejection = rejection or Rejection(NO_ROOM, f"no room for a snapshot of {offer.size_bytes} bytes")
            self._port.refuse_file(file_id, *rejection)
            return
        fields = {"from": f"{handshake.member_id:x}", "bytes": offer.size_bytes}
        self._receiving_log.write(logging.INFO, "receiving a snapshot", fields)
        self._incoming[file_id] = Incoming(handshake.member_id, offer, path, time.monotonic())
        self.received_tally.begin(handshake.member_id)
        self._port.accept_file(file_id, path)

    def _cannot_take(self, offer: Offer) -> Rejection | None:
        if offer.key is None:
            return Rejection(NOT_ENCRYPTED, ENCRYPTED_ONLY) if self._encrypted_only else None
        if is_available():
            return None
        text = f"this member cannot read encrypted snapshots; restart it after running: {how_to_install()}"
        return Rejection(UNUSABLE, text)

    def received(self, file_id: int, size_bytes: int, sha256: str) -> None:
        """Have a file checked that has arrived completely and is synced."""
        incoming = self._incoming.get(file_id)
        if incoming is None:
            return
        offer = incoming.offer
        self.save_duration.observe(time.monotonic() - incoming.begun_s)
        if (size_bytes, sha256) != (offer.size_bytes, offer.sha256):
            text = f"{size_bytes} bytes arrived with SHA-256 {sha256}, {offer.sha256} was expected"
            self._reject(file_id, UNUSABLE, text)
        else:
            self._worker.inspect(file_id, incoming.path, offer.key)

    def failed(self, file_id: int, text: str) -> None:
        """Note that the transfer of an accepted file has failed; the wire has removed the partial file."""
        incoming = self._incoming.pop(file_id, None)
        if incoming is not None:
            self._end_receiving(incoming, text)

    def inspected(self, news: Inspected, batch: Batch) -> None:
        """Pass a file that the worker has checked on to raft, or reject it."""
        incoming = self._incoming.get(news.file_id)
        if incoming is None:
            return
        contents = news.contents
        if contents is None:
            self._reject(news.file_id, UNUSABLE, news.error)
            return
        stands_for = Snapshot(contents.applied_index, contents.applied_term, contents.configuration)
        batch.snapshots_received += (
            ReceivedSnapshot(news.file_id, incoming.path, incoming.sender, incoming.offer.term, stands_for),
        )

    def refused(self, snapshot: ReceivedSnapshot) -> None:
        """Reject a snapshot that raft does not need."""
        self._reject(snapshot.number, REFUSED, "the member does not need this snapshot any more")

    def installed(self, snapshot: ReceivedSnapshot) -> None:
        """Tell the sender that this snapshot has replaced the state."""
        incoming = self._incoming.pop(snapshot.number)
        self._port.finish_file(snapshot.number, 200, "")
        self._end_receiving(incoming, "")

    def _reject(self, file_id: int, status: int, text: str) -> None:
        incoming = self._incoming.pop(file_id)
        self._worker.remove(incoming.path)
        self._port.finish_file(file_id, status, text)
        self._end_receiving(incoming, text)

    def _end_receiving(self, incoming: Incoming, error: str) -> None:
        took_s = time.monotonic() - incoming.begun_s
        self.received_tally.end(incoming.sender, took_s, succeeded=not error)
        sender = f"{incoming.sender:x}"
        if error:
            fields = {"from": sender, "error": error}
            self._receiving_log.write(logging.WARNING, "could not use a snapshot", fields)
        else:
            log.info("took a snapshot in", extra={"from": sender, "took-s": round(took_s, 3)})
