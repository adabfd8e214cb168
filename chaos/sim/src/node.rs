//! The participants: processes that can be paused, can crash, and have their own clocks.

use std::collections::VecDeque;
use std::fmt;

use caprock_model::{DurationMs, Millis};

use crate::event::Event;

/// A node in the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Node {
    Member(usize),
    Agent(usize),
    Scheduler(usize),
    Operator,
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(number) => write!(f, "member {number}"),
            Self::Agent(number) => write!(f, "agent {number}"),
            Self::Scheduler(number) => write!(f, "framework {number}"),
            Self::Operator => write!(f, "operator"),
        }
    }
}

/// The process on a node.
#[derive(Debug, Default)]
pub struct Process {
    pub alive: bool,
    /// Increases with each start. Events for a previous incarnation are dropped.
    pub life: u32,
    /// Whether the process is paused. Pauses are numbered, so that each resume ends only its own
    /// pause.
    pub paused: bool,
    pub pauses: u32,
    /// Whether it is waiting for its disk.
    pub busy: bool,
    /// The events that it handles when it resumes.
    pub backlog: VecDeque<Event>,
    pub clock: Clock,
    /// The time of the next requested wakeup.
    armed: Option<i64>,
}

impl Process {
    /// Requests a wakeup at this world time, unless an earlier one is pending. Returns whether a
    /// new wakeup must be scheduled. A process that wakes up too early requests another one.
    pub fn arm(&mut self, at: i64) -> bool {
        let news = self.armed.is_none_or(|armed| at < armed);
        if news {
            self.armed = Some(at);
        }
        news
    }

    /// Records that a wakeup has occurred.
    pub fn disarm(&mut self, now: i64) {
        self.armed = self.armed.filter(|armed| *armed > now);
    }

    pub fn running(clock: Clock) -> Self {
        Self {
            alive: true,
            clock,
            ..Self::default()
        }
    }

    /// Returns whether it is currently not handling events.
    pub fn is_held(&self) -> bool {
        self.paused || self.busy
    }

    pub fn is_up(&self) -> bool {
        self.alive && !self.paused
    }

    pub fn lives(&self, life: u32) -> bool {
        self.alive && self.life == life
    }

    /// Kills the process and drops its in-memory state.
    pub fn die(&mut self) {
        self.alive = false;
        self.paused = false;
        self.busy = false;
        self.life += 1;
        self.backlog.clear();
        self.armed = None;
        self.clock = Clock::ahead_by(self.clock.offset);
    }
}

/// A machine's clock, and a process's view of it. The process reads the clock at startup and counts
/// monotonically from there, regardless of later clock steps.
#[derive(Debug, Clone, Default)]
pub struct Clock {
    /// The offset of the machine's clock from the world's, in milliseconds.
    pub offset: i64,
    /// The offset at the time when the process read the clock.
    started_with: Option<i64>,
    /// The sum of the finished pauses of the process.
    paused_ms: i64,
    /// The world time at which its current pause began.
    paused_at: Option<i64>,
}

impl Clock {
    pub fn ahead_by(offset: i64) -> Self {
        Self {
            offset,
            ..Self::default()
        }
    }

    /// Converts a world time to the process's time.
    pub fn read(&mut self, now: i64) -> Millis {
        Millis(now + *self.started_with.get_or_insert(self.offset))
    }

    pub fn pause(&mut self, now: i64) {
        self.paused_at = Some(now);
    }

    /// Ends a pause, and returns when it began.
    pub fn resume(&mut self, now: i64) -> i64 {
        self.paused_ms = self.paused(now).0;
        self.paused_at.take().unwrap_or(now)
    }

    /// Returns the sum of the process's pauses.
    pub fn paused(&self, now: i64) -> DurationMs {
        DurationMs(self.paused_ms + self.paused_at.map_or(0, |at| now - at))
    }

    /// Converts a world time to the process's time without its pauses.
    pub fn running(&mut self, now: i64) -> Millis {
        self.read(now) - self.paused(now)
    }

    /// Returns the world time at which a running time is reached if no further pause ends.
    pub fn when_running(&self, at: Millis) -> i64 {
        self.when(at).saturating_add(self.paused_ms)
    }

    /// Converts the process's time to a world time.
    pub fn when(&self, at: Millis) -> i64 {
        at.0.saturating_sub(self.started_with.unwrap_or(self.offset))
    }
}
