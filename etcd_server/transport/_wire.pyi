"""The Rust wire: sockets, HTTP/1.1 and HTTP/2 on one port, gRPC framing, links to peers. Independent of etcd.

:meth:`Wire.poll` returns events, as tuples whose first item is one of the event types below.
:meth:`Wire.send` takes replies, as tuples whose first item is one of the operations below. Every `id` is a
64-bit number that identifies one call, stream or HTTP request, and is never reused within a process.
Replies to an `id` that has ended (cancelled, deadline passed, connection lost) are ignored.

A link carries frames (opaque bytes) to one peer, in one direction; the peer has its own link for the other
direction. A link begins as a request for "/etcd-py/link/1" to any listener of the peer, whose Python side
accepts or refuses it. Frames arrive in order and at most once; frames written when a connection is lost may
be lost with it. A file is sent from disk to disk by a POST to "/etcd-py/snapshot/1", without passing through
Python. Outgoing links and files are identified by numbers that the caller chooses, incoming ones by an `id`.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

# A connection, as one object that all events of the connection share: what the argument `connection` of
# :class:`Wire` returns for these four, or without it a tuple of them:
# (listener: str, peer: str "ip:port" or "" for a Unix socket,
#  common_name: str | None of the client's certificate, which was checked, is_tls: bool)

# The metadata of a call: name to value, for those of `metadata_keys` that the call has; None if it has none.
Metadata = dict[str, str]

# --- event types ------------------------------------------------------------------------------------------
# (CALL, id, path, message, connection, metadata | None)   a complete unary or server-streaming gRPC request
CALL: Final[int]
# (OPEN, id, path, connection, metadata | None)    start of a client-streaming or bidirectional gRPC call
OPEN: Final[int]
# (MESSAGE, id, message)          one message of such a call
MESSAGE: Final[int]
# (HALF_CLOSE, id)                the client has sent its last message
HALF_CLOSE: Final[int]
# (CANCEL, id)    the call, stream or request ended before it was answered: reset, connection lost or deadline
#                 passed (the wire has then answered DEADLINE_EXCEEDED "context deadline exceeded")
CANCEL: Final[int]
# (HTTP, id, method, target, headers, body, connection)    a complete plain HTTP request, HTTP/1.1 or HTTP/2
#                 target: path with query as sent; headers: list[tuple[str, str]], names in lower case,
#                 without content-length. Requests of a connection may share the list: do not change it
HTTP: Final[int]
#                 method "WEBSOCKET": a request to open a WebSocket, on HTTP/1.1. Accept it with BEGIN and the
#                 status 101, or answer it as any other request. Each message of the client is then a MESSAGE,
#                 each CHUNK a text message to it. FINISH closes the WebSocket; CANCEL: the client closed it
# (PAUSED, id)    more than `stream_buffer_bytes` are unsent on this stream: stop sending
PAUSED: Final[int]
# (RESUMED, id)   less than half of `stream_buffer_bytes` are unsent: continue sending
RESUMED: Final[int]
# (POSTED, object)                an object that another thread passed to :meth:`Wire.post`
POSTED: Final[int]
# (LINK_UP, link, url)            the link is connected, to this one of its URLs
LINK_UP: Final[int]
# (LINK_DOWN, link, reason, status)    the connection was lost (closed, failed, silent for `link_timeout_s`,
#                 ended by the peer, replaced) or could not be established. Emitted once for each URL and
#                 reason until the link is up again; attempts continue. reason: one line; status: that with
#                 which the peer has refused or ended the link, else None
LINK_DOWN: Final[int]
# (LINK_ASKED, id, headers, connection)    a peer requests a link; headers: list[tuple[str, str]], names in
#                 lower case. Reply with LINK_ACCEPT or LINK_REFUSE within `header_timeout_s`. CANCEL reports
#                 its end, whether it was accepted or not
LINK_ASKED: Final[int]
# (FRAME_IN, id, frame)           one frame of an accepted link
FRAME_IN: Final[int]
DEFERRABLE_FRAME: Final[int]
"""The first byte of frames that `Wire.poll` can defer."""
# (FILE_SENT, id, error, status)  a transfer begun with `send_file` has ended; error: "" if the peer replied
#                 FILE_DONE with a status below 300, else one line; status: as in LINK_DOWN
FILE_SENT: Final[int]
# (FILE_ASKED, id, headers, connection)    a peer wants to send a file of "content-length" bytes; headers as
#                 in LINK_ASKED. Reply with FILE_ACCEPT or FILE_REFUSE within `header_timeout_s`, else CANCEL
FILE_ASKED: Final[int]
# (FILE_RECEIVED, id, path, size_bytes, sha256)    the file is complete and synced, with its folder; sha256:
#                 hexadecimal. Reply with FILE_DONE; no more events follow for this id
FILE_RECEIVED: Final[int]
# (FILE_FAILED, id, text)         an accepted file was not received completely; the partial file was removed
FILE_FAILED: Final[int]
# (HANDSHAKE_REFUSED, listener, peer, reason)    a client was refused before its first request; peer: as in
#                 Connection; reason: one line, in which "it" is the client. At most 64 such events wait; the
#                 counter `handshakes_refused_total` has all of them
HANDSHAKE_REFUSED: Final[int]
# (RESET, listener, peer, stream, reason)    the wire has reset this stream of HTTP/2 with an error; stream 0:
#                 it has ended the connection with one. At most 64 such events wait; the counter
#                 `streams_reset_total` has all streams
RESET: Final[int]

# --- operations of send -----------------------------------------------------------------------------------
# (REPLY, id, message)               one message and status OK: the complete answer of a unary call
#                 message: bytes, or a tuple of its parts. Large parts are not copied
REPLY: Final[int]
# (FAIL, id, code, text)             ends a call or stream with a gRPC status (0 = OK) and its text
FAIL: Final[int]
# (DELIVER, id, message)             one message on a stream, as in REPLY (ignored after FAIL or REPLY)
DELIVER: Final[int]
# (RESPOND, id, status, headers, body)   a complete HTTP response; headers: list[tuple[str, str]]
RESPOND: Final[int]
# (BEGIN, id, status, headers)       the headers of a streamed HTTP response (chunked on HTTP/1.1)
BEGIN: Final[int]
# (CHUNK, id, body)                  a part of its body
CHUNK: Final[int]
# (FINISH, id)                       the end of its body
FINISH: Final[int]
# (FRAME_OUT, link, frame, droppable)    queues one frame of at most `max_frame_bytes`. Above `queue_bytes`
#                 the oldest droppable frames are dropped, above twice that the oldest frames; a link that
#                 has been disconnected for `link_timeout_s` keeps no droppable frames
FRAME_OUT: Final[int]
# (LINK_ACCEPT, id)
LINK_ACCEPT: Final[int]
# (LINK_REFUSE, id, status, text)        status: 300 to 599. Also ends an accepted link; no CANCEL follows
LINK_REFUSE: Final[int]
# (FILE_ACCEPT, id, path)                write the file to this path, mode 600, replacing an existing file
FILE_ACCEPT: Final[int]
# (FILE_REFUSE, id, status, text)        as LINK_REFUSE; the partial file of an accepted transfer is removed
FILE_REFUSE: Final[int]
# (FILE_DONE, id, status, text)          the response to the sender; status: 200 to 599
FILE_DONE: Final[int]

# --- request types of gRPC methods ------------------------------------------------------------------------
ONE: Final[int]  # one request message, delivered with CALL
MANY: Final[int]  # a stream of request messages: OPEN, MESSAGE..., HALF_CLOSE

class WireError(Exception):
    """A listener or link could not be opened, or an argument is invalid; the text is one line for the
    user."""

class Wire:
    def __init__(
        self,
        methods: dict[str, int],
        *,
        metadata_keys: tuple[str, ...] = (),
        connection: Callable[[str, str, str | None], object] | None = None,
        max_message_bytes: int = 2_097_152,
        size_advice: str = "",
        max_header_bytes: int = 16_384,
        max_concurrent_streams: int = 4096,
        max_inbox_bytes: int = 268_435_456,
        stream_buffer_bytes: int = 4_194_304,
        keepalive_min_time_s: float = 5.0,
        keepalive_interval_s: float = 7200.0,
        keepalive_timeout_s: float = 20.0,
        header_timeout_s: float = 10.0,
        idle_http_timeout_s: float = 300.0,
        max_frame_bytes: int = 67_108_864,
        link_ping_s: float = 1.0,
        link_timeout_s: float = 5.0,
    ) -> None:
        """`methods` maps each known gRPC path ("/package.Service/Method") to ONE or MANY. The wire itself
        answers calls of other paths: UNIMPLEMENTED, with grpc-go's text "unknown service S" or "unknown
        method M for service S". The body of a plain HTTP request may be twice `max_message_bytes` long,
        because JSON encodes bytes as base64; longer ones are answered with 413 and a JSON object, whose
        `message` names the limit and ends with `size_advice`.

        A request, a message or a frame must arrive completely within `header_timeout_s`, plus one second for
        each 16 KiB received. Incomplete requests and unsent answers are limited for each connection and for
        all together, in proportion to `max_inbox_bytes` and `stream_buffer_bytes`
        (`wire/src/hub/settings.rs`); above the total limit, the connections that hold the most are closed.
        `link_ping_s` and `link_timeout_s` should be the same on all members: a member that receives nothing
        for `link_timeout_s` closes the link."""
    def configure_tls(
        self,
        name: str,
        *,
        certificate: bytes,
        key: bytes,
        ca: bytes | None = None,
        crl: bytes | None = None,
        allowed_common_names: list[str] = ...,
        allowed_hostnames: list[str] = ...,
        check_address: bool = False,
        min_version: str = "",
        max_version: str = "",
        cipher_suites: list[str] = ...,
    ) -> None:
        """Add or replace the TLS configuration `name` of listeners. New connections use it, open ones go on.

        certificate: with its chain, in PEM; key: in PEM, not encrypted. ca: CAs in PEM; with them,
        each client needs a certificate that one of them has issued. crl: revocation lists, in DER or PEM.
        allowed_common_names, allowed_hostnames: if either is given, the client's certificate must have one of
        these names. check_address: it must also be valid for the address that the client connects from,
        unless it has neither hosts nor addresses. min_version, max_version: "TLS1.2" or "TLS1.3"; "": the
        lowest, the highest. cipher_suites: for TLS 1.2, by their registered names; empty: all.

        Raises WireError, whose text begins with the name of the argument that is invalid and a colon."""
    def configure_client_tls(
        self,
        *,
        certificate: bytes | None = None,
        key: bytes | None = None,
        ca: bytes | None = None,
        crl: bytes | None = None,
        server_name: str | None = None,
        allowed_common_names: list[str] = ...,
        allowed_hostnames: list[str] = ...,
        min_version: str = "",
        max_version: str = "",
        cipher_suites: list[str] = ...,
    ) -> None:
        """Add or replace the TLS configuration of links and files to other members. Arguments and errors as
        in `configure_tls`; without `ca`, any certificate of the other member is accepted. server_name: what
        that certificate must be valid for, instead of the host of the URL."""
    def limit_connections(self, listeners: list[str], most: int) -> None:
        """Let the listeners with these names have `most` connections at a time, together. Further ones are
        closed as soon as they are accepted. Call it before `listen`: earlier connections do not count."""
    def connections_left(self, listener: str) -> int | None:
        """How many more connections the listeners with this name would accept now; None: no limit."""
    def listen(self, url: str, name: str, tls: str | None = None) -> str:
        """Open a listener on "http://host:port" (port 0 chooses one) or "unix:///path" / "unix://path", label
        its connections `name`, begin accepting, and return the bound address in the same form as given.
        "https" and "unixs" need `tls`, the name of a configuration. If a listener of this name has the
        address with the other scheme, it serves both from now on. Raises WireError with the operating
        system's reason."""
    def poll(self, timeout_s: float, max: int, defer: bool = False) -> list[tuple[Any, ...]]:
        """Wait for events, at most `timeout_s` and without the interpreter lock; return up to `max` events,
        oldest first. Events of one id keep their order. Signals are not handled during the wait: end it with
        :meth:`post` or the timeout. `defer`: frames that begin with DEFERRABLE_FRAME do not end the wait.
        The timeout may be rounded up to whole milliseconds."""
    def send(self, replies: list[tuple[Any, ...]]) -> None:
        """Send a batch of replies. Never blocks. A malformed tuple raises TypeError or ValueError, and
        nothing of the batch is sent."""
    def connect_from(self, urls: list[str]) -> None:
        """Let links and files come from the hosts of these URLs. They are tried in turn, and then the address
        that the kernel chooses. Hosts that are not local, or have no route to the peer, are left out."""
    def open_link(
        self, link: int, urls: list[str], headers: list[tuple[str, str]], queue_bytes: int = 67_108_864
    ) -> None:
        """Keep a connection to one of `urls` (format as in `listen`) until `close_link`. The URLs are tried
        in turn, with pauses from 50 ms, doubling to 2 s. `headers` are added to the request. For the number
        of an open link, the configuration is replaced: the link reconnects and keeps its queue. Raises
        WireError for an invalid URL or header."""
    def close_link(self, link: int) -> None:
        """Close the link after sending its queue, within `link_timeout_s`; at once if it is not connected. No
        events follow. An unknown number is ignored."""
    def link_statistics(self) -> dict[int, tuple[bool, int, int, int, int, float | None]]:
        """For each open link by number, and for each accepted link by id: (is_up, sent_bytes, received_bytes,
        dropped_frames, failures, round_trip_s). Bytes include the frame headers of five bytes. `failures`
        counts lost connections and failed attempts. `round_trip_s` is that of the last ping, measured every
        `link_ping_s`; None while disconnected and for accepted links."""
    def send_file(self, id: int, urls: list[str], path: str, headers: list[tuple[str, str]]) -> None:
        """Send a file to the first of `urls` that accepts the connection. Its size is read once, when it is
        opened. FILE_SENT reports the end. Raises WireError if a file with this `id` is still being sent, and
        as `open_link`."""
    def post(self, obj: object) -> None:
        """Add a POSTED event with this object, from any thread."""
    def statistics(self) -> dict[str, int]:
        """Counters since the start: connections_total, connections_open, streams_open (unanswered calls and
        requests), bytes_received_total (HTTP/2 bodies), bytes_sent_total (gRPC messages),
        goaways_sent_total, requests_refused_total (answered with an error by the wire itself),
        connections_shed_total (closed because of memory limits), connections_refused_total (beyond
        `limit_connections`), handshakes_refused_total, streams_reset_total, inbox_events."""
    def stop_accepting(self) -> None:
        """Close the listeners and send GOAWAY on each HTTP/2 connection. Open calls, links and files
        continue; new links are refused with status 503."""
    def close(self, grace_s: float) -> None:
        """Call `stop_accepting`, wait up to `grace_s` (without the interpreter lock) until everything sent is
        written, frames included, and open calls have ended; then close all connections and end the threads.
        Accepted links and running file transfers end at once; partial files are removed."""

class JsonWriter:
    """Writes serialised protobuf messages as the JSON of proto3. Thread-safe."""

    def __init__(self, messages: list[list[tuple[int, str, int, dict[int, str], int, bool, bool]]]) -> None:
        """The fields of each message, in the order of the output: number, name, type as in descriptor.proto,
        the names of an enum's values, the position of a message in this list, repeated, with presence."""
    def write(self, message: int, parts: Sequence[bytes]) -> bytes:
        """message: its position. parts: each with whole fields. A long one is written without the
        interpreter lock. Raises ValueError if it is malformed."""
