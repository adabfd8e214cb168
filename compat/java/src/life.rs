//! The lifecycle of a driver, as Mesos defines it for schedulers and executors: not started,
//! running, aborted or stopped. A method called in the wrong state does nothing and returns the
//! state.

use std::sync::mpsc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// How long `stop()` waits for pending calls. A process often exits right afterwards, so they must
/// be delivered first, but the peer may be gone.
const STOP_MAX: Duration = Duration::from_secs(10);

/// The values of Mesos' `Status` enum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    NotStarted = 1,
    Running = 2,
    Aborted = 3,
    Stopped = 4,
}

/// The framework has failed in a callback.
#[derive(Debug)]
pub struct Failed;

/// The receiver of callbacks of type `C`.
pub trait Listener<C>: Send + 'static {
    /// Delivers a callback.
    ///
    /// # Errors
    /// Fails if the framework fails in the callback. The driver is then usually aborted.
    fn tell(&self, callback: C) -> Result<(), Failed>;
}

/// The state that all threads of a driver share.
#[derive(Debug)]
pub struct Life<C> {
    state: Mutex<State<C>>,
    changed: Condvar,
}

#[derive(Debug)]
struct State<C> {
    status: Status,
    /// Whether all pending calls have been sent.
    ended: bool,
    /// The channel to the callback thread, while callbacks are enabled.
    callbacks: Option<mpsc::Sender<C>>,
}

impl<C> Default for Life<C> {
    fn default() -> Self {
        Life {
            state: Mutex::new(State {
                status: Status::NotStarted,
                ended: false,
                callbacks: None,
            }),
            changed: Condvar::new(),
        }
    }
}

impl<C> Life<C> {
    /// Returns the current status.
    pub fn status(&self) -> Status {
        self.state.lock().status
    }

    /// Starts the driver on the first call, and returns the receiver of its callbacks.
    pub fn begin(&self) -> Option<mpsc::Receiver<C>> {
        let mut state = self.state.lock();
        if state.status != Status::NotStarted {
            return None;
        }
        let (sender, callbacks) = mpsc::channel();
        state.callbacks = Some(sender);
        state.status = Status::Running;
        Some(callbacks)
    }

    /// Queues a callback for the framework.
    pub fn tell(&self, callback: C) {
        if let Some(callbacks) = &self.state.lock().callbacks {
            // The receiver is gone only if the framework has failed.
            drop(callbacks.send(callback));
        }
    }

    /// Stops all callbacks. Returns whether the driver was running.
    pub fn abort(&self) -> bool {
        let mut state = self.state.lock();
        let running = state.status == Status::Running;
        if running {
            state.status = Status::Aborted;
            state.callbacks = None;
        }
        drop(state);
        self.changed.notify_all();
        running
    }

    /// Stops the driver, and waits until the final request that `last` sends is done.
    pub fn stop(&self, last: impl FnOnce()) -> Status {
        let mut state = self.state.lock();
        let before = state.status;
        if !matches!(before, Status::Running | Status::Aborted) {
            return before;
        }
        state.status = Status::Stopped;
        state.callbacks = None;
        last();
        self.changed.notify_all();
        self.wait_for_end(state);
        // As in libmesos, return `Aborted` if the driver had been aborted before it was stopped.
        match before {
            Status::Aborted => Status::Aborted,
            _ => Status::Stopped,
        }
    }

    /// Waits until the driver is stopped or aborted.
    pub fn join(&self) -> Status {
        let running = |state: &mut State<C>| state.status == Status::Running;
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, running);
        let status = state.status;
        if status == Status::Stopped {
            self.wait_for_end(state);
        }
        status
    }

    fn wait_for_end(&self, mut state: MutexGuard<'_, State<C>>) {
        let open = |state: &mut State<C>| !state.ended;
        self.changed.wait_while_for(&mut state, open, STOP_MAX);
        if !state.ended {
            tracing::warn!("stopped before the last calls were answered");
        }
    }

    /// Records that all calls were sent, and wakes the waiters.
    pub fn end(&self) {
        self.state.lock().ended = true;
        self.changed.notify_all();
    }
}

/// Ends the lifecycle when dropped, even if its thread panics.
#[derive(Debug)]
pub struct End<'a, C>(pub &'a Life<C>);

impl<C> Drop for End<'_, C> {
    fn drop(&mut self) {
        self.0.end();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn method_in_the_wrong_state_does_nothing() {
        let life = Life::<i32>::default();
        assert_eq!(life.stop(|| panic!("it does not run")), Status::NotStarted);
        assert_eq!(life.join(), Status::NotStarted);
        assert!(!life.abort());
        life.tell(1);

        let callbacks = life.begin().expect("the first start");
        assert!(life.begin().is_none(), "a second start");
        life.tell(2);
        assert!(life.abort());
        life.tell(3);
        assert_eq!(life.join(), Status::Aborted);
        assert_eq!(callbacks.iter().collect::<Vec<_>>(), [2]);

        life.end();
        assert_eq!(life.stop(|| ()), Status::Aborted, "it was aborted before");
        assert_eq!(life.stop(|| panic!("again")), Status::Stopped);
    }

    #[test]
    fn stop_waits_for_pending_calls() {
        let life = Life::<i32>::default();
        drop(life.begin());
        std::thread::scope(|scope| {
            let joined = scope.spawn(|| life.join());
            let (said, heard) = mpsc::channel();
            let life = &life;
            scope.spawn(move || {
                let _end = End(life);
                heard.recv().expect("the last words")
            });
            let stopped = life.stop(|| said.send("bye").expect("the receiver is open"));
            assert_eq!(stopped, Status::Stopped);
            assert!(life.state.lock().ended);
            assert_eq!(joined.join().expect("no panic"), Status::Stopped);
        });
    }
}
