//! The task of each outgoing link: it connects, reconnects after a failure, and reports both as events.

use std::collections::HashMap;
use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use tokio::io::AsyncWriteExt;
use tokio::runtime::Handle;

use super::error::PeerError;
use super::flow::{End, Flow};
use super::handshake::{self, LINK_PATH, LINK_PROTOCOL};
use super::incoming::linger;
use super::outgoing::{Config, Outgoing};
use crate::hub::event::{Event, Headers};
use crate::hub::shared::SharedRef;
use crate::net::address::Endpoint;
use crate::net::secure;
use crate::net::socket::Socket;
use crate::net::source::Source;
use crate::tls::reason::reason_of;

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Limit of unsent bytes in the kernel's buffer, in addition to those in flight.
const MAX_UNSENT_BYTES: u32 = 262_144;

/// Opens a link, or replaces the configuration of an open one.
pub fn open(shared: &SharedRef, runtime: &Handle, number: u64, config: Config, queue_bytes: usize) {
    let timeout = shared.settings.link_timeout;
    let Some(link) = shared.peers.open(number, config, queue_bytes, timeout) else { return };
    let shared = Arc::clone(shared);
    runtime.spawn(async move {
        run(&link, &shared).await;
        shared.peers.task_ended();
    });
}

/// Keeps the link up until it is closed.
async fn run(link: &Outgoing, shared: &SharedRef) {
    let mut backoff = Backoff::default();
    // The last error reported for each URL since the link was up, to suppress repeated events.
    let mut reported: HashMap<Arc<str>, String> = HashMap::new();
    let mut attempt = 0;
    while link.lock().closing.is_none() {
        let (config, generation) = link.config();
        let (url, endpoint) = &config.urls[attempt % config.urls.len()];
        attempt += 1;
        let connected =
            link.unless_changed(generation, connect(shared, url, endpoint, &config.headers)).await;
        let outcome = match connected {
            None => continue,
            Some(Err(error)) => Err(error),
            Some(Ok((socket, rest))) => {
                reported.clear();
                let started = Instant::now();
                let outcome = serve(link, shared, url, socket, rest, generation).await;
                if started.elapsed() >= BACKOFF_MAX {
                    backoff = Backoff::default();
                }
                outcome
            }
        };
        let Err(PeerError { text: reason, status }) = outcome else { continue };
        link.statistics.failures.fetch_add(1, Ordering::Relaxed);
        if reported.get(url) != Some(&reason) {
            reported.insert(Arc::clone(url), reason.clone());
            shared.inbox.push_all(&mut vec![Event::LinkDown { link: link.number, reason, status }]);
        }
        link.unless_changed(generation, tokio::time::sleep(backoff.next())).await;
    }
}

/// Serves one connection until it is lost, closed or replaced. The error is the reason for a loss.
async fn serve(
    link: &Outgoing,
    shared: &SharedRef,
    url: &Arc<str>,
    mut socket: Socket,
    rest: BytesMut,
    generation: u64,
) -> Result<(), PeerError> {
    socket.limit_unsent(MAX_UNSENT_BYTES);
    {
        let mut state = link.lock();
        state.drop_stale(Instant::now(), link.timeout);
        state.down_since = None;
        state.direct_socket = socket.duplicate();
    }
    link.statistics.is_up.store(true, Ordering::Relaxed);
    let number = link.number;
    shared.inbox.push_all(&mut vec![Event::LinkUp { link: number, url: Arc::clone(url) }]);
    let mut flow = Flow::new(link, shared, &mut socket, rest, generation);
    let ended = poll_fn(|cx| flow.poll(cx)).await;
    let mut batch = flow.batch;
    {
        let mut state = link.lock();
        state.direct_socket = None;
        if let Some((frame, _)) = state.partial.take() {
            state.queue.put_back(frame);
        }
        batch.unwritten().for_each(|frame| state.queue.put_back(frame));
        state.down_since = Some(Instant::now());
        state.is_idle = false;
    }
    link.statistics.is_up.store(false, Ordering::Relaxed);
    link.statistics.round_trip_ns.store(0, Ordering::Relaxed);
    match ended {
        End::Lost(reason) => Err(format!("the connection to {url} was lost: {reason}").into()),
        End::Silent => Err(format!("{url} has been silent for {:?}", shared.settings.link_timeout).into()),
        End::ClosedByPeer(status, text) => Err(PeerError::ended(url, status, &text)),
        End::Replaced => {
            let reason = format!("the link to {url} was replaced");
            shared.inbox.push_all(&mut vec![Event::LinkDown { link: number, reason, status: None }]);
            Ok(())
        }
        End::Closed => {
            linger(socket).await;
            Ok(())
        }
    }
}

/// Tries each source in turn, until the peer accepts the link or refuses it for another reason than its address.
async fn connect(
    shared: &SharedRef,
    url: &str,
    endpoint: &Endpoint,
    headers: &Headers,
) -> Result<(Socket, BytesMut), PeerError> {
    let (mut reasons, mut status) = (Vec::new(), None);
    for source in shared.sources.toward(&endpoint.address).await {
        match connect_from(shared, source, url, endpoint, headers).await {
            Ok(connected) => {
                shared.sources.accepted(&endpoint.address, source);
                return Ok(connected);
            }
            Err(error) if error.status.is_some_and(|status| status != secure::WRONG_ADDRESS) => {
                return Err(error);
            }
            Err(error) => {
                status = status.or(error.status);
                reasons.push(error.text);
            }
        }
    }
    reasons.dedup();
    Err(PeerError { text: reasons.join("; "), status })
}

/// Connects and performs the handshake. Returns the socket and any bytes received after the handshake.
async fn connect_from(
    shared: &SharedRef,
    source: Source,
    url: &str,
    endpoint: &Endpoint,
    headers: &Headers,
) -> Result<(Socket, BytesMut), PeerError> {
    let connecting = async {
        let mut socket = secure::connect(shared, endpoint, source)
            .await
            .map_err(|error| format!("cannot connect to {url}: {error}"))?;
        let fixed = format!("connection: upgrade\r\nupgrade: {LINK_PROTOCOL}\r\n");
        let request = handshake::request("GET", LINK_PATH, &endpoint.authority(), &fixed, headers);
        let lost = |error| format!("the connection to {url} was lost: {error}");
        socket.write_all(request.as_bytes()).await.map_err(|error| lost(reason_of(&error)))?;
        let mut buffer = BytesMut::with_capacity(4096);
        let response = handshake::read_response(&mut socket, &mut buffer).await.map_err(lost)?;
        if response.status != 101 {
            let text = handshake::read_text(&mut socket, &mut buffer, &response).await;
            return Err(PeerError::refused(url, response.status, &text));
        }
        if handshake::value_of(&response.headers, "upgrade") != Some(LINK_PROTOCOL) {
            return Err(format!("{url} has answered with another protocol").into());
        }
        Ok((socket, buffer))
    };
    let timeout = shared.settings.link_timeout;
    tokio::time::timeout(timeout, connecting)
        .await
        .unwrap_or_else(|_| Err(format!("{url} has not answered within {timeout:?}").into()))
}

/// Exponential backoff between attempts, with jitter.
struct Backoff {
    next: Duration,
    random: RandomState,
}

impl Default for Backoff {
    fn default() -> Self {
        Backoff { next: BACKOFF_MIN, random: RandomState::new() }
    }
}

impl Backoff {
    /// The next delay, between half of the nominal one and all of it.
    fn next(&mut self) -> Duration {
        let nominal = self.next;
        self.next = (2 * nominal).min(BACKOFF_MAX);
        // The random keys of a `RandomState` are good enough to keep two members from retrying in step.
        let random = self.random.hash_one(nominal) as u32;
        self.random = RandomState::new();
        nominal / 2 + (nominal / 2).mul_f64(f64::from(random) / f64::from(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_to_its_limit_and_varies() {
        let mut backoff = Backoff::default();
        for nominal_ms in [50, 100, 200, 400, 800, 1600, 2000, 2000] {
            let nominal = Duration::from_millis(nominal_ms);
            let next = backoff.next();
            assert!(nominal / 2 <= next && next <= nominal, "{next:?} of {nominal:?}");
        }
        let times: Vec<Duration> = (0..20).map(|_| backoff.next()).collect();
        assert!(times.iter().any(|time| *time != times[0]));
    }
}
