//! Counters and gauges for metrics.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// Counters since the start; `*_open` are gauges.
#[derive(Debug, Default)]
pub struct Counters {
    pub connections_total: AtomicU64,
    pub connections_open: AtomicI64,
    pub streams_open: AtomicI64,
    pub bytes_received_total: AtomicU64,
    pub bytes_sent_total: AtomicU64,
    pub requests_refused_total: AtomicU64,
    pub streams_reset_total: AtomicU64,
    pub goaways_sent_total: AtomicU64,
    pub connections_refused_total: AtomicU64,
    pub connections_shed_total: AtomicU64,
    pub handshakes_refused_total: AtomicU64,
}

impl Counters {
    /// Adds to a counter, without ordering guarantees.
    pub fn add(counter: &AtomicU64, number: u64) {
        counter.fetch_add(number, Ordering::Relaxed);
    }
}
