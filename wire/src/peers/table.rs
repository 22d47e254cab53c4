//! All links and file transfers of a `Wire`, by the numbers that Python gave them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::{Duration, Instant};

use fnv::{FnvHashMap, FnvHashSet};

use super::handshake::LINGER;
use super::outgoing::{Config, Outgoing};
use super::queue::Frame;

/// The statistics of one link.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LinkStatistics {
    pub is_up: bool,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    pub dropped_frames: u64,
    pub failures: u64,
    pub round_trip: Option<Duration>,
}

#[derive(Default)]
struct State {
    links: FnvHashMap<u64, Arc<Outgoing>>,
    /// Accepted links of other members, by their IDs.
    incoming: FnvHashMap<u64, Arc<IncomingCounters>>,
    /// IDs of files that are being sent.
    files: FnvHashSet<u64>,
    /// Number of link tasks that have not ended, including those of closed links.
    running_tasks: usize,
}

/// Counters of an accepted link.
#[derive(Debug, Default)]
pub struct IncomingCounters {
    pub sent_bytes: AtomicU64,
    pub received_bytes: AtomicU64,
}

/// The links and file transfers; see the module documentation.
#[derive(Default)]
pub struct Peers {
    state: Mutex<State>,
    ended: Condvar,
}

impl Peers {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a link, for which the caller starts a task; None if it is open already and only its configuration changed.
    pub fn open(
        &self,
        number: u64,
        config: Config,
        queue_bytes: usize,
        timeout: Duration,
    ) -> Option<Arc<Outgoing>> {
        let mut state = self.lock();
        if let Some(link) = state.links.get(&number) {
            link.replace(config, queue_bytes);
            return None;
        }
        let link = Outgoing::new(number, config, queue_bytes, timeout);
        state.links.insert(number, Arc::clone(&link));
        state.running_tasks += 1;
        Some(link)
    }

    /// The task of a link has ended.
    pub fn task_ended(&self) {
        let mut state = self.lock();
        state.running_tasks -= 1;
        if state.running_tasks == 0 {
            self.ended.notify_all();
        }
    }

    /// Closes a link, after sending its queue if that finishes by `deadline`.
    pub fn close(&self, number: u64, deadline: Instant) {
        if let Some(link) = self.lock().links.remove(&number) {
            link.close(deadline);
        }
    }

    /// Closes all links and waits for their tasks, until shortly after `deadline`.
    pub fn close_all(&self, deadline: Instant) {
        let mut state = self.lock();
        for (_, link) in state.links.drain() {
            link.close(deadline);
        }
        while state.running_tasks > 0 {
            let left = (deadline + LINGER).saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            state = self.ended.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Queues frames for their links. Frames for unknown links are dropped. The caller must wake the result.
    pub fn push(&self, frames: Vec<(u64, Frame)>) -> Vec<Waker> {
        let mut wakers: Vec<Waker> = Vec::new();
        let state = self.lock();
        let mut frames = frames.into_iter().peekable();
        while let Some((number, first)) = frames.next() {
            let rest = std::iter::from_fn(|| frames.next_if(|(next, _)| *next == number));
            let group = std::iter::once(first).chain(rest.map(|(_, frame)| frame));
            match state.links.get(&number) {
                Some(link) => wakers.extend(link.push(group)),
                None => group.for_each(drop),
            }
        }
        wakers
    }

    /// The statistics of all links: outgoing ones by number, accepted ones by ID.
    pub fn statistics(&self) -> Vec<(u64, LinkStatistics)> {
        let state = self.lock();
        let incoming = state.incoming.iter().map(|(id, counters)| {
            let statistics = LinkStatistics {
                is_up: true,
                sent_bytes: counters.sent_bytes.load(Ordering::Relaxed),
                received_bytes: counters.received_bytes.load(Ordering::Relaxed),
                dropped_frames: 0,
                failures: 0,
                round_trip: None,
            };
            (*id, statistics)
        });
        let links = state.links.iter().map(|(number, link)| {
            let counts = &link.statistics;
            let round_trip_ns = counts.round_trip_ns.load(Ordering::Relaxed);
            let statistics = LinkStatistics {
                is_up: counts.is_up.load(Ordering::Relaxed),
                sent_bytes: counts.sent_bytes.load(Ordering::Relaxed),
                received_bytes: counts.received_bytes.load(Ordering::Relaxed),
                dropped_frames: link.dropped(),
                failures: counts.failures.load(Ordering::Relaxed),
                round_trip: (round_trip_ns > 0).then(|| Duration::from_nanos(round_trip_ns)),
            };
            (*number, statistics)
        });
        incoming.chain(links).collect()
    }

    /// Adds an accepted link of another member.
    pub fn add_incoming(&self, id: u64, counters: &Arc<IncomingCounters>) {
        self.lock().incoming.insert(id, Arc::clone(counters));
    }

    /// Removes an accepted link.
    pub fn remove_incoming(&self, id: u64) {
        self.lock().incoming.remove(&id);
    }

    /// Reserves the ID of an outgoing file; false if a file with this ID is being sent.
    pub fn add_file(&self, id: u64) -> bool {
        self.lock().files.insert(id)
    }

    /// Releases the ID of an outgoing file.
    pub fn remove_file(&self, id: u64) {
        self.lock().files.remove(&id);
    }
}
