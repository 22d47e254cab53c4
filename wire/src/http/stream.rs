//! One stream of an HTTP/2 connection: its partly received request, and its response.

use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONNECTION, CONTENT_LENGTH, HeaderMap, HeaderValue, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::{Response, StatusCode};

use crate::http::grpc::{self, Decoder, Framed, Status, code};
use crate::hub::event::Metadata;
use crate::hub::methods::{Kind, Method};
use crate::net::limits::{Gauge, Payload};

/// The protocol of a stream, and the received part of its request.
pub enum Role {
    Grpc { method: Method, metadata: Metadata, decoder: Decoder, message: Option<Bytes>, gzip: bool },
    Http { head: Option<Box<Parts>>, body: BytesMut, is_head: bool },
}

/// The time limit of a request or message that was received in part.
#[derive(Debug, Clone, Copy)]
pub struct Incomplete {
    pub since: Instant,
    /// When to check the time limit, which grows with the received bytes.
    pub due: Instant,
}

/// A request that is being received or waits for its answer.
pub struct Stream {
    pub role: Role,
    pub respond: SendResponse<Payload>,
    /// Set once the response headers are sent.
    pub sending: Option<SendStream<Payload>>,
    /// None once the whole request is received.
    pub receiving: Option<RecvStream>,
    pub deadline: Option<Instant>,
    pub incomplete: Option<Incomplete>,
    pub gauge: Option<Arc<Gauge>>,
    /// An event was emitted, so Python knows the stream.
    pub announced: bool,
    pub paused: bool,
    pub held_bytes: usize,
    /// Received data that is not decoded until Python has taken other messages.
    pub unread: Bytes,
    /// It waits for a permit, so its number is in `Streams::suspended`.
    pub is_suspended: bool,
}

impl Role {
    /// Bytes held of an incomplete request.
    pub fn held_bytes(&self) -> usize {
        match self {
            Role::Grpc { decoder, message, .. } => {
                decoder.held_bytes() + message.as_ref().map_or(0, Bytes::len)
            }
            Role::Http { body, .. } => body.capacity(),
        }
    }

    /// True while a request, or a message of a client stream, is incomplete.
    pub fn is_within_message(&self) -> bool {
        match self {
            Role::Grpc { method, decoder, .. } => method.kind == Kind::One || decoder.held_bytes() > 0,
            Role::Http { .. } => true,
        }
    }
}

impl Stream {
    /// Bytes held of an incomplete request, including those in `h2` while the stream is suspended.
    pub fn unfinished_bytes(&mut self) -> usize {
        let waiting = match &mut self.receiving {
            Some(receiving) if self.is_suspended => receiving.flow_control().used_capacity(),
            _ => 0,
        };
        self.role.held_bytes() + self.unread.len() + waiting
    }

    /// A new stream.
    pub fn new(role: Role, respond: SendResponse<Payload>) -> Self {
        Stream {
            role,
            respond,
            sending: None,
            receiving: None,
            deadline: None,
            incomplete: None,
            gauge: None,
            announced: false,
            paused: false,
            held_bytes: 0,
            unread: Bytes::new(),
            is_suspended: false,
        }
    }

    /// The gauge of a stream with more than one response message.
    pub fn gauge(&mut self, connection: &Arc<Gauge>) -> Arc<Gauge> {
        self.gauge.get_or_insert_with(|| Gauge::child_of(connection)).clone()
    }

    /// True if the client has reset the stream, or `h2` has because of a protocol error.
    pub fn is_reset(&mut self) -> bool {
        let mut cx = Context::from_waker(Waker::noop());
        match &mut self.sending {
            Some(sending) => sending.poll_reset(&mut cx).is_ready(),
            None => self.respond.poll_reset(&mut cx).is_ready(),
        }
    }

    // Errors of `h2` are ignored below: they mean that the stream was reset, which the next `is_reset`
    // reports.

    /// Sends the response headers, unless they are sent.
    pub fn begin(&mut self, response: Response<()>) {
        if self.sending.is_none() {
            self.sending = self.respond.send_response(response, false).ok();
        }
    }

    /// Sends a part of the response body.
    pub fn send(&mut self, bytes: Bytes, gauge: &Arc<Gauge>, end: bool) {
        if let Some(sending) = &mut self.sending {
            let _ = sending.send_data(Payload::new(bytes, gauge), end);
        }
    }

    /// Ends a response whose headers are sent.
    pub fn finish(&mut self, trailers: Option<HeaderMap>) {
        if let Some(sending) = &mut self.sending {
            let _ = match trailers {
                Some(trailers) => sending.send_trailers(trailers),
                None => sending.send_data(Payload::new(Bytes::new(), &Arc::default()), true),
            };
        }
    }

    /// Sends one gRPC message, preceded by the headers if necessary.
    pub fn send_message(&mut self, message: Framed, gauge: &Arc<Gauge>) {
        let gzip = matches!(self.role, Role::Grpc { gzip: true, .. });
        if self.sending.is_none() {
            self.begin(response(StatusCode::OK, grpc::response_headers(gzip)));
        }
        let message = if gzip { message.compress() } else { message };
        for part in message.into_parts() {
            self.send(part, gauge, false);
        }
    }

    /// Ends a gRPC call. If no headers were sent, the status goes with them in a single frame.
    pub fn end_grpc(&mut self, status: &Status) {
        if self.sending.is_some() {
            let mut trailers = HeaderMap::with_capacity(2);
            status.write(&mut trailers);
            self.finish(Some(trailers));
            return;
        }
        let mut headers = grpc::response_headers(false);
        status.write(&mut headers);
        if status.code == code::UNIMPLEMENTED {
            headers.insert(grpc::GRPC_ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        }
        let _ = self.respond.send_response(response(StatusCode::OK, headers), true);
    }

    /// Sends a complete HTTP response.
    pub fn answer_http(
        &mut self,
        status: StatusCode,
        mut headers: HeaderMap,
        body: Bytes,
        gauge: &Arc<Gauge>,
    ) {
        if self.sending.is_some() {
            // The headers are already sent. Reset the stream, so that the truncated body is not taken as
            // complete.
            self.respond.send_reset(Reason::INTERNAL_ERROR);
            return;
        }
        if !matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
            headers.entry(CONTENT_LENGTH).or_insert(HeaderValue::from(body.len()));
        }
        if body.is_empty() || matches!(self.role, Role::Http { is_head: true, .. }) {
            let _ = self.respond.send_response(http_response(status, headers), true);
        } else {
            self.begin(http_response(status, headers));
            self.send(body, gauge, true);
        }
    }
}

/// Response headers, without those of HTTP/1.1 that HTTP/2 forbids (RFC 9113, section 8.2.2).
pub fn http_response(status: StatusCode, mut headers: HeaderMap) -> Response<()> {
    for name in [CONNECTION, TRANSFER_ENCODING, UPGRADE] {
        headers.remove(name);
    }
    headers.remove("keep-alive");
    response(status, headers)
}

/// Response headers.
pub fn response(status: StatusCode, headers: HeaderMap) -> Response<()> {
    let mut response = Response::new(());
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}
