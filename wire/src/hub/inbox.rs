//! The queue of events for `Wire.poll`. A batch takes the lock once, in either direction.
//!
//! The queue never refuses an event. Once it holds `max_bytes`, [`Inbox::is_full`] is true and connections
//! stop reading from their sockets until Python has taken half of it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use tokio::task::yield_now;

use crate::hub::event::Event;
use crate::hub::spare_cpu::{SPIN_LIMIT, SpareCpu};

#[derive(Default)]
struct Queue {
    events: VecDeque<Event>,
    /// How many of them are not deferrable.
    urgent: usize,
    bytes: usize,
    waiter: Waiter,
    /// Of a waiter in [`Inbox::take_in_runtime`].
    waker: Option<Waker>,
}

/// What the thread in [`Inbox::take`] waits for.
#[derive(Default, Clone, Copy, PartialEq)]
enum Waiter {
    #[default]
    None,
    AnyEvent,
    UrgentEvent,
}

impl Waiter {
    fn of(defer: bool) -> Self {
        if defer { Waiter::UrgentEvent } else { Waiter::AnyEvent }
    }
}

impl Queue {
    /// The number of events that end a wait.
    fn news(&self, defer: bool) -> usize {
        if defer { self.urgent } else { self.events.len() }
    }
}

/// The event queue; see the module documentation.
pub struct Inbox {
    queue: Mutex<Queue>,
    arrived: Condvar,
    /// The length of the queue, and how many of its events are urgent, readable without the lock by a spinning
    /// thread.
    count: AtomicUsize,
    urgent: AtomicUsize,
    /// The last wait was shorter than `SPIN_LIMIT`, so the next one is likely to be short too.
    last_wait_was_short: AtomicBool,
    full: AtomicBool,
    max_bytes: usize,
    pub spare_cpu: SpareCpu,
}

/// What [`Inbox::take`] returns.
pub struct Taken {
    pub events: VecDeque<Event>,
    /// The inbox was full and no longer is: connections may read again.
    pub resume_reading: bool,
}

impl Inbox {
    /// An empty inbox that is full at `max_bytes`.
    pub fn new(max_bytes: usize) -> Self {
        Inbox {
            queue: Mutex::new(Queue::default()),
            arrived: Condvar::new(),
            count: AtomicUsize::new(0),
            urgent: AtomicUsize::new(0),
            last_wait_was_short: AtomicBool::new(false),
            full: AtomicBool::new(false),
            max_bytes,
            spare_cpu: SpareCpu::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// True while connections must not read.
    pub fn is_full(&self) -> bool {
        self.full.load(Ordering::Acquire)
    }

    /// Number of queued events.
    pub fn len(&self) -> usize {
        self.lock().events.len()
    }

    /// Moves all of `events` to the end of the queue.
    pub fn push_all(&self, events: &mut Vec<Event>) {
        if events.is_empty() {
            return;
        }
        let bytes: usize = events.iter().map(Event::size_bytes).sum();
        let urgent = events.iter().filter(|event| !event.is_deferrable()).count();
        let mut queue = self.lock();
        queue.events.extend(events.drain(..));
        queue.urgent += urgent;
        queue.bytes += bytes;
        self.publish_counts(&queue);
        if queue.bytes >= self.max_bytes {
            self.full.store(true, Ordering::Release);
        }
        let is_awaited = match queue.waiter {
            Waiter::None => false,
            Waiter::AnyEvent => true,
            Waiter::UrgentEvent => urgent > 0,
        };
        if is_awaited {
            // Each notification is a system call, and the waiter may not get a processor before the next event.
            queue.waiter = Waiter::None;
            let waker = queue.waker.take();
            drop(queue);
            waker.map_or_else(|| self.arrived.notify_one(), Waker::wake);
        }
    }

    fn publish_counts(&self, queue: &Queue) {
        self.count.store(queue.events.len(), Ordering::Release);
        self.urgent.store(queue.urgent, Ordering::Release);
    }

    /// Waits for an event, at most `timeout`, then takes the oldest `max` events. With `defer`, deferrable events do
    /// not end the wait. It is set when a client was answered, whose next request is likely to come soon.
    pub fn take(&self, timeout: Duration, max: usize, defer: bool) -> Taken {
        let started = Instant::now();
        if !timeout.is_zero() && self.may_spin(defer) {
            while self.spins(started, defer) {}
        }
        let mut queue = self.lock();
        if queue.news(defer) == 0 && !timeout.is_zero() {
            let deadline = started + timeout;
            queue.waiter = Waiter::of(defer);
            while queue.news(defer) == 0 {
                let left = deadline.saturating_duration_since(Instant::now());
                if left.is_zero() {
                    break;
                }
                queue = self.arrived.wait_timeout(queue, left).unwrap_or_else(PoisonError::into_inner).0;
            }
        }
        self.take_from(queue, started, max)
    }

    /// As [`Inbox::take`], for the thread that runs the tasks. They get a turn even if it need not wait. A timeout
    /// is rounded up to whole milliseconds.
    pub async fn take_in_runtime(&self, timeout: Duration, max: usize, defer: bool) -> Taken {
        let started = Instant::now();
        if timeout.is_zero() || self.has_news(defer) {
            run_ready_tasks().await;
        } else {
            if self.may_spin(defer) {
                while self.spins(started, defer) {
                    run_ready_tasks().await;
                }
            }
            let arrival = poll_fn(|context| {
                let mut queue = self.lock();
                if queue.news(defer) > 0 {
                    return Poll::Ready(());
                }
                (queue.waiter, queue.waker) = (Waiter::of(defer), Some(context.waker().clone()));
                Poll::Pending
            });
            // After the timeout it takes what is there, too.
            let _ = tokio::time::timeout(timeout.saturating_sub(started.elapsed()), arrival).await;
        }
        self.take_from(self.lock(), started, max)
    }

    /// Ends a wait that began at `started`.
    fn take_from(&self, mut queue: MutexGuard<'_, Queue>, started: Instant, max: usize) -> Taken {
        (queue.waiter, queue.waker) = (Waiter::None, None);
        if !queue.events.is_empty() {
            self.last_wait_was_short.store(started.elapsed() < SPIN_LIMIT, Ordering::Relaxed);
        }
        let events = if queue.events.len() <= max {
            queue.bytes = 0;
            queue.urgent = 0;
            std::mem::take(&mut queue.events)
        } else {
            let events: VecDeque<Event> = queue.events.drain(..max).collect();
            queue.bytes -= events.iter().map(Event::size_bytes).sum::<usize>();
            queue.urgent -= events.iter().filter(|event| !event.is_deferrable()).count();
            events
        };
        self.publish_counts(&queue);
        // Hysteresis: between half full and full the flag does not change.
        let resume_reading = queue.bytes <= self.max_bytes / 2 && self.full.swap(false, Ordering::AcqRel);
        Taken { events, resume_reading }
    }

    fn has_news(&self, defer: bool) -> bool {
        (if defer { &self.urgent } else { &self.count }).load(Ordering::Acquire) > 0
    }

    /// Whether a wait begins with spinning: a wake-up takes longer than a single client needs between two
    /// requests, and longer than a fast disk needs for a sync.
    fn may_spin(&self, defer: bool) -> bool {
        (defer || self.last_wait_was_short.load(Ordering::Relaxed)) && self.spare_cpu.is_available()
    }

    /// One step of spinning, which yields to other threads; false when it has to end.
    fn spins(&self, started: Instant, defer: bool) -> bool {
        !self.has_news(defer) && started.elapsed() < SPIN_LIMIT && self.spare_cpu.yield_now()
    }
}

/// The first round of the runtime finds the sockets that are ready, and the second runs their tasks.
async fn run_ready_tasks() {
    yield_now().await;
    yield_now().await;
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;
    use crate::hub::event::DEFERRABLE_FRAME;

    fn message(id: u64, size: usize) -> Event {
        Event::Message { id, message: Bytes::from(vec![0; size]), permit: None }
    }

    fn ids(taken: &Taken) -> Vec<u64> {
        taken.events.iter().map(|event| if let Event::Message { id, .. } = event { *id } else { 0 }).collect()
    }

    #[test]
    fn events_leave_in_order_and_at_most_max() {
        let inbox = Inbox::new(1 << 20);
        inbox.push_all(&mut vec![message(1, 0), message(2, 0), message(3, 0)]);
        assert_eq!(ids(&inbox.take(Duration::ZERO, 2, false)), [1, 2]);
        assert_eq!(ids(&inbox.take(Duration::ZERO, 2, false)), [3]);
        assert!(inbox.take(Duration::from_millis(1), 2, false).events.is_empty());
    }

    #[test]
    fn a_spinning_waiter_sees_arrivals_and_keeps_its_timeout() {
        let inbox = Arc::new(Inbox::new(1 << 20));
        inbox.push_all(&mut vec![message(1, 0)]);
        assert_eq!(ids(&inbox.take(Duration::from_secs(1), 9, false)), [1]);
        assert!(inbox.last_wait_was_short.load(Ordering::Relaxed));
        let other = Arc::clone(&inbox);
        let thread = std::thread::spawn(move || other.push_all(&mut vec![message(2, 0)]));
        assert_eq!(ids(&inbox.take(Duration::from_secs(30), 9, false)), [2]);
        thread.join().unwrap();
        let started = Instant::now();
        assert!(inbox.take(Duration::from_millis(20), 9, false).events.is_empty());
        assert!(started.elapsed() >= Duration::from_millis(20));
    }

    #[test]
    fn a_deferrable_event_does_not_end_the_wait_but_is_taken_with_the_next() {
        let frame = |first: u8| Event::FrameIn { id: 1, frame: Bytes::from(vec![first, 1]) };
        let inbox = Arc::new(Inbox::new(1 << 20));
        inbox.push_all(&mut vec![frame(DEFERRABLE_FRAME)]);
        let started = Instant::now();
        let other = Arc::clone(&inbox);
        let thread = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(20));
            other.push_all(&mut vec![frame(8)]);
        });
        assert_eq!(inbox.take(Duration::from_secs(30), 10, true).events.len(), 2);
        assert!(started.elapsed() >= Duration::from_millis(20));
        thread.join().unwrap();
        // It ends a wait for any event, and the wait for urgent ones has an end.
        inbox.push_all(&mut vec![frame(DEFERRABLE_FRAME), frame(DEFERRABLE_FRAME)]);
        assert_eq!(inbox.take(Duration::from_secs(30), 1, false).events.len(), 1);
        assert_eq!(inbox.take(Duration::from_millis(1), 10, true).events.len(), 1);
    }

    #[test]
    fn full_until_half_is_taken() {
        let inbox = Inbox::new(10_000);
        inbox.push_all(&mut (1..=4).map(|id| message(id, 2_500)).collect());
        assert!(inbox.is_full());
        assert!(!inbox.take(Duration::ZERO, 1, false).resume_reading);
        assert!(inbox.is_full());
        assert!(inbox.take(Duration::ZERO, 2, false).resume_reading);
        assert!(!inbox.is_full());
    }

    #[test]
    fn an_arrival_ends_the_wait() {
        let inbox = Arc::new(Inbox::new(1 << 20));
        let other = Arc::clone(&inbox);
        let thread = std::thread::spawn(move || other.push_all(&mut vec![Event::Posted(7)]));
        assert_eq!(inbox.take(Duration::from_secs(30), 10, false).events.len(), 1);
        thread.join().unwrap();
    }
}
