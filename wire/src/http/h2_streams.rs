//! The streams of one HTTP/2 connection: gRPC calls and plain HTTP requests, from their headers to their
//! answer.
//!
//! All code runs in the connection's task, between two calls into `h2`. Streams have neither tasks nor
//! wakers: [`crate::http::frames`] lists the streams that received something, and `h2` is polled with a no-op
//! waker. Invariant: a stream is in `streams` exactly as long as Python may still answer it. After its first
//! event, it is removed either by its final answer or with a CANCEL event.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use fnv::FnvHashMap;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::header::HeaderMap;
use http::request::Parts;
use http::{Method, Request, StatusCode};

use crate::http::grpc::{self, Decoder, Encoding, Status, code};
use crate::http::head::Head;
use crate::http::stream::{Incomplete, Role, Stream, http_response, response};
use crate::hub::command::{Command, id_of};
use crate::hub::counters::Counters;
use crate::hub::event::{Event, Metadata, Origin};
use crate::hub::methods::Kind;
use crate::hub::registry::Mailbox;
use crate::hub::shared::SharedRef;
use crate::net::limits::{Gauge, Payload};

/// Whether a stream stays open.
#[derive(PartialEq, Eq)]
enum StreamState {
    Open,
    Closed,
}

/// True if the client's deadline passed before the request was complete: Python never sees such a request.
fn has_passed(deadline: Option<Instant>) -> bool {
    deadline.is_some_and(|deadline| deadline <= Instant::now())
}

/// The open streams of one connection.
pub struct Streams {
    shared: SharedRef,
    origin: Arc<Origin>,
    connection: u64,
    streams: FnvHashMap<u32, Stream>,
    /// Deadlines of calls, and time limits for receiving a complete request.
    deadlines: BTreeSet<(Instant, u32)>,
    events: Vec<Event>,
    unsent: Arc<Gauge>,
    mailbox: Arc<Mailbox>,
    /// Streams with received messages that wait for a permit.
    suspended: Vec<u32>,
    held_bytes: usize,
    /// When `h2` was last driven.
    now: Instant,
    /// Streams whose unsent bytes must be compared with the limit: those just written to, and paused ones.
    monitored: Vec<u32>,
    needs_drive: bool,
    released_bytes: usize,
    received_bytes: u64,
    sent_bytes: u64,
    counted_open: i64,
}

impl Streams {
    /// A window update smaller than this waits for the next time that `h2` is driven.
    const MIN_WINDOW_UPDATE_BYTES: usize = 16_384;

    /// An empty set of streams for the connection with this number.
    pub fn new(shared: SharedRef, origin: Arc<Origin>, connection: u64, mailbox: Arc<Mailbox>) -> Self {
        Streams {
            shared,
            origin,
            connection,
            streams: FnvHashMap::default(),
            deadlines: BTreeSet::new(),
            events: Vec::new(),
            unsent: Arc::clone(&mailbox.held.unsent),
            mailbox,
            suspended: Vec::new(),
            held_bytes: 0,
            now: Instant::now(),
            monitored: Vec::new(),
            needs_drive: false,
            released_bytes: 0,
            received_bytes: 0,
            sent_bytes: 0,
            counted_open: 0,
        }
    }

    /// True while a stream is open.
    pub fn any_open(&self) -> bool {
        !self.streams.is_empty()
    }

    /// The next deadline of any stream.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// True if `h2` was given something since the last call and must be driven again to act on it.
    pub fn take_needs_drive(&mut self) -> bool {
        std::mem::take(&mut self.needs_drive)
    }

    /// `h2` is about to be driven, and will send the pending window updates.
    pub fn begin_drive(&mut self, now: Instant) {
        self.released_bytes = 0;
        self.now = now;
    }

    /// Moves the collected events to the inbox and updates the counters.
    pub fn publish(&mut self) {
        self.shared.inbox.push_all(&mut self.events);
        let unfinished = &self.mailbox.held.unfinished;
        if self.held_bytes != unfinished.bytes() {
            unfinished.set(self.held_bytes);
            self.shared.shed();
        }
        let counters = &self.shared.counters;
        if self.received_bytes > 0 {
            Counters::add(&counters.bytes_received_total, std::mem::take(&mut self.received_bytes));
        }
        if self.sent_bytes > 0 {
            Counters::add(&counters.bytes_sent_total, std::mem::take(&mut self.sent_bytes));
        }
        let open = self.streams.len() as i64;
        if open != self.counted_open {
            counters.streams_open.fetch_add(open - self.counted_open, Ordering::Relaxed);
            self.counted_open = open;
        }
    }

    // --- requests -------------------------------------------------------------------------------------------

    /// Handles a new stream.
    pub fn accept(&mut self, request: Request<RecvStream>, mut respond: SendResponse<Payload>, now: Instant) {
        let number = respond.stream_id().as_u32();
        if self.unsent.bytes() > self.shared.settings.max_unsent_bytes() {
            // The request was not processed, so the client may safely retry.
            respond.send_reset(Reason::REFUSED_STREAM);
            self.refused();
            self.needs_drive = true;
            return;
        }
        let (parts, receiving) = request.into_parts();
        let stream = if grpc::is_grpc(&parts.headers) {
            self.open_grpc(number, &parts, respond, now)
        } else {
            Some(Self::open_http(parts, respond))
        };
        let Some(mut stream) = stream else { return };
        stream.receiving = Some(receiving);
        if let Some(deadline) = stream.deadline {
            self.deadlines.insert((deadline, number));
        }
        self.read_and_keep(number, stream);
    }

    fn open_grpc(
        &mut self,
        number: u32,
        parts: &Parts,
        respond: SendResponse<Payload>,
        now: Instant,
    ) -> Option<Stream> {
        let encoding = Encoding::of(&parts.headers);
        let gzip = encoding == Encoding::Gzip && grpc::accepts_gzip(&parts.headers);
        if parts.method != Method::POST {
            let text = format!(
                "Received a HEADERS frame with :method {:?} which should be POST",
                parts.method.as_str()
            );
            self.reject(respond, StatusCode::METHOD_NOT_ALLOWED, &Status::new(code::INTERNAL, text));
            return None;
        }
        let deadline =
            match parts.headers.get(grpc::GRPC_TIMEOUT).map(|value| grpc::parse_timeout(value.as_bytes())) {
                None => None,
                // A deadline that the clock cannot represent is treated as none.
                Some(Ok(timeout)) => now.checked_add(timeout),
                Some(Err(error)) => {
                    let status = Status::new(code::INTERNAL, format!("malformed grpc-timeout: {error}"));
                    self.reject(respond, StatusCode::BAD_REQUEST, &status);
                    return None;
                }
            };
        if let Err(error) = grpc::check_binary_metadata(&parts.headers) {
            self.reject(respond, StatusCode::BAD_REQUEST, &Status::new(code::INTERNAL, error));
            return None;
        }
        let method = match self.shared.methods.find(parts.uri.path()) {
            Ok(method) => method,
            Err(text) => {
                self.reject(respond, StatusCode::OK, &Status::new(code::UNIMPLEMENTED, text));
                return None;
            }
        };
        let mut metadata = self.metadata(&parts.headers);
        let many = method.kind == Kind::Many;
        if many && has_passed(deadline) {
            self.reject(respond, StatusCode::OK, &Status::deadline_exceeded());
            return None;
        }
        if many {
            let id = id_of(self.connection, number);
            let (origin, metadata) = (Arc::clone(&self.origin), metadata.take());
            self.events.push(Event::Open { id, method: method.number, origin, metadata });
        }
        let role = Role::Grpc { method, metadata, decoder: Decoder::new(encoding), message: None, gzip };
        Some(Stream { deadline, announced: many, ..Stream::new(role, respond) })
    }

    fn open_http(parts: Parts, respond: SendResponse<Payload>) -> Stream {
        let is_head = parts.method == Method::HEAD;
        Stream::new(Role::Http { head: Some(Box::new(parts)), body: BytesMut::new(), is_head }, respond)
    }

    fn metadata(&self, headers: &HeaderMap) -> Metadata {
        let mut found = Vec::new();
        for (index, key) in self.shared.metadata_keys.iter().enumerate() {
            if let Some(value) = headers.get(key) {
                found.push((index, String::from_utf8_lossy(value.as_bytes()).into()));
            }
        }
        if found.is_empty() { None } else { Some(found.into_boxed_slice()) }
    }

    /// Handles a stream that received a frame.
    pub fn touch(&mut self, number: u32) {
        if let Some(mut stream) = self.streams.remove(&number) {
            if stream.receiving.is_none() && stream.is_reset() {
                self.cancel(number, &stream);
                return;
            }
            stream.held_bytes = self.release_hold(stream.held_bytes);
            self.read_and_keep(number, stream);
        }
    }

    /// Continues with the streams that waited for a permit, if there is one.
    pub fn resume_reading(&mut self) {
        if self.suspended.is_empty() || !self.mailbox.has_permit() {
            return;
        }
        for number in std::mem::take(&mut self.suspended) {
            if let Some(stream) = self.streams.get_mut(&number) {
                stream.is_suspended = false;
                self.touch(number);
            }
        }
    }

    fn release_hold(&mut self, held_bytes: usize) -> usize {
        self.held_bytes -= held_bytes;
        0
    }

    fn read_and_keep(&mut self, number: u32, mut stream: Stream) {
        if self.read(number, &mut stream) == StreamState::Closed {
            self.forget(number, &stream);
            return;
        }
        if stream.receiving.is_some() {
            stream.held_bytes = stream.unfinished_bytes();
            self.held_bytes += stream.held_bytes;
            if self.held_bytes > self.shared.settings.max_unfinished_bytes() {
                let status = Status::new(
                    code::RESOURCE_EXHAUSTED,
                    "too many bytes of unfinished requests on one connection",
                );
                self.fail(number, stream, &status);
                return;
            }
            if stream.is_reset() {
                self.cancel(number, &stream);
                return;
            }
        }
        self.track_incomplete(number, &mut stream);
        self.streams.insert(number, stream);
    }

    /// Sets or clears the time limit for receiving the rest of a request or message.
    fn track_incomplete(&mut self, number: u32, stream: &mut Stream) {
        let is_incomplete =
            stream.receiving.is_some() && stream.role.is_within_message() && !stream.is_suspended;
        match stream.incomplete {
            None if is_incomplete => {
                let due = self.now + self.shared.settings.receive_timeout(0);
                stream.incomplete = Some(Incomplete { since: self.now, due });
                self.deadlines.insert((due, number));
            }
            Some(Incomplete { due, .. }) if !is_incomplete => {
                stream.incomplete = None;
                self.deadlines.remove(&(due, number));
            }
            _ => {}
        }
    }

    /// Reads the received part of the request.
    fn read(&mut self, number: u32, stream: &mut Stream) -> StreamState {
        let mut cx = Context::from_waker(Waker::noop());
        while let Some(receiving) = &mut stream.receiving {
            if !stream.unread.is_empty() {
                if !self.mailbox.has_permit() {
                    if !std::mem::replace(&mut stream.is_suspended, true) {
                        self.suspended.push(number);
                    }
                    break;
                }
                let unread = std::mem::take(&mut stream.unread);
                if self.add_data(number, stream, unread) == StreamState::Closed {
                    return StreamState::Closed;
                }
                continue;
            }
            match receiving.poll_data(&mut cx) {
                Poll::Pending => break,
                Poll::Ready(Some(Ok(data))) => {
                    self.released_bytes += data.len();
                    self.received_bytes += data.len() as u64;
                    if receiving.flow_control().release_capacity(data.len()).is_err() {
                        return self.close(number, stream);
                    }
                    self.needs_drive |= self.released_bytes >= Self::MIN_WINDOW_UPDATE_BYTES;
                    if self.add_data(number, stream, data) == StreamState::Closed {
                        return StreamState::Closed;
                    }
                }
                Poll::Ready(Some(Err(_))) => return self.close(number, stream),
                Poll::Ready(None) => {
                    stream.receiving = None;
                    return self.finish_request(number, stream);
                }
            }
        }
        StreamState::Open
    }

    fn add_data(&mut self, number: u32, stream: &mut Stream, mut data: Bytes) -> StreamState {
        let settings = &self.shared.settings;
        let max_bytes = settings.max_message_bytes;
        match &mut stream.role {
            Role::Http { body, .. } => {
                if body.len() + data.len() > settings.max_http_body_bytes() {
                    self.refused();
                    let (headers, text) = settings.body_too_large();
                    stream.answer_http(StatusCode::PAYLOAD_TOO_LARGE, headers, text, &self.unsent);
                    self.needs_drive = true;
                    return StreamState::Closed;
                }
                body.extend_from_slice(&data);
            }
            Role::Grpc { method, decoder, message, .. } => {
                while !data.is_empty() {
                    if method.kind == Kind::Many && !self.mailbox.has_permit() {
                        stream.unread = data;
                        return StreamState::Open;
                    }
                    let decoded = match decoder.decode(&mut data, max_bytes) {
                        Ok(None) => break,
                        Ok(Some(decoded)) => decoded,
                        Err(status) => return self.end_with(number, stream, &status),
                    };
                    if method.kind == Kind::Many {
                        let id = id_of(self.connection, number);
                        let permit = Some(self.mailbox.permit());
                        self.events.push(Event::Message { id, message: decoded, permit });
                    } else if message.replace(decoded).is_some() {
                        let text = "cardinality violation: received multiple request messages for \
                                    non-client-streaming RPC";
                        return self.end_with(number, stream, &Status::new(code::INTERNAL, text));
                    }
                }
            }
        }
        StreamState::Open
    }

    /// Handles the end of the request.
    fn finish_request(&mut self, number: u32, stream: &mut Stream) -> StreamState {
        if !stream.announced && has_passed(stream.deadline) {
            return self.end_with(number, stream, &Status::deadline_exceeded());
        }
        let id = id_of(self.connection, number);
        match &mut stream.role {
            Role::Http { head, body, .. } => {
                let Some(parts) = head.take() else { return StreamState::Open };
                let (head, body) = (Head::new(&parts), std::mem::take(body).freeze());
                self.events.push(Event::Http { id, head, body, origin: Arc::clone(&self.origin) });
            }
            Role::Grpc { decoder, .. } if decoder.held_bytes() > 0 => {
                return self.end_with(number, stream, &Status::new(code::INTERNAL, "unexpected EOF"));
            }
            Role::Grpc { method, .. } if method.kind == Kind::Many => {
                self.events.push(Event::HalfClose { id })
            }
            Role::Grpc { method, metadata, message, .. } => {
                let Some(message) = message.take() else {
                    let text =
                        "cardinality violation: received no request message from non-client-streaming RPC";
                    return self.end_with(number, stream, &Status::new(code::INTERNAL, text));
                };
                let (method, origin) = (method.number, Arc::clone(&self.origin));
                self.events.push(Event::Call { id, method, message, origin, metadata: metadata.take() });
            }
        }
        stream.announced = true;
        StreamState::Open
    }

    // --- streams that the wire itself ends ------------------------------------------------------------------

    /// Ends streams whose deadline has passed, with a CANCEL event for Python.
    pub fn expire(&mut self, now: Instant) {
        while let Some((deadline, number)) = self.deadlines.first().copied() {
            if deadline > now {
                break;
            }
            self.deadlines.remove(&(deadline, number));
            let Some(stream) = self.streams.get_mut(&number) else { continue };
            if let Some(Incomplete { since, due }) = stream.incomplete
                && due == deadline
                && stream.deadline != Some(deadline)
            {
                let timeout = self.shared.settings.receive_timeout(stream.held_bytes);
                // While the inbox is full, this side does not read: restart the time limit.
                let since = if self.shared.inbox.is_full() { now } else { since };
                if since + timeout > now {
                    stream.incomplete = Some(Incomplete { since, due: since + timeout });
                    self.deadlines.insert((since + timeout, number));
                    continue;
                }
            }
            if let Some(stream) = self.streams.remove(&number) {
                self.release_hold(stream.held_bytes);
                self.fail(number, stream, &Status::deadline_exceeded());
            }
        }
    }

    /// Ends all streams, because the connection is closed.
    pub fn end(&mut self) {
        for (number, stream) in std::mem::take(&mut self.streams) {
            if stream.announced {
                self.events.push(Event::Cancel { id: id_of(self.connection, number) });
            }
        }
        self.publish();
    }

    fn refused(&self) {
        Counters::add(&self.shared.counters.requests_refused_total, 1);
    }

    /// Refuses a call before a stream was created for it.
    fn reject(&mut self, mut respond: SendResponse<Payload>, http_status: StatusCode, status: &Status) {
        self.refused();
        let mut headers = grpc::response_headers(false);
        status.write(&mut headers);
        // This fails only if the client has reset the stream.
        let _ = respond.send_response(response(http_status, headers), true);
        self.needs_drive = true;
    }

    fn fail(&mut self, number: u32, mut stream: Stream, status: &Status) {
        self.end_with(number, &mut stream, status);
        self.forget_without_hold(number, &stream);
    }

    fn end_with(&mut self, number: u32, stream: &mut Stream, status: &Status) -> StreamState {
        if status.code != code::DEADLINE_EXCEEDED {
            self.refused();
        }
        if matches!(stream.role, Role::Http { .. }) {
            let is_late = status.code == code::DEADLINE_EXCEEDED;
            let refusal = if is_late { StatusCode::REQUEST_TIMEOUT } else { StatusCode::SERVICE_UNAVAILABLE };
            stream.answer_http(refusal, HeaderMap::new(), Bytes::new(), &self.unsent);
        } else {
            stream.end_grpc(status);
        }
        self.needs_drive = true;
        self.close(number, stream)
    }

    /// Emits a CANCEL event if Python knows the stream.
    fn close(&mut self, number: u32, stream: &Stream) -> StreamState {
        if stream.announced {
            self.events.push(Event::Cancel { id: id_of(self.connection, number) });
        }
        StreamState::Closed
    }

    fn cancel(&mut self, number: u32, stream: &Stream) {
        self.close(number, stream);
        self.forget(number, stream);
    }

    fn forget(&mut self, number: u32, stream: &Stream) {
        self.release_hold(stream.held_bytes);
        self.forget_without_hold(number, stream);
    }

    fn forget_without_hold(&mut self, number: u32, stream: &Stream) {
        for deadline in [stream.deadline, stream.incomplete.as_ref().map(|incomplete| incomplete.due)]
            .into_iter()
            .flatten()
        {
            self.deadlines.remove(&(deadline, number));
        }
    }

    // --- answers --------------------------------------------------------------------------------------------

    /// Passes one command from Python to `h2`.
    pub fn apply(&mut self, number: u32, command: Command) {
        let Some(stream) = self.streams.get_mut(&number) else { return };
        let is_grpc = matches!(stream.role, Role::Grpc { .. });
        let over = match command {
            Command::Reply { message } if is_grpc => {
                self.sent_bytes += (message.len() - grpc::PREFIX_BYTES) as u64;
                let gauge = stream.gauge.as_ref().unwrap_or(&self.unsent).clone();
                stream.send_message(message, &gauge);
                stream.finish(Some(grpc::ok_trailers()));
                true
            }
            Command::Fail { code, text } if is_grpc => {
                stream.end_grpc(&Status { code, text });
                true
            }
            Command::Deliver { message } if is_grpc => {
                self.sent_bytes += (message.len() - grpc::PREFIX_BYTES) as u64;
                let gauge = stream.gauge(&self.unsent);
                stream.send_message(message, &gauge);
                self.monitored.push(number);
                false
            }
            Command::Respond { status, headers, body } if !is_grpc => {
                stream.answer_http(status, headers.to_map(), body, &self.unsent);
                true
            }
            Command::Begin { status, headers } if !is_grpc => {
                stream.begin(http_response(status, headers.to_map()));
                false
            }
            Command::Chunk { body } if !is_grpc => {
                let gauge = stream.gauge(&self.unsent);
                if !matches!(stream.role, Role::Http { is_head: true, .. }) && !body.is_empty() {
                    stream.send(body, &gauge, false);
                }
                self.monitored.push(number);
                false
            }
            Command::Finish if !is_grpc => {
                stream.finish(None);
                true
            }
            // A command for the wrong protocol is a bug in Python; end the stream, so that the client does
            // not wait forever.
            _ => {
                if is_grpc {
                    stream.end_grpc(&Status::new(code::INTERNAL, "unexpected reply to the call"));
                } else {
                    stream.answer_http(
                        StatusCode::INTERNAL_SERVER_ERROR,
                        HeaderMap::new(),
                        Bytes::new(),
                        &self.unsent,
                    );
                }
                true
            }
        };
        if over && let Some(stream) = self.streams.remove(&number) {
            self.forget(number, &stream);
        }
    }

    /// Emits PAUSED and RESUMED events, after `h2` has written what it could.
    pub fn update_flow_control(&mut self) {
        let limit = self.shared.settings.stream_buffer_bytes;
        let mut monitored = std::mem::take(&mut self.monitored);
        monitored.sort_unstable();
        monitored.dedup();
        monitored.retain(|number| {
            let Some(stream) = self.streams.get_mut(number) else { return false };
            let id = id_of(self.connection, *number);
            let unsent = stream.gauge.as_ref().map_or(0, |gauge| gauge.bytes());
            if !stream.paused && unsent > limit {
                stream.paused = true;
                self.events.push(Event::Paused { id });
            } else if stream.paused && unsent < limit / 2 {
                stream.paused = false;
                self.events.push(Event::Resumed { id });
            }
            stream.paused
        });
        self.monitored = monitored;
    }
}
