//! When a long read yields its processor (`docs/adr/0024-long-work-yields.md`).
//!
//! Linux lets a running thread finish its time slice of some milliseconds before a thread that was just woken.
//! A put wakes several threads in turn, so beside a long read it would wait for several slices.

use std::time::{Duration, Instant};

/// The time between two yields while no other thread wants the processor. A yield then takes less than 1 µs.
const INTERVAL: Duration = Duration::from_micros(50);
/// After a yield, the read runs for at least one part in so many of the time that it has waited. Otherwise a
/// program that never sleeps would get a whole time slice for each `INTERVAL` of the read.
const WAIT_PER_RUN: u32 = 4;

/// The time of the next yield.
#[derive(Default)]
pub struct Pace {
    due: Option<Instant>,
}

impl Pace {
    /// Calls `yield_now` if it is due. That function returns the time after the yield.
    pub fn step(&mut self, now: Instant, yield_now: impl FnOnce() -> Instant) {
        if self.due.is_none_or(|due| now >= due) {
            let resumed = yield_now();
            self.due = Some(resumed + INTERVAL.max((resumed - now) / WAIT_PER_RUN));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The yields of a read that needs 30 ms in steps of 10 µs, and the time that it takes.
    fn read_with_yields_of(wait: Duration) -> (u32, Duration) {
        let (mut pace, started, mut yields) = (Pace::default(), Instant::now(), 0);
        let mut now = started;
        for _ in 0..3000 {
            pace.step(now, || {
                (yields, now) = (yields + 1, now + wait);
                now
            });
            now += Duration::from_micros(10);
        }
        (yields, now - started)
    }

    #[test]
    fn a_read_yields_once_in_each_interval() {
        assert_eq!(read_with_yields_of(Duration::ZERO).0, 600);
        assert_eq!(read_with_yields_of(Duration::from_micros(100)).0, 600);
    }

    #[test]
    fn a_read_keeps_a_fifth_of_a_processor_beside_a_program_that_never_sleeps() {
        assert_eq!(read_with_yields_of(Duration::from_millis(4)).1, Duration::from_millis(150));
    }
}
