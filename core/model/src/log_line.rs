//! A line for the process log, with a fixed message and structured fields.

use std::borrow::Cow;
use std::fmt;

/// The level of a [`LogLine`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogLevel {
    Info,
    Warn,
}

/// A line for the process log. The set of fields is closed, because the shell's logger needs their
/// names at compile time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    pub level: LogLevel,
    pub message: Cow<'static, str>,
    pub agent: Option<String>,
    pub framework: Option<String>,
    pub executor: Option<String>,
    pub task: Option<String>,
    pub epoch: Option<u64>,
    pub term: Option<u64>,
    /// The number of items that the message refers to.
    pub count: Option<usize>,
    /// The cause, or any other variable text.
    pub detail: Option<String>,
}

impl LogLine {
    pub fn info(message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            level: LogLevel::Info,
            message: message.into(),
            agent: None,
            framework: None,
            executor: None,
            task: None,
            epoch: None,
            term: None,
            count: None,
            detail: None,
        }
    }

    pub fn warn(message: &'static str) -> Self {
        Self {
            level: LogLevel::Warn,
            ..Self::info(message)
        }
    }

    pub fn agent(mut self, id: impl fmt::Display) -> Self {
        self.agent = Some(id.to_string());
        self
    }

    pub fn framework(mut self, id: impl fmt::Display) -> Self {
        self.framework = Some(id.to_string());
        self
    }

    pub fn executor(mut self, id: impl fmt::Display) -> Self {
        self.executor = Some(id.to_string());
        self
    }

    pub fn task(mut self, id: impl fmt::Display) -> Self {
        self.task = Some(id.to_string());
        self
    }

    pub fn leadership(mut self, epoch: u64, term: u64) -> Self {
        self.epoch = Some(epoch);
        self.term = Some(term);
        self
    }

    pub fn count(mut self, count: usize) -> Self {
        self.count = Some(count);
        self
    }

    pub fn detail(mut self, detail: impl fmt::Display) -> Self {
        self.detail = Some(detail.to_string());
        self
    }
}
