//! Decides which thread runs the tasks of the sockets: the wire's own, or the caller of `Wire.poll`.
//!
//! Under load the wire's thread runs them, in parallel to Python. A single client gains nothing from that, and each
//! of its messages would have to wake two threads. So after a series of light turns the wire's thread pauses, and
//! the caller runs the tasks while it waits for events and when it sends (docs/adr/0023-the-loop-drives-sockets.md).
//!
//! Invariant: the tasks are never left alone for more than twice [`LONGEST_ABSENCE`], whatever the caller does.

use std::future::Future;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::runtime::{self, Handle};
use tokio::sync::Notify;

/// The wire's thread resumes when the caller has not begun or ended a wait for this long.
pub const LONGEST_ABSENCE: Duration = Duration::from_millis(10);
/// The caller takes over after so many light turns in a row.
const LIGHT_TURNS: u32 = 8;
/// Time limit for ending connections and threads.
pub const SHUTDOWN_LIMIT: Duration = Duration::from_secs(2);

/// A runtime that its last user shuts down. Any thread may run it, but only one at a time.
pub struct Runtime(Option<runtime::Runtime>);

impl Runtime {
    /// Runs the tasks until `future` is ready. While another thread runs them, it only waits.
    pub fn run_until<F: Future>(&self, future: F) -> F::Output {
        self.0.as_ref().expect("only `drop` takes the runtime").block_on(future)
    }

    fn handle(&self) -> Option<Handle> {
        self.0.as_ref().map(|runtime| runtime.handle().clone())
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_timeout(SHUTDOWN_LIMIT);
        }
    }
}

struct State {
    /// None after `stop`.
    runtime: Option<Arc<Runtime>>,
    light_turns: u32,
    /// Changes whenever the caller begins to run the tasks, or ends a turn.
    visits: u64,
}

impl State {
    fn is_lent(&self) -> bool {
        self.light_turns >= LIGHT_TURNS
    }
}

/// What the wire's thread shares with the caller.
struct Control {
    state: Mutex<State>,
    /// Ends the thread's run.
    pause: Notify,
    /// Ends its pause.
    resume: Condvar,
}

impl Control {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The wire's thread.
    fn run(&self, runtime: &Runtime) {
        loop {
            runtime.run_until(self.pause.notified());
            let mut state = self.lock();
            while state.is_lent() && state.runtime.is_some() {
                let visits = state.visits;
                state = self
                    .resume
                    .wait_timeout(state, LONGEST_ABSENCE)
                    .unwrap_or_else(PoisonError::into_inner)
                    .0;
                if state.visits == visits {
                    state.light_turns = 0;
                }
            }
            if state.runtime.is_none() {
                return;
            }
        }
    }
}

/// The runtime and its thread; see the module documentation.
pub struct Driver {
    control: Arc<Control>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Driver {
    /// Starts the wire's thread.
    pub fn start() -> io::Result<Self> {
        let runtime = runtime::Builder::new_current_thread()
            .thread_name("wire")
            // Look for other work more often than by default: a turn of a connection can take 100 µs.
            .event_interval(8)
            .global_queue_interval(8)
            .enable_all()
            .build()?;
        let runtime = Arc::new(Runtime(Some(runtime)));
        let state = Mutex::new(State { runtime: Some(Arc::clone(&runtime)), light_turns: 0, visits: 0 });
        let control = Arc::new(Control { state, pause: Notify::new(), resume: Condvar::new() });
        let shared = Arc::clone(&control);
        let thread = thread::Builder::new().name("wire".into()).spawn(move || shared.run(&runtime))?;
        Ok(Driver { control, thread: Mutex::new(Some(thread)) })
    }

    /// For spawning tasks; None after `stop`.
    pub fn handle(&self) -> Option<Handle> {
        self.control.lock().runtime.as_ref()?.handle()
    }

    /// The runtime, if the caller has to run it now.
    pub fn lent(&self) -> Option<Arc<Runtime>> {
        let mut state = self.control.lock();
        state.visits += 1;
        if state.is_lent() { state.runtime.clone() } else { None }
    }

    /// Records a turn that had little to do.
    pub fn count_light_turn(&self) {
        let mut state = self.control.lock();
        state.visits += 1;
        if !state.is_lent() {
            state.light_turns += 1;
            if state.is_lent() {
                self.control.pause.notify_one();
            }
        }
    }

    /// Lets the wire's thread run the tasks from now on.
    pub fn give_back(&self) {
        let mut state = self.control.lock();
        let was_lent = state.is_lent();
        state.light_turns = 0;
        drop(state);
        if was_lent {
            self.control.resume.notify_one();
        }
    }

    /// Ends the thread and all tasks, and waits for that.
    pub fn stop(&self) {
        self.request_stop();
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(thread) = thread {
            let _ = thread.join(); // A panic has printed its message already.
        }
    }

    fn request_stop(&self) {
        let mut state = self.control.lock();
        // The thread has another reference until it has seen this, so the shutdown does not happen here.
        state.runtime = None;
        drop(state);
        self.control.pause.notify_one();
        self.control.resume.notify_one();
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.request_stop();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(30);

    /// Spawns a task that reports the name of the thread that runs it.
    fn spawn(driver: &Driver) -> mpsc::Receiver<String> {
        let (sender, receiver) = mpsc::channel();
        driver
            .handle()
            .unwrap()
            .spawn(async move { sender.send(thread::current().name().unwrap().to_owned()) });
        receiver
    }

    /// Makes light turns until the caller has run a task.
    fn borrow(driver: &Driver) {
        let begun = std::time::Instant::now();
        while begun.elapsed() < LIMIT {
            driver.count_light_turn();
            if let Some(runtime) = driver.lent() {
                let name = spawn(driver);
                runtime.run_until(tokio::task::yield_now());
                if name.recv_timeout(LIMIT).unwrap() != "wire" {
                    return;
                }
            }
        }
        panic!("the caller never runs a task");
    }

    #[test]
    fn only_a_series_of_light_turns_lends_the_runtime() {
        let driver = Driver::start().unwrap();
        for _ in 0..3 {
            (1..LIGHT_TURNS).for_each(|_| driver.count_light_turn());
            assert!(driver.lent().is_none());
            driver.give_back();
        }
        borrow(&driver);
        driver.give_back();
        assert!(driver.lent().is_none());
        assert_eq!(spawn(&driver).recv_timeout(LIMIT).unwrap(), "wire");
    }

    #[test]
    fn the_thread_resumes_when_the_caller_stays_away() {
        let driver = Driver::start().unwrap();
        for _ in 0..20 {
            borrow(&driver);
            assert_eq!(spawn(&driver).recv_timeout(LIMIT).unwrap(), "wire");
        }
    }

    #[test]
    fn the_thread_resumes_after_a_long_wait_of_the_caller() {
        let driver = Driver::start().unwrap();
        borrow(&driver);
        if let Some(runtime) = driver.lent() {
            runtime.run_until(async { tokio::time::sleep(10 * LONGEST_ABSENCE).await });
        }
        assert_eq!(spawn(&driver).recv_timeout(LIMIT).unwrap(), "wire");
    }

    #[test]
    fn a_stop_ends_the_tasks_in_either_thread() {
        for is_lent in [false, true] {
            let (driver, held) = (Driver::start().unwrap(), Arc::new(()));
            if is_lent {
                borrow(&driver);
            }
            let of_task = Arc::clone(&held);
            driver.handle().unwrap().spawn(async move {
                let _held = of_task;
                std::future::pending::<()>().await
            });
            driver.stop();
            assert_eq!(Arc::strong_count(&held), 1);
            assert!(driver.handle().is_none() && driver.lent().is_none());
        }
    }
}
