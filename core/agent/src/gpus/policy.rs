//! Derives from the flags and from the age of the work directory which GPUs an agent offers.

/// What a work directory was before agents detected GPUs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// It did not exist.
    New,
    /// Its agent offered no GPUs, and has been told to since.
    OptedIn,
    /// It belonged to an earlier release or to Mesos, and keeps its resources and attributes.
    Earlier,
}

/// What decides the number of GPUs that an agent offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// `--resources` states it. It may be 0.
    Count(usize),
    /// `--isolation` has `gpu/nvidia`, which offers all.
    Isolator,
    /// No flag does, so a new agent offers those that work.
    Detected,
    /// No flag does, and the agent has run tasks that may use its GPUs without asking. Offering
    /// them would take them away from those tasks.
    Withheld,
}

/// How an agent treats its GPUs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    pub source: Source,
    pub origin: Origin,
}

impl Policy {
    /// `count` is the number that `--resources` states.
    pub fn new(count: Option<usize>, has_isolator: bool, origin: Origin) -> Self {
        let source = match count {
            Some(count) => Source::Count(count),
            None if has_isolator => Source::Isolator,
            None if origin == Origin::New => Source::Detected,
            None => Source::Withheld,
        };
        Self { source, origin }
    }

    /// Returns whether the agent offers GPUs, and so keeps the other tasks from them.
    pub fn offers(self) -> bool {
        !matches!(self.source, Source::Count(0) | Source::Withheld)
    }
}
