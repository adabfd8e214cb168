//! The life of a driver, as Mesos defines it for schedulers and executors: not started, running,
//! aborted or stopped. Methods of another state do nothing and return it.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

/// A process often ends right after `stop()`: what it said before has to arrive first, but not for
/// ever if there is nobody to hear it.
const STOP_MAX: Duration = Duration::from_secs(10);

/// Numbers of Mesos' `Status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    NotStarted = 1,
    Running = 2,
    Aborted = 3,
    Stopped = 4,
}

/// The framework has failed in a callback, and must not be called again.
#[derive(Debug)]
pub struct Failed;

/// Who is told, `C` being what there is to tell.
pub trait Listener<C>: Send + 'static {
    /// # Errors
    /// The framework did not take it: the driver is aborted.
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
    /// Everything was said that was to be said.
    ended: bool,
    /// To the thread that calls the framework, while it is to be called.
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
    fn lock(&self) -> MutexGuard<'_, State<C>> {
        // A panic elsewhere leaves it whole.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The state it is in.
    pub fn status(&self) -> Status {
        self.lock().status
    }

    /// The first time: it runs, and this is what the framework is to be told.
    pub fn begin(&self) -> Option<mpsc::Receiver<C>> {
        let mut state = self.lock();
        if state.status != Status::NotStarted {
            return None;
        }
        let (sender, callbacks) = mpsc::channel();
        state.callbacks = Some(sender);
        state.status = Status::Running;
        Some(callbacks)
    }

    /// Hands something to the framework.
    pub fn tell(&self, callback: C) {
        if let Some(callbacks) = &self.lock().callbacks {
            // The other end is gone only if the framework has failed.
            drop(callbacks.send(callback));
        }
    }

    /// No more callbacks. True if it was running.
    pub fn abort(&self) -> bool {
        let mut state = self.lock();
        let running = state.status == Status::Running;
        if running {
            state.status = Status::Aborted;
            state.callbacks = None;
        }
        drop(state);
        self.changed.notify_all();
        running
    }

    /// Stops it, and waits until what `last` asks for is done.
    pub fn stop(&self, last: impl FnOnce()) -> Status {
        let mut state = self.lock();
        let before = state.status;
        if !matches!(before, Status::Running | Status::Aborted) {
            return before;
        }
        state.status = Status::Stopped;
        state.callbacks = None;
        last();
        self.changed.notify_all();
        self.wait_for_end(state);
        // As libmesos: the caller learns that it was aborted before.
        match before {
            Status::Aborted => Status::Aborted,
            _ => Status::Stopped,
        }
    }

    /// Waits until somebody stops or aborts it.
    pub fn join(&self) -> Status {
        let running = |state: &mut State<C>| state.status == Status::Running;
        let state = self.changed.wait_while(self.lock(), running);
        let state = state.unwrap_or_else(PoisonError::into_inner);
        let status = state.status;
        if status == Status::Stopped {
            self.wait_for_end(state);
        }
        status
    }

    fn wait_for_end(&self, state: MutexGuard<'_, State<C>>) {
        let open = |state: &mut State<C>| !state.ended;
        let waited = self.changed.wait_timeout_while(state, STOP_MAX, open);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        if !state.ended {
            tracing::warn!("stopped, but nobody has answered the last calls");
        }
    }

    /// Everything was said; who waits for that goes on.
    pub fn end(&self) {
        self.lock().ended = true;
        self.changed.notify_all();
    }
}

/// Ends a life when dropped, also if its thread panics.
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
    fn methods_of_another_state_do_nothing() {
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
    fn who_stops_waits_for_the_last_words() {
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
            let stopped = life.stop(|| said.send("bye").expect("somebody hears"));
            assert_eq!(stopped, Status::Stopped);
            assert!(life.lock().ended);
            assert_eq!(joined.join().expect("no panic"), Status::Stopped);
        });
    }
}
