//! Authentication realms: which flags make a request need a principal.

/// A flag that turns authentication on for open peers. All other peers always authenticate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flag {
    ReadOnly,
    ReadWrite,
    HttpFrameworks,
    Frameworks,
    Executors,
}

impl Flag {
    /// Returns the name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::ReadOnly => "--authenticate-http-readonly",
            Self::ReadWrite => "--authenticate-http-readwrite",
            Self::HttpFrameworks => "--authenticate-http-frameworks",
            Self::Frameworks => "--authenticate-frameworks",
            Self::Executors => "--authenticate-http-executors",
        }
    }
}

/// A group of requests for which the same flags turn authentication on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Realm {
    /// Needs no principal.
    Public,
    /// Reads state.
    ReadOnly,
    /// Reads state through an API that also changes it.
    Query,
    /// Changes state.
    ReadWrite,
    /// The scheduler API.
    Scheduler,
    /// Messages of libmesos' scheduler driver.
    Driver,
    /// Runs commands, as a framework does.
    Jobs,
    /// Issues or revokes credentials, which are valid in every other realm.
    Identity,
    /// The executor API.
    Executor,
}

impl Realm {
    pub const ALL: [Self; 9] = [
        Self::Public,
        Self::ReadOnly,
        Self::Query,
        Self::ReadWrite,
        Self::Scheduler,
        Self::Driver,
        Self::Jobs,
        Self::Identity,
        Self::Executor,
    ];

    /// Returns the name in the API reference.
    pub fn name(self) -> &'static str {
        match self {
            Self::Public => "public",
            Self::ReadOnly => "readonly",
            Self::Query => "query",
            Self::ReadWrite => "readwrite",
            Self::Scheduler => "scheduler",
            Self::Driver => "driver",
            Self::Jobs => "jobs",
            Self::Identity => "identity",
            Self::Executor => "executor",
        }
    }

    /// Returns the flags that turn authentication on. Any one of them is sufficient.
    pub fn flags(self) -> &'static [Flag] {
        match self {
            Self::Public => &[],
            Self::ReadOnly => &[Flag::ReadOnly],
            Self::Query => &[Flag::ReadWrite, Flag::ReadOnly],
            Self::ReadWrite => &[Flag::ReadWrite],
            Self::Scheduler => &[Flag::HttpFrameworks],
            Self::Driver => &[Flag::HttpFrameworks, Flag::Frameworks],
            Self::Jobs => &[Flag::ReadWrite, Flag::HttpFrameworks],
            Self::Identity => &[Flag::ReadWrite, Flag::ReadOnly, Flag::HttpFrameworks],
            Self::Executor => &[Flag::Executors],
        }
    }

    /// Returns the first enabled flag that turns authentication on, if any.
    pub fn required_by(self, enabled: &[Flag]) -> Option<Flag> {
        let mut flags = self.flags().iter().copied();
        flags.find(|flag| enabled.contains(flag))
    }

    pub(super) fn only_reads(self) -> bool {
        matches!(self, Self::Public | Self::ReadOnly | Self::Query)
    }
}
