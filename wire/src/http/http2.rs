//! One HTTP/2 connection: a single task that owns the `h2` connection and all its streams.
//!
//! The task wakes when the socket is ready, a command arrives or a timer fires. It then repeats until nothing
//! is left to do: pass commands to `h2`, drive `h2`, read requests. Finally it publishes all events and
//! flushes all frames in one batch each. The work is proportional to the activity, not to the number of open
//! streams.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use h2::server::{Builder, Connection, Handshake};
use h2::{Ping, PingPong, Reason};
use tokio::time::Sleep;

use crate::http::frames;
use crate::http::h2_streams::Streams;
use crate::hub::command::Command;
use crate::hub::counters::Counters;
use crate::hub::event::{Event, Origin};
use crate::hub::registry::{Mailbox, Phase};
use crate::hub::shared::SharedRef;
use crate::net::limits::{Payload, PingPolicy};
use crate::net::pipe::{Pipe, PipeEnd};

/// Events of resets that may wait for Python.
const MAX_RESET_EVENTS: usize = 64;

enum Stage {
    Handshaking(Box<Handshake<PipeEnd, Payload>>),
    Open(Box<Connection<PipeEnd, Payload>>),
}

/// The future of a connection; ready when the connection has ended.
pub struct Http2 {
    shared: SharedRef,
    pipe: Arc<Pipe>,
    origin: Arc<Origin>,
    mailbox: Arc<Mailbox>,
    stage: Stage,
    streams: Streams,
    commands: Vec<(u32, Command)>,
    touched: Vec<u32>,
    ping_policy: PingPolicy,
    draining: bool,
    /// Time limit for the handshake, or for the rest of an incomplete header block.
    header_deadline: Option<Instant>,
    ping_pong: Option<PingPong>,
    last_received: Instant,
    pinged: Option<Instant>,
    timer: Pin<Box<Sleep>>,
    timer_at: Instant,
}

impl Http2 {
    /// A connection that began with the HTTP/2 preface.
    pub fn new(
        shared: SharedRef,
        pipe: Arc<Pipe>,
        origin: Arc<Origin>,
        number: u64,
        mailbox: Arc<Mailbox>,
    ) -> Self {
        let settings = &shared.settings;
        let handshake = Builder::new()
            .initial_window_size(settings.stream_window_bytes())
            .initial_connection_window_size(settings.connection_window_bytes())
            .max_concurrent_streams(settings.max_concurrent_streams)
            .max_header_list_size(settings.max_header_bytes)
            // More resets in one read are an attack; fewer can come from a client whose calls timed out while
            // the server was busy.
            .max_pending_accept_reset_streams(256)
            .handshake(pipe.end());
        let now = Instant::now();
        let timer_at = now + settings.header_timeout;
        Http2 {
            ping_policy: PingPolicy::new(settings.keepalive_min_time),
            streams: Streams::new(Arc::clone(&shared), Arc::clone(&origin), number, Arc::clone(&mailbox)),
            stage: Stage::Handshaking(Box::new(handshake)),
            commands: Vec::new(),
            touched: Vec::new(),
            draining: false,
            header_deadline: Some(timer_at),
            ping_pong: None,
            last_received: now,
            pinged: None,
            timer: Box::pin(tokio::time::sleep_until(timer_at.into())),
            timer_at,
            shared,
            pipe,
            origin,
            mailbox,
        }
    }

    /// The GOAWAY for a client that exceeds a memory limit.
    const OVERLOADED: (Reason, &'static [u8]) = (Reason::ENHANCE_YOUR_CALM, b"too_much_held");

    /// Does everything that is possible now; ready when the connection has ended.
    fn work(&mut self, waker: &Waker) -> Poll<()> {
        let now = Instant::now();
        let phase = self.mailbox.collect(waker, &mut self.commands);
        if phase >= Phase::Overloaded {
            let is_overload = phase == Phase::Overloaded;
            self.go_away(Some(if is_overload { Self::OVERLOADED } else { (Reason::NO_ERROR, b"") }));
            return Poll::Ready(());
        }
        if let Stage::Handshaking(handshake) = &mut self.stage {
            match Pin::new(handshake).poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Pending if self.header_deadline.is_some_and(|deadline| deadline <= now) => {
                    return Poll::Ready(());
                }
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Err(_)) => return Poll::Ready(()),
                Poll::Ready(Ok(mut connection)) => {
                    self.ping_pong = connection.ping_pong();
                    self.stage = Stage::Open(Box::new(connection));
                }
            }
        }
        if phase >= Phase::Draining && !self.draining {
            self.draining = true;
            self.go_away(None);
        }
        if !self.commands.is_empty() {
            self.shared.shed();
        }
        let mut commands = std::mem::take(&mut self.commands);
        for (stream, command) in commands.drain(..) {
            self.streams.apply(stream, command);
        }
        self.commands = commands;
        loop {
            if self.drive(now).is_ready() {
                return Poll::Ready(());
            }
            self.streams.expire(now);
            if self.pinged.is_some_and(|pinged| pinged + self.shared.settings.keepalive_timeout <= now) {
                return Poll::Ready(());
            }
            let pinged = self.ping_if_idle(now);
            if !self.streams.take_needs_drive() && !pinged {
                break;
            }
        }
        self.streams.update_flow_control();
        Poll::Pending
    }

    /// Drives `h2`, which reads, writes and accepts new streams; then handles the streams that received
    /// frames.
    fn drive(&mut self, now: Instant) -> Poll<()> {
        let Stage::Open(connection) = &mut self.stage else { return Poll::Pending };
        let mut cx = Context::from_waker(Waker::noop());
        self.streams.begin_drive(now);
        loop {
            match connection.poll_accept(&mut cx) {
                Poll::Pending => break,
                Poll::Ready(Some(Ok((request, respond)))) => self.streams.accept(request, respond, now),
                Poll::Ready(Some(Err(error))) => {
                    if error.is_go_away() && error.is_library() {
                        Counters::add(&self.shared.counters.goaways_sent_total, 1);
                        self.report_end(error.reason().unwrap_or(Reason::PROTOCOL_ERROR), b"");
                    }
                    return Poll::Ready(());
                }
                Poll::Ready(None) => return Poll::Ready(()),
            }
        }
        let activity = self.pipe.take_activity(&mut self.touched);
        self.count_resets(activity.resets);
        let mut touched = std::mem::take(&mut self.touched);
        for stream in touched.drain(..) {
            self.streams.touch(stream);
        }
        self.touched = touched;
        self.streams.resume_reading();
        if activity.received {
            self.last_received = now;
            self.pinged = None;
        }
        self.header_deadline = match (activity.in_headers, self.header_deadline) {
            (false, _) => None,
            (true, Some(deadline)) => Some(deadline),
            (true, None) => Some(now + self.shared.settings.header_timeout),
        };
        if self.header_deadline.is_some_and(|deadline| deadline <= now) {
            self.go_away(Some((Reason::ENHANCE_YOUR_CALM, b"headers_too_slow")));
            return Poll::Ready(());
        }
        // Clients may send a ping for each part of an answer, to measure the round trip.
        if self.pipe.take_sent_payload() {
            self.ping_policy.reset_strikes();
        }
        for _ in 0..activity.seen.pings {
            if !self.ping_policy.allows(now, self.streams.any_open()) {
                self.go_away(Some((Reason::ENHANCE_YOUR_CALM, b"too_many_pings")));
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }

    /// Sends GOAWAY: a graceful one, or a final one with the debug data that gRPC clients evaluate.
    fn go_away(&mut self, fault: Option<(Reason, &[u8])>) {
        let Stage::Open(connection) = &mut self.stage else { return };
        Counters::add(&self.shared.counters.goaways_sent_total, 1);
        match fault {
            None => connection.graceful_shutdown(),
            Some((reason, debug)) => {
                self.pipe.append(|newest| frames::goaway(newest, reason.into(), debug));
                self.report_end(reason, debug);
            }
        }
    }

    fn count_resets(&self, resets: Vec<(u32, u32)>) {
        for (stream, code) in resets {
            Counters::add(&self.shared.counters.streams_reset_total, 1);
            self.report(stream, || format!("{0:?}: {0}", Reason::from(code)));
        }
    }

    /// Reports a GOAWAY that ends all streams because of an error.
    fn report_end(&self, reason: Reason, debug: &[u8]) {
        if reason != Reason::NO_ERROR {
            let detail =
                if debug.is_empty() { reason.description().into() } else { String::from_utf8_lossy(debug) };
            self.report(0, || format!("{reason:?}: {detail}"));
        }
    }

    /// The counters are complete; the events are for the log, which has a limit of its own.
    fn report(&self, stream: u32, reason: impl FnOnce() -> String) {
        if Arc::strong_count(&self.shared.waiting_resets) <= MAX_RESET_EVENTS {
            let (origin, waiting) = (Arc::clone(&self.origin), Arc::clone(&self.shared.waiting_resets));
            self.shared.inbox.push_all(&mut vec![Event::Reset { origin, stream, reason: reason(), waiting }]);
        }
    }

    /// Pings an idle client; true if `h2` must be driven to send the ping.
    fn ping_if_idle(&mut self, now: Instant) -> bool {
        let Some(ping_pong) = &mut self.ping_pong else { return false };
        if self.pinged.is_some() || self.last_received + self.shared.settings.keepalive_interval > now {
            return false;
        }
        // The pong of the previous ping must be taken before the next ping can be sent.
        let _ = ping_pong.poll_pong(&mut Context::from_waker(Waker::noop()));
        let sent = ping_pong.send_ping(Ping::opaque()).is_ok();
        // Start the timeout even if `h2` could not accept the ping.
        self.pinged = Some(now);
        sent
    }

    /// When the timer must wake the task.
    fn next_deadline(&self) -> Instant {
        let settings = &self.shared.settings;
        let silent = match self.pinged {
            Some(pinged) => pinged + settings.keepalive_timeout,
            None => self.last_received + settings.keepalive_interval,
        };
        [self.header_deadline, self.streams.next_deadline()].into_iter().flatten().fold(silent, Instant::min)
    }
}

impl Future for Http2 {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        this.pipe.set_waker(cx.waker());
        loop {
            let over = this.work(cx.waker()).is_ready();
            this.streams.publish();
            let again = this.pipe.flush();
            if over {
                return Poll::Ready(());
            }
            if again {
                continue;
            }
            // The timer is reset only to an earlier time, and may then fire too early; this avoids a reset
            // for each call.
            let next = this.next_deadline();
            if next < this.timer_at {
                this.timer_at = next;
                this.timer.as_mut().reset(next.into());
            }
            if this.timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            this.timer_at = next.max(Instant::now());
            this.timer.as_mut().reset(this.timer_at.into());
        }
    }
}

impl Drop for Http2 {
    fn drop(&mut self) {
        self.count_resets(self.pipe.take_activity(&mut Vec::new()).resets);
        self.streams.end();
    }
}
