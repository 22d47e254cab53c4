//! The waiting of `Wire.poll` and the sending of `Wire.send`, whichever thread runs the tasks (`hub/driver.rs`).

use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use std::time::{Duration, Instant};

use tokio::task::yield_now;

use crate::hub::command::Command;
use crate::hub::driver::{Driver, LONGEST_ABSENCE};
use crate::hub::inbox::Taken;
use crate::hub::shared::Shared;
use crate::net::socket;
use crate::peers::queue::Frame;

/// A light turn has at most so many events and so many replies ...
const FEW: usize = 4;
/// ... and at most so many bytes, as `socket::traffic` counts them.
const FEW_BYTES: usize = 49_152;

/// The driver, and what is needed to tell light turns from others.
pub struct Turns {
    pub driver: Driver,
    /// `socket::traffic` at the end of the latest wait.
    traffic: AtomicU64,
}

impl Turns {
    pub fn new(driver: Driver) -> Self {
        Turns { driver, traffic: AtomicU64::new(0) }
    }

    /// As `Inbox::take`.
    pub fn take(&self, shared: &Shared, timeout: Duration, max: usize, defer: bool) -> Taken {
        let begun = Instant::now();
        let taken = match self.driver.lent() {
            Some(runtime) => runtime.run_until(shared.inbox.take_in_runtime(timeout, max, defer)),
            None => shared.inbox.take(timeout, max, defer),
        };
        if taken.resume_reading {
            shared.registry.wake_all();
        }
        // The tasks also work without events: they send large answers and files.
        let traffic = socket::traffic();
        let is_busy = traffic.wrapping_sub(self.traffic.swap(traffic, Ordering::Relaxed)) > FEW_BYTES as u64;
        if is_busy || taken.events.len() > FEW || begun.elapsed() > LONGEST_ABSENCE {
            self.driver.give_back();
        } else if !taken.events.is_empty() {
            self.driver.count_light_turn();
        }
        taken
    }

    /// Passes replies to their connections, and frames to their links.
    pub fn send(&self, shared: &Shared, commands: Vec<(u64, Command)>, frames: Vec<(u64, Frame)>) {
        let sizes = commands.iter().map(|(_, command)| command.size_bytes());
        let sizes = sizes.chain(frames.iter().map(|(_, frame)| frame.payload.len()));
        if commands.len() + frames.len() > FEW || sizes.sum::<usize>() > FEW_BYTES {
            self.driver.give_back();
        }
        let mut wakers = shared.peers.push(frames);
        wakers.extend(shared.dispatch(commands));
        let runtime = if wakers.is_empty() { None } else { self.driver.lent() };
        let wake = || wakers.into_iter().for_each(Waker::wake);
        match runtime {
            // Inside the runtime a wake needs no system call.
            Some(runtime) => runtime.run_until(async {
                wake();
                yield_now().await;
            }),
            None => wake(),
        }
    }
}
