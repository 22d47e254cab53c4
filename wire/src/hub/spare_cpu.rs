//! Whether a thread may spin instead of sleeping between two requests of a single client.
//!
//! Waking a thread takes longer than the work it is woken for. Spinning yields the processor to any other thread. When
//! another thread took it, spinning stops for [`CONTENTION_PAUSE`]: on a loaded machine a spinning thread is
//! descheduled just when work arrives for it.
//!
//! A thread that sends a large response yields, too, so that the threads of a small request need not wait for the
//! end of its time slice (`docs/adr/0024-long-work-yields.md`).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// How long to spin after an event: the time a client needs between two requests, or a fast disk for a sync.
pub const SPIN_LIMIT: Duration = Duration::from_micros(300);

/// A yield that takes longer than this means that another thread used the processor.
const CONTENDED_YIELD: Duration = Duration::from_micros(60);
/// How long nothing spins after such a yield.
const CONTENTION_PAUSE: Duration = Duration::from_millis(50);
/// After [`SpareCpu::share`], the thread runs for at least one part in so many of the time that it has waited.
const WAIT_PER_RUN: u64 = 4;

/// Whether the machine has idle processors, measured by how long a yield takes.
#[derive(Debug)]
pub struct SpareCpu {
    started: Instant,
    /// Nanoseconds since `started` until which the processors count as contended.
    contended_until: AtomicU64,
    /// Nanoseconds since `started` until which `share` does not yield.
    kept_until: AtomicU64,
}

impl Default for SpareCpu {
    fn default() -> Self {
        SpareCpu {
            started: Instant::now(),
            contended_until: AtomicU64::new(0),
            kept_until: AtomicU64::new(0),
        }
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

    /// Yields in the middle of long work, but not so often that a program that never sleeps could starve it.
    pub fn share(&self) {
        self.share_at(self.now(), || {
            std::thread::yield_now();
            self.now()
        });
    }

    /// `yield_now` returns the time after the yield.
    fn share_at(&self, now: u64, yield_now: impl FnOnce() -> u64) {
        if now >= self.kept_until.load(Ordering::Relaxed) {
            let resumed = yield_now();
            self.kept_until.store(resumed + (resumed - now) / WAIT_PER_RUN, Ordering::Relaxed);
        }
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

    #[test]
    fn long_work_runs_for_a_quarter_of_the_time_that_it_has_waited() {
        let (spare_cpu, mut yielded_at) = (SpareCpu::default(), Vec::new());
        for (now, wait) in [(0, 4000), (4999, 0), (5000, 0), (5001, 0)] {
            spare_cpu.share_at(now, || {
                yielded_at.push(now);
                now + wait
            });
        }
        assert_eq!(yielded_at, [0, 5000, 5001]);
    }
}
