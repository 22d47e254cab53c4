//! The open connections, each with a mailbox of commands that its task collects when it is woken.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::{Duration, Instant};

use fnv::FnvHashMap;

use crate::hub::command::{Command, connection_of, stream_of};
use crate::hub::settings::Settings;
use crate::net::limits::{Gauge, Held};

/// The phase of a connection's life that the server asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Phase {
    /// Serve.
    #[default]
    Serving,
    /// Accept no new requests, finish the open ones.
    Draining,
    /// Python no longer polls: end requests that wait for an answer. Answers already given are still sent.
    Closing,
    /// End now: this connection holds too much memory, or the most of all while their total exceeds its
    /// limit.
    Overloaded,
    /// End now.
    Ending,
}

#[derive(Default)]
struct Pending {
    commands: Vec<(u32, Command)>,
    /// Size of `commands`, included in the connection's unsent bytes.
    bytes: usize,
    waker: Option<Waker>,
    phase: Phase,
}

/// Commands for one connection, each with its stream number.
#[derive(Default)]
pub struct Mailbox {
    pending: Mutex<Pending>,
    /// Memory held for the connection. The connection's task updates these gauges.
    pub held: Held,
    /// Messages of its streams that Python has not taken yet.
    waiting: AtomicUsize,
}

/// Permits one message to wait for Python; released when dropped.
pub struct Permit(Arc<Mailbox>);

impl Drop for Permit {
    fn drop(&mut self) {
        if self.0.waiting.fetch_sub(1, Ordering::AcqRel) == Mailbox::MAX_WAITING / 2 {
            self.0.wake();
        }
    }
}

impl Mailbox {
    /// Messages of one connection that may wait at once. Python handles all waiting messages in one turn, so
    /// this bounds how long one client can delay the others. Reading resumes when half of them have been
    /// taken.
    const MAX_WAITING: usize = 128;

    /// Whether another message may wait.
    pub fn has_permit(&self) -> bool {
        self.waiting.load(Ordering::Acquire) < Self::MAX_WAITING
    }

    /// Takes a permit. Only the connection's task may call this, after `has_permit`.
    pub fn permit(self: &Arc<Self>) -> Permit {
        self.waiting.fetch_add(1, Ordering::AcqRel);
        Permit(Arc::clone(self))
    }

    fn lock(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves the waiting commands into `commands`, which must be empty, and stores the waker to call for
    /// more.
    pub fn collect(&self, waker: &Waker, commands: &mut Vec<(u32, Command)>) -> Phase {
        let mut pending = self.lock();
        std::mem::swap(&mut pending.commands, commands);
        if pending.bytes > 0 {
            // From now on the connection's task counts them.
            self.held.unsent.subtract(std::mem::take(&mut pending.bytes));
        }
        if !pending.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
            pending.waker = Some(waker.clone());
        }
        pending.phase
    }

    fn advance(&self, phase: Phase) {
        let mut pending = self.lock();
        pending.phase = pending.phase.max(phase);
        let waker = pending.waker.take();
        drop(pending);
        waker.into_iter().for_each(Waker::wake);
    }

    fn wake(&self) {
        let waker = self.lock().waker.take();
        waker.into_iter().for_each(Waker::wake);
    }
}

#[derive(Default)]
struct Connections {
    next: u64,
    open: FnvHashMap<u64, Arc<Mailbox>>,
    phase: Phase,
}

/// All open connections.
#[derive(Default)]
pub struct Registry {
    connections: Mutex<Connections>,
    all_closed: Condvar,
    held: Held,
}

impl Registry {
    fn lock(&self) -> MutexGuard<'_, Connections> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a connection; returns its number, which is never reused, and its mailbox.
    pub fn add(&self) -> (u64, Arc<Mailbox>) {
        let mut connections = self.lock();
        connections.next += 1;
        let number = connections.next;
        let pending = Mutex::new(Pending { phase: connections.phase, ..Pending::default() });
        let mailbox =
            Arc::new(Mailbox { pending, held: Held::child_of(&self.held), waiting: AtomicUsize::new(0) });
        connections.open.insert(number, Arc::clone(&mailbox));
        (number, mailbox)
    }

    /// Removes a connection that has ended.
    pub fn remove(&self, number: u64) {
        let mut connections = self.lock();
        connections.open.remove(&number);
        if connections.open.is_empty() {
            self.all_closed.notify_all();
        }
    }

    /// Delivers each command to its connection. Commands for closed connections are dropped. A connection with
    /// more than `max_bytes` unsent receives no more and is ended. Returns the number of connections ended, and
    /// one waker for each connection that the caller must wake.
    pub fn dispatch(&self, commands: Vec<(u64, Command)>, max_bytes: usize) -> (u64, Vec<Waker>) {
        let mut ended = 0;
        let mut wakers: Vec<Waker> = Vec::new();
        let connections = self.lock();
        let mut commands = commands.into_iter().peekable();
        while let Some((id, first)) = commands.next() {
            let number = connection_of(id);
            let Some(mailbox) = connections.open.get(&number) else { continue };
            let mut pending = mailbox.lock();
            let before = mailbox.held.unsent.bytes();
            let mut bytes = first.size_bytes();
            let mut is_overloaded = before > max_bytes;
            pending.commands.push((stream_of(id), first));
            while let Some((id, command)) = commands.next_if(|(id, _)| connection_of(*id) == number) {
                is_overloaded |= before + bytes > max_bytes;
                if !is_overloaded {
                    bytes += command.size_bytes();
                    pending.commands.push((stream_of(id), command));
                }
            }
            if is_overloaded && pending.phase < Phase::Overloaded {
                pending.phase = Phase::Overloaded;
                ended += 1;
            }
            if bytes > 0 {
                pending.bytes += bytes;
                mailbox.held.unsent.add(bytes);
            }
            wakers.extend(pending.waker.take());
        }
        (ended, wakers)
    }

    /// Wakes every connection, to check the inbox again.
    pub fn wake_all(&self) {
        let mailboxes: Vec<Arc<Mailbox>> = self.lock().open.values().cloned().collect();
        mailboxes.iter().for_each(|mailbox| mailbox.wake());
    }

    /// Load shedding: while all connections together exceed a memory limit, ends those that hold the most.
    /// Returns the number of connections ended. Cheap when no limit is exceeded.
    pub fn shed(&self, settings: &Settings) -> u64 {
        let mut ended = 0;
        if self.held.unsent.bytes() > settings.max_unsent_total_bytes() {
            ended += self.end_largest(|held| &held.unsent, settings.max_unsent_total_bytes());
        }
        if self.held.unfinished.bytes() > settings.max_unfinished_total_bytes() {
            ended += self.end_largest(|held| &held.unfinished, settings.max_unfinished_total_bytes());
        }
        ended
    }

    fn end_largest(&self, gauge: impl Fn(&Held) -> &Arc<Gauge>, max_bytes: usize) -> u64 {
        let connections = self.lock();
        // Connections that are already ending will release their memory: do not count them.
        let mut open: Vec<(usize, Arc<Mailbox>)> = connections
            .open
            .values()
            .filter(|mailbox| mailbox.lock().phase < Phase::Overloaded)
            .map(|mailbox| (gauge(&mailbox.held).bytes(), Arc::clone(mailbox)))
            .collect();
        drop(connections);
        open.sort_unstable_by_key(|(bytes, _)| *bytes);
        let mut total: usize = open.iter().map(|(bytes, _)| bytes).sum();
        let mut ended = 0;
        while total > max_bytes
            && let Some((bytes, mailbox)) = open.pop()
        {
            mailbox.advance(Phase::Overloaded);
            total -= bytes;
            ended += 1;
        }
        ended
    }

    /// Moves every connection, present and future, to `phase`.
    pub fn advance(&self, phase: Phase) {
        let mut connections = self.lock();
        connections.phase = connections.phase.max(phase);
        let mailboxes: Vec<Arc<Mailbox>> = connections.open.values().cloned().collect();
        drop(connections);
        mailboxes.iter().for_each(|mailbox| mailbox.advance(phase));
    }

    /// Waits at most `timeout` until no connection is open; true if none is.
    pub fn wait_empty(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let mut connections = self.lock();
        while !connections.open.is_empty() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return false;
            }
            connections =
                self.all_closed.wait_timeout(connections, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use crate::http::grpc::Framed;

    use super::*;
    use crate::hub::command::id_of;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn a_batch_wakes_each_connection_once() {
        let registry = Registry::default();
        let wakes = [Arc::new(Count::default()), Arc::new(Count::default())];
        let boxes: Vec<(u64, Arc<Mailbox>)> = (0..2).map(|_| registry.add()).collect();
        for ((_, mailbox), count) in boxes.iter().zip(&wakes) {
            mailbox.collect(&Waker::from(Arc::clone(count)), &mut Vec::new());
        }
        let fail = || Command::Fail { code: 0, text: String::new() };
        let (a, b) = (boxes[0].0, boxes[1].0);
        let batch =
            vec![(id_of(a, 1), fail()), (id_of(b, 1), fail()), (id_of(a, 3), fail()), (id_of(99, 1), fail())];
        let (ended, wakers) = registry.dispatch(batch, 0);
        assert_eq!(ended, 0);
        wakers.into_iter().for_each(Waker::wake);
        assert_eq!(wakes.each_ref().map(|count| count.0.load(Ordering::SeqCst)), [1, 1]);
        let mut commands = Vec::new();
        boxes[0].1.collect(Waker::noop(), &mut commands);
        assert_eq!(commands.iter().map(|(stream, _)| *stream).collect::<Vec<_>>(), [1, 3]);
    }

    #[test]
    fn a_connection_with_too_much_unsent_gets_no_more() {
        let registry = Registry::default();
        let (number, mailbox) = registry.add();
        let reply = |stream| {
            (id_of(number, stream), Command::Reply { message: Framed::new(&[&[0; 95]], Vec::new()) })
        };
        assert_eq!(registry.dispatch(vec![reply(1), reply(3)], 150).0, 0);
        assert_eq!(mailbox.held.unsent.bytes(), 200);
        assert_eq!(registry.dispatch(vec![reply(5), reply(7)], 150).0, 1);
        let mut commands = Vec::new();
        assert_eq!(mailbox.collect(Waker::noop(), &mut commands), Phase::Overloaded);
        assert_eq!((commands.len(), mailbox.held.unsent.bytes()), (3, 0));
    }

    #[test]
    fn a_connection_is_woken_when_half_of_its_messages_have_been_taken() {
        let (_, mailbox) = Registry::default().add();
        let count = Arc::new(Count::default());
        mailbox.collect(&Waker::from(Arc::clone(&count)), &mut Vec::new());
        let mut permits = Vec::new();
        while mailbox.has_permit() {
            permits.push(mailbox.permit());
        }
        assert_eq!(permits.len(), Mailbox::MAX_WAITING);
        permits.truncate(Mailbox::MAX_WAITING / 2);
        assert_eq!((count.0.load(Ordering::SeqCst), mailbox.has_permit()), (0, true));
        permits.pop();
        assert_eq!(count.0.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn beyond_the_bound_those_that_hold_the_most_end() {
        let registry = Registry::default();
        let settings = Settings::for_tests();
        let boxes: Vec<Arc<Mailbox>> = (0..4).map(|_| registry.add().1).collect();
        let share = settings.max_unfinished_total_bytes() / 4;
        boxes.iter().for_each(|mailbox| mailbox.held.unfinished.set(share));
        assert_eq!(registry.shed(&settings), 0);
        boxes[2].held.unfinished.set(3 * share);
        boxes[1].held.unfinished.set(share + 1);
        assert_eq!(registry.shed(&settings), 1);
        let phases = boxes.iter().map(|mailbox| mailbox.collect(Waker::noop(), &mut Vec::new()));
        assert_eq!(phases.filter(|phase| *phase == Phase::Overloaded).count(), 1);
        assert_eq!(boxes[2].collect(Waker::noop(), &mut Vec::new()), Phase::Overloaded);
        // It has not ended yet, but no other connection is ended for it.
        assert_eq!(registry.shed(&settings), 0);
    }

    #[test]
    fn a_new_connection_starts_in_the_current_phase() {
        let registry = Registry::default();
        registry.advance(Phase::Draining);
        let (number, mailbox) = registry.add();
        assert_eq!(mailbox.collect(Waker::noop(), &mut Vec::new()), Phase::Draining);
        assert!(!registry.wait_empty(Duration::ZERO));
        registry.remove(number);
        assert!(registry.wait_empty(Duration::ZERO));
    }
}
