//! Charges a container for copying its output, once that takes a noticeable share of a CPU.
//!
//! The launcher then joins the container's CPU weight and quota, so a task that prints in a loop
//! slows down only itself. Other launchers stay outside, where they never wait behind their tasks.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_cgroups::Cgroup;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};

/// The copying is judged over periods of at least this length.
const PERIOD: Duration = Duration::from_millis(250);
/// It is free while it takes less than this part of the time.
const FREE_PART: u32 = 50;

/// A handle to the launcher's place among the cgroups.
#[derive(Debug, Clone)]
pub(super) struct Charge {
    container: Cgroup,
    launchers: Cgroup,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
enum State {
    Free,
    /// The launcher has joined the container. After an error it may have done so in part.
    Charged(io::Result<()>),
    Ended,
}

impl Charge {
    pub fn new(container: Cgroup, launchers: Cgroup) -> Self {
        let state = Arc::new(Mutex::new(State::Free));
        Self {
            container,
            launchers,
            state,
        }
    }

    fn begin(&self) {
        let mut state = self.state.lock();
        if matches!(*state, State::Free) {
            // The copier cannot print the error, because it would wait for its own pipe.
            *state = State::Charged(self.container.charge_own_cpu_time());
        }
    }

    /// Takes the launcher out of the container permanently, so that it survives the container.
    pub fn end(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if matches!(*state, State::Charged(_)) {
            // The cgroup may have been removed while it was empty.
            self.launchers.create()?;
            self.launchers.add(std::process::id())?;
        }
        let before = std::mem::replace(&mut *state, State::Ended);
        drop(state);
        if let State::Charged(Err(error)) = before {
            eprintln!("caprock launch: cannot charge the task for its output: {error}");
        }
        Ok(())
    }
}

/// Measures the thread that copies.
#[derive(Debug)]
pub(super) struct Effort {
    /// `None` without cgroups, and once the container is charged.
    charge: Option<Charge>,
    /// The start of the period, and the thread's CPU time then.
    start: (Instant, Duration),
}

impl Effort {
    pub fn of_this_thread(charge: Option<Charge>) -> Self {
        let start = (Instant::now(), cpu_time());
        Self { charge, start }
    }

    /// Charges the container if the period that has passed was expensive.
    pub fn review(&mut self) {
        let period = self.start.0.elapsed();
        if self.charge.is_none() || period < PERIOD {
            return;
        }
        let (_, before) = std::mem::replace(&mut self.start, (Instant::now(), cpu_time()));
        let is_expensive = self.start.1.saturating_sub(before) > period / FREE_PART;
        if let Some(charge) = self.charge.take_if(|_| is_expensive) {
            charge.begin();
        }
    }
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}
