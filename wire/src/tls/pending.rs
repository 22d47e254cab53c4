//! Limits the handshakes of clients that have stopped, perhaps on purpose. Above the limit, the oldest ones end.
//!
//! Young ones are spared. After a restart thousands of hosts connect at once, and each one that is cut off comes again.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

#[derive(Default)]
struct State {
    next: u64,
    /// When each has begun. Dropping a sender ends its handshake.
    running: BTreeMap<u64, (Instant, oneshot::Sender<()>)>,
}

/// The running handshakes.
#[derive(Default)]
pub struct Handshakes {
    state: Mutex<State>,
    /// Shared by the events of refused handshakes that wait for Python, so that they can be counted.
    pub refused: Arc<()>,
}

/// A handshake's entry, removed when dropped.
pub struct Entry<'a> {
    all: &'a Handshakes,
    number: u64,
}

impl Handshakes {
    /// The limit.
    pub const MAX: usize = 1024;

    /// Adds a handshake. The receiver is ready when it must end. Those younger than `grace` do not end.
    pub fn begin(&self, now: Instant, grace: Duration) -> (Entry<'_>, oneshot::Receiver<()>) {
        let (sender, ended) = oneshot::channel();
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.next += 1;
        let number = state.next;
        state.running.insert(number, (now, sender));
        while state.running.len() > Self::MAX
            && state.running.first_key_value().is_some_and(|(_, (begun, _))| now - *begun >= grace)
        {
            state.running.pop_first();
        }
        (Entry { all: self, number }, ended)
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.all.state.lock().unwrap_or_else(PoisonError::into_inner).running.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(3);

    #[test]
    fn at_the_limit_the_oldest_handshake_ends() {
        let (all, now) = (Handshakes::default(), Instant::now());
        let mut running: Vec<_> = (0..Handshakes::MAX).map(|_| all.begin(now, GRACE)).collect();
        assert!(
            running.iter_mut().all(|(_, ended)| ended.try_recv() == Err(oneshot::error::TryRecvError::Empty))
        );
        drop(running.remove(5));
        let _sixth = all.begin(now + GRACE, GRACE);
        assert_eq!(running[0].1.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        let _seventh = all.begin(now + GRACE, GRACE);
        assert_eq!(running[0].1.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert_eq!(running[1].1.try_recv(), Err(oneshot::error::TryRecvError::Empty));
    }

    #[test]
    fn handshakes_above_the_limit_end_only_after_the_grace() {
        let (all, now) = (Handshakes::default(), Instant::now());
        let mut running: Vec<_> = (0..3 * Handshakes::MAX).map(|_| all.begin(now, GRACE)).collect();
        let mut count_ended = || {
            let ended = running.iter_mut().map(|(_, ended)| ended.try_recv());
            ended.filter(|result| *result == Err(oneshot::error::TryRecvError::Closed)).count()
        };
        assert_eq!(count_ended(), 0);
        let _later = all.begin(now + GRACE, GRACE);
        assert_eq!(count_ended(), 2 * Handshakes::MAX + 1);
    }
}
