//! One HTTP/1.1 connection: `hyper` parses requests and writes responses; this task connects it with Python.
//!
//! `hyper` handles the requests of a connection one after another, so [`ExchangeState`] holds at most one
//! exchange. It is shared by the service, the body of a streamed response and the code that receives
//! commands. All of them run in the same task, so only the socket, the mailbox and the timer need a waker.
//!
//! After a request to open a WebSocket that Python accepts, `hyper` ends and [`WebSocket`] takes over.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use http::header::{CONNECTION, EXPECT, HOST, HeaderValue};
use http::request::Parts as RequestParts;
use http::{HeaderMap, Method, Request, Response, StatusCode, Version};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::server::conn::http1::{Builder, Connection, Parts};
use hyper::service::Service;
use hyper_util::rt::TokioIo;
use tokio::time::Sleep;

use crate::http::head::Head;
use crate::http::websocket::{self, WebSocket};
use crate::hub::command::{Command, id_of};
use crate::hub::counters::Counters;
use crate::hub::event::{Event, Origin};
use crate::hub::registry::{Mailbox, Phase};
use crate::hub::shared::SharedRef;
use crate::net::limits::Payload;
use crate::net::pipe::{Pipe, PipeEnd};

/// What the connection waits for, which determines the timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The next request.
    Idle,
    /// The rest of the request headers.
    Head,
    /// The rest of the request body.
    Body,
    /// The answer from Python.
    Answer,
}

#[derive(Debug, Default)]
enum Answer {
    #[default]
    None,
    Whole(StatusCode, HeaderMap, Payload),
    Streamed(StatusCode, HeaderMap),
    /// The headers were passed to `hyper`, which now reads the body.
    Streaming,
}

/// A request that waits for its answer, or for the rest of it.
struct Exchange {
    number: u32,
    answer: Answer,
    chunks: VecDeque<Payload>,
    unsent_bytes: usize,
    finished: bool,
    paused: bool,
}

struct State {
    stage: Stage,
    since: Instant,
    /// When the current request body began to arrive, and how much of it was received.
    body_since: Instant,
    body_bytes: usize,
    last_number: u32,
    exchange: Option<Exchange>,
    /// Of an exchange that has become a WebSocket, until the connection's task takes it.
    upgraded: Option<ExchangeGuard>,
    events: Vec<Event>,
}

/// The state of the current request and its answer; see the module documentation.
struct ExchangeState {
    shared: SharedRef,
    origin: Arc<Origin>,
    connection: u64,
    mailbox: Arc<Mailbox>,
    state: Mutex<State>,
}

impl ExchangeState {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_stage(&self, stage: Stage) {
        let mut state = self.lock();
        state.stage = stage;
        state.since = Instant::now();
        state.body_since = state.since;
        state.body_bytes = 0;
    }

    /// Updates the gauge with the size of the partly received body.
    fn count_held(&self, body: &BytesMut) {
        self.lock().body_bytes = body.len();
        self.mailbox.held.unfinished.set(body.capacity());
        self.shared.shed();
    }

    fn id(&self, number: u32) -> u64 {
        id_of(self.connection, number)
    }

    /// Updates the gauge and the timeout with the size of a WebSocket message that was received in part.
    fn receive_message(&self, unfinished_bytes: usize) {
        self.mailbox.held.unfinished.set(unfinished_bytes);
        let mut state = self.lock();
        if unfinished_bytes == 0 {
            state.stage = Stage::Answer;
        } else if state.stage != Stage::Body {
            state.stage = Stage::Body;
            state.body_since = Instant::now();
        }
        state.body_bytes = unfinished_bytes;
        drop(state);
        self.shared.shed();
    }

    /// Emits the event for a complete request; None if all exchange numbers of the connection are used.
    fn announce(self: &Arc<Self>, head: Head, body: Bytes) -> Option<ExchangeGuard> {
        let mut state = self.lock();
        state.stage = Stage::Answer;
        let number = state.last_number.checked_add(1).filter(|number| *number < 1 << 31)?;
        state.last_number = number;
        state.events.push(Event::Http { id: self.id(number), head, body, origin: Arc::clone(&self.origin) });
        state.exchange = Some(Exchange {
            number,
            answer: Answer::None,
            chunks: VecDeque::new(),
            unsent_bytes: 0,
            finished: false,
            paused: false,
        });
        self.shared.counters.streams_open.fetch_add(1, Ordering::Relaxed);
        Some(ExchangeGuard { exchanges: Arc::clone(self) })
    }

    /// Applies one command from Python to the exchange.
    fn apply(&self, number: u32, command: Command) {
        let limit = self.shared.settings.stream_buffer_bytes;
        let mut state = self.lock();
        let State { exchange, events, .. } = &mut *state;
        let Some(exchange) = exchange.as_mut().filter(|exchange| exchange.number == number) else { return };
        match command {
            _ if exchange.finished => {}
            Command::Respond { status, headers, body } if matches!(exchange.answer, Answer::None) => {
                exchange.answer = Answer::Whole(status, headers.to_map(), self.payload(body));
                exchange.finished = true;
            }
            Command::Begin { status, headers } if matches!(exchange.answer, Answer::None) => {
                exchange.answer = Answer::Streamed(status, headers.to_map());
            }
            Command::Chunk { body } if !matches!(exchange.answer, Answer::None) => {
                exchange.unsent_bytes += body.len();
                if !body.is_empty() {
                    exchange.chunks.push_back(self.payload(body));
                }
                if !exchange.paused && exchange.unsent_bytes > limit {
                    exchange.paused = true;
                    events.push(Event::Paused { id: self.id(number) });
                }
            }
            Command::Finish if !matches!(exchange.answer, Answer::None) => exchange.finished = true,
            // An unexpected command is a bug in Python; end the exchange, so that the client does not wait
            // forever.
            _ => {
                if matches!(exchange.answer, Answer::None) {
                    let status = StatusCode::INTERNAL_SERVER_ERROR;
                    exchange.answer = Answer::Whole(status, HeaderMap::new(), self.payload(Bytes::new()));
                }
                exchange.finished = true;
            }
        }
    }

    /// A part of an answer, counted as unsent until it is written.
    fn payload(&self, body: Bytes) -> Payload {
        Payload::new(body, &self.mailbox.held.unsent)
    }

    fn take_answer(&self) -> Answer {
        let mut state = self.lock();
        match state.exchange.as_mut() {
            Some(exchange) if !matches!(exchange.answer, Answer::None) => {
                std::mem::replace(&mut exchange.answer, Answer::Streaming)
            }
            _ => Answer::None,
        }
    }

    /// The next part of a streamed response; `None` at its end.
    fn next_chunk(&self) -> Poll<Option<Payload>> {
        let limit = self.shared.settings.stream_buffer_bytes;
        let mut state = self.lock();
        let State { exchange, events, .. } = &mut *state;
        let Some(exchange) = exchange.as_mut() else { return Poll::Ready(None) };
        let Some(chunk) = exchange.chunks.pop_front() else {
            return if exchange.finished { Poll::Ready(None) } else { Poll::Pending };
        };
        exchange.unsent_bytes -= chunk.len();
        if exchange.paused && exchange.unsent_bytes < limit / 2 {
            exchange.paused = false;
            events.push(Event::Resumed { id: self.id(exchange.number) });
        }
        Poll::Ready(Some(chunk))
    }
}

/// Held while an exchange is open. If it is dropped before the answer is complete, it emits a CANCEL event.
struct ExchangeGuard {
    exchanges: Arc<ExchangeState>,
}

impl ExchangeGuard {
    fn id(&self) -> u64 {
        self.exchanges.id(self.exchanges.lock().last_number)
    }
}

impl Drop for ExchangeGuard {
    fn drop(&mut self) {
        let mut state = self.exchanges.lock();
        let Some(exchange) = state.exchange.take() else { return };
        if !exchange.finished {
            state.events.push(Event::Cancel { id: self.exchanges.id(exchange.number) });
        }
        state.stage = Stage::Idle;
        state.since = Instant::now();
        self.exchanges.shared.counters.streams_open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The body of a response.
enum Outgoing {
    Whole(Option<Payload>),
    Streamed(ExchangeGuard),
}

impl Body for Outgoing {
    type Data = Payload;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Payload>, Infallible>>> {
        match self.get_mut() {
            Outgoing::Whole(body) => Poll::Ready(body.take().map(|body| Ok(Frame::data(body)))),
            Outgoing::Streamed(guard) => {
                guard.exchanges.next_chunk().map(|chunk| chunk.map(|chunk| Ok(Frame::data(chunk))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Outgoing::Whole(None))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Outgoing::Whole(body) => SizeHint::with_exact(body.as_ref().map_or(0, Payload::len) as u64),
            Outgoing::Streamed(_) => SizeHint::default(),
        }
    }
}

fn respond(status: StatusCode, headers: HeaderMap, body: Outgoing) -> Response<Outgoing> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

/// The service that `hyper` calls with each request.
struct ExchangeService(Arc<ExchangeState>);

impl Service<Request<Incoming>> for ExchangeService {
    type Response = Response<Outgoing>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let exchanges = Arc::clone(&self.0);
        let accepted = websocket::accept(&request);
        let (mut parts, incoming) = request.into_parts();
        // Not in the future: `hyper` reads again before it polls that, and can then use the same buffer.
        let head = check(&parts).map(|()| {
            if accepted.is_some() {
                parts.method = Method::from_bytes(websocket::METHOD.as_bytes()).unwrap_or_default();
            }
            Head::new(&parts)
        });
        exchanges.set_stage(Stage::Body);
        Box::pin(async move { Ok(exchange(exchanges, head, incoming, accepted).await) })
    }
}

/// Passes a request to Python and waits for the answer. `head`: or the status that refuses the request. `accepted`:
/// the headers that accept it as a WebSocket, if it asks for one.
async fn exchange(
    exchanges: Arc<ExchangeState>,
    head: Result<Head, StatusCode>,
    incoming: Incoming,
    accepted: Option<HeaderMap>,
) -> Response<Outgoing> {
    let refuse = |status| {
        Counters::add(&exchanges.shared.counters.requests_refused_total, 1);
        exchanges.set_stage(Stage::Idle);
        let (mut headers, text) = match status {
            StatusCode::PAYLOAD_TOO_LARGE => exchanges.shared.settings.body_too_large(),
            _ => Default::default(),
        };
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
        respond(status, headers, Outgoing::Whole((!text.is_empty()).then(|| exchanges.payload(text))))
    };
    let head = match head {
        Ok(head) => head,
        Err(status) => return refuse(status),
    };
    let body = match read_body(&exchanges, incoming).await {
        Ok(body) => body,
        Err(status) => return refuse(status),
    };
    let Some(guard) = exchanges.announce(head, body) else { return refuse(StatusCode::SERVICE_UNAVAILABLE) };
    let answer = poll_fn(|_| match exchanges.take_answer() {
        Answer::None => Poll::Pending,
        answer => Poll::Ready(answer),
    });
    match answer.await {
        Answer::Streamed(StatusCode::SWITCHING_PROTOCOLS, headers) => {
            let Some(mut accepted) = accepted else { return refuse(StatusCode::INTERNAL_SERVER_ERROR) };
            accepted.extend(headers);
            exchanges.lock().upgraded = Some(guard);
            respond(StatusCode::SWITCHING_PROTOCOLS, accepted, Outgoing::Whole(None))
        }
        Answer::Whole(status, headers, body) => {
            respond(status, headers, Outgoing::Whole(Some(body).filter(|body| body.len() > 0)))
        }
        Answer::Streamed(status, headers) => respond(status, headers, Outgoing::Streamed(guard)),
        Answer::None | Answer::Streaming => refuse(StatusCode::INTERNAL_SERVER_ERROR),
    }
}

/// Refuses what RFC 9112, section 3.2, and RFC 9110, section 10.1.1, require a server to refuse, as Go's
/// server does.
fn check(parts: &RequestParts) -> Result<(), StatusCode> {
    let mut hosts = parts.headers.get_all(HOST).iter();
    let is_right = match (hosts.next(), hosts.next()) {
        (None, _) => parts.version < Version::HTTP_11,
        (Some(host), None) => host.as_bytes().iter().all(is_host_character),
        (Some(_), Some(_)) => false,
    };
    if !is_right {
        return Err(StatusCode::BAD_REQUEST);
    }
    let expected = parts.headers.get_all(EXPECT);
    if expected.iter().any(|value| !value.as_bytes().eq_ignore_ascii_case(b"100-continue")) {
        return Err(StatusCode::EXPECTATION_FAILED);
    }
    // Python would take it for a handshake that has been checked.
    if parts.method == websocket::METHOD {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    Ok(())
}

/// The characters allowed in `host` (RFC 3986, sections 3.2.2 and 3.2.3).
fn is_host_character(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b".:-_~!$&'()*+,;=[]%".contains(byte)
}

/// Reads the whole body of a request.
async fn read_body(exchanges: &ExchangeState, mut incoming: Incoming) -> Result<Bytes, StatusCode> {
    let max_bytes = exchanges.shared.settings.max_http_body_bytes();
    if incoming.size_hint().lower() > max_bytes as u64 {
        return Err(StatusCode::PAYLOAD_TOO_LARGE);
    }
    let mut body = BytesMut::new();
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut incoming).poll_frame(cx)).await {
        let Ok(data) = frame.map_err(|_| StatusCode::BAD_REQUEST)?.into_data() else { continue };
        if body.len() + data.len() > max_bytes {
            return Err(StatusCode::PAYLOAD_TOO_LARGE);
        }
        body.extend_from_slice(&data);
        exchanges.count_held(&body);
    }
    exchanges.mailbox.held.unfinished.set(0);
    Ok(body.freeze())
}

type Hyper = Connection<TokioIo<PipeEnd>, ExchangeService>;

/// Set when `hyper` wakes itself, which it does only while it is polled.
#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The future of a connection; ready when the connection has ended.
pub struct Http1 {
    pipe: Arc<Pipe>,
    exchanges: Arc<ExchangeState>,
    hyper: Option<Pin<Box<Hyper>>>,
    hyper_waker: (Arc<Woken>, Waker),
    websocket: Option<(WebSocket, ExchangeGuard)>,
    commands: Vec<(u32, Command)>,
    touched: Vec<u32>,
    draining: bool,
    timer: Pin<Box<Sleep>>,
    timer_at: Instant,
}

impl Http1 {
    /// A connection that did not begin with the HTTP/2 preface.
    pub fn new(
        shared: SharedRef,
        pipe: Arc<Pipe>,
        origin: Arc<Origin>,
        number: u64,
        mailbox: Arc<Mailbox>,
    ) -> Self {
        let max_header_bytes = shared.settings.max_header_bytes as usize;
        let now = Instant::now();
        let timer_at = now + shared.settings.header_timeout;
        let state = State {
            stage: Stage::Head,
            since: now,
            body_since: now,
            body_bytes: 0,
            last_number: 0,
            exchange: None,
            upgraded: None,
            events: Vec::new(),
        };
        let state = Mutex::new(state);
        let exchanges = Arc::new(ExchangeState { shared, origin, connection: number, mailbox, state });
        let hyper = Builder::new()
            .max_header_size(max_header_bytes)
            .serve_connection(TokioIo::new(pipe.end()), ExchangeService(Arc::clone(&exchanges)));
        let woken = Arc::new(Woken::default());
        Http1 {
            pipe,
            exchanges,
            hyper: Some(Box::pin(hyper)),
            hyper_waker: (Arc::clone(&woken), woken.into()),
            websocket: None,
            commands: Vec::new(),
            touched: Vec::new(),
            draining: false,
            timer: Box::pin(tokio::time::sleep_until(timer_at.into())),
            timer_at,
        }
    }

    fn work(&mut self, waker: &Waker) -> Poll<()> {
        let phase = self.exchanges.mailbox.collect(waker, &mut self.commands);
        if phase >= Phase::Overloaded {
            return Poll::Ready(());
        }
        if !self.commands.is_empty() {
            self.exchanges.shared.shed();
        }
        for (number, command) in self.commands.drain(..) {
            self.exchanges.apply(number, command);
        }
        if !self.draining && self.may_drain(phase) {
            self.draining = true;
            if let Some(hyper) = &mut self.hyper {
                hyper.as_mut().graceful_shutdown();
            }
        }
        let mut over = self.drive_hyper(waker).is_ready();
        if over {
            self.upgrade();
            over = self.drive_websocket().is_ready();
        }
        let received = self.pipe.take_activity(&mut self.touched).received;
        let mut state = self.exchanges.lock();
        if received && state.stage == Stage::Idle {
            state.since = Instant::now();
            state.stage = Stage::Head;
        }
        self.exchanges.shared.inbox.push_all(&mut state.events);
        if over { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Ready when `hyper` has ended. It wakes itself for each body that it receives; polling it again at once costs
    /// less than another turn of the task.
    fn drive_hyper(&mut self, task: &Waker) -> Poll<()> {
        let Some(hyper) = &mut self.hyper else { return Poll::Ready(()) };
        let (woken, waker) = &self.hyper_waker;
        for _ in 0..2 {
            if hyper.as_mut().poll(&mut Context::from_waker(waker)).is_ready() {
                return Poll::Ready(());
            }
            if !woken.0.swap(false, Ordering::Relaxed) {
                return Poll::Pending;
            }
        }
        task.wake_by_ref();
        Poll::Pending
    }

    /// Whether to end the connection after the current request.
    ///
    /// An idle connection stays open while the server drains: a client that sends a request just then would
    /// lose it with the connection, and could not know whether it was carried out. The answer to that request
    /// tells the client that the connection ends.
    fn may_drain(&self, phase: Phase) -> bool {
        let in_request = matches!(self.exchanges.lock().stage, Stage::Body | Stage::Answer);
        phase >= Phase::Closing || (phase == Phase::Draining && in_request)
    }

    /// After `hyper` has ended: continues as a WebSocket, if the last exchange has become one.
    fn upgrade(&mut self) {
        let guard = self.exchanges.lock().upgraded.take();
        if let (Some(guard), Some(hyper)) = (guard, self.hyper.take()) {
            let Parts { io, read_buf, .. } = Pin::into_inner(hyper).into_parts();
            let max_bytes = self.exchanges.shared.settings.max_http_body_bytes();
            self.websocket = Some((WebSocket::new(io.into_inner(), read_buf, max_bytes), guard));
        }
    }

    /// Passes messages in both directions; ready when the WebSocket is closed.
    fn drive_websocket(&mut self) -> Poll<()> {
        let Some((websocket, guard)) = &mut self.websocket else { return Poll::Ready(()) };
        let exchanges = &self.exchanges;
        while exchanges.mailbox.has_permit() {
            let Poll::Ready(message) = websocket.poll_message() else { break };
            let Some(message) = message else {
                // The answer to the client's closing frame.
                let _ = websocket.poll_flush();
                return Poll::Ready(());
            };
            let (id, permit) = (guard.id(), Some(exchanges.mailbox.permit()));
            exchanges.lock().events.push(Event::Message { id, message, permit });
        }
        exchanges.receive_message(websocket.unfinished_bytes());
        loop {
            match websocket.poll_flush() {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(false) => return Poll::Ready(()),
                Poll::Ready(true) => {}
            }
            match exchanges.next_chunk() {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Some(chunk)) => websocket.write(chunk),
                Poll::Ready(None) => {
                    websocket.close();
                    return websocket.poll_flush().map(|_| ());
                }
            }
        }
    }

    /// When the current stage times out.
    fn deadline(&self) -> Option<Instant> {
        let settings = &self.exchanges.shared.settings;
        let state = self.exchanges.lock();
        match state.stage {
            Stage::Head => Some(state.since + settings.header_timeout),
            Stage::Idle => Some(state.since + settings.idle_http_timeout),
            // While the inbox is full, this side does not read: restart the timeout.
            Stage::Body if self.exchanges.shared.inbox.is_full() => {
                Some(Instant::now() + settings.header_timeout)
            }
            Stage::Body => Some(state.body_since + settings.receive_timeout(state.body_bytes)),
            Stage::Answer => None,
        }
    }
}

impl Future for Http1 {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        let waker = cx.waker().clone();
        this.pipe.set_waker(&waker);
        if this.work(&waker).is_ready() {
            return Poll::Ready(());
        }
        while let Some(deadline) = this.deadline() {
            if deadline <= Instant::now() {
                return Poll::Ready(());
            }
            if deadline < this.timer_at {
                this.timer_at = deadline;
                this.timer.as_mut().reset(deadline.into());
            }
            if this.timer.as_mut().poll(cx).is_pending() {
                break;
            }
            this.timer_at = deadline;
            this.timer.as_mut().reset(deadline.into());
        }
        Poll::Pending
    }
}

impl Drop for Http1 {
    fn drop(&mut self) {
        // This drops the guard of an open exchange, which emits a CANCEL event.
        self.hyper = None;
        self.websocket = None;
        let upgraded = self.exchanges.lock().upgraded.take();
        drop(upgraded);
        self.exchanges.shared.inbox.push_all(&mut self.exchanges.lock().events);
    }
}
