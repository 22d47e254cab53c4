//! Whether a thread may spin instead of sleeping between two requests of a single client.
//!
//! Waking a thread takes longer than the work it is woken for. Spinning yields the processor to any other thread. When
//! another thread took it, spinning stops for [`CONTENTION_PAUSE`]: on a loaded machine a spinning thread is
//! descheduled just when work arrives for it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// How long to spin after an event: the time a client needs between two requests, or a fast disk for a sync.
pub const SPIN_LIMIT: Duration = Duration::from_micros(300);

/// A yield that takes longer than this means that another thread used the processor.
const CONTENDED_YIELD: Duration = Duration::from_micros(60);
/// How long nothing spins after such a yield.
const CONTENTION_PAUSE: Duration = Duration::from_millis(50);

/// Whether the machine has idle processors, measured by how long a yield takes.
#[derive(Debug)]
pub struct SpareCpu {
    started: Instant,
    /// Nanoseconds since `started` until which the processors count as contended.
    contended_until: AtomicU64,
}

impl Default for SpareCpu {
    fn default() -> Self {
        SpareCpu { started: Instant::now(), contended_until: AtomicU64::new(0) }
    }
}

impl SpareCpu {
    /// Nanoseconds since `started`.
    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Whether a thread may spin instead of sleeping.
    pub fn is_available(&self) -> bool {
        self.now() >= self.contended_until.load(Ordering::Relaxed)
    }

    /// Yields the processor; false if another thread used it.
    pub fn yield_now(&self) -> bool {
        let before = Instant::now();
        std::thread::yield_now();
        let is_available = before.elapsed() < CONTENDED_YIELD;
        if !is_available {
            self.contended_until.store(self.now() + CONTENTION_PAUSE.as_nanos() as u64, Ordering::Relaxed);
        }
        is_available
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_spins_while_processors_are_contended() {
        let spare_cpu = SpareCpu::default();
        assert!(spare_cpu.is_available());
        spare_cpu.contended_until.store(u64::MAX, Ordering::Relaxed);
        assert!(!spare_cpu.is_available());
    }
}
