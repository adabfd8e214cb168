//! Errors that a restart cannot fix, such as an invalid setting.

use std::fmt;

/// Gives an error its own exit status, and keeps its message.
#[derive(Debug)]
pub struct Permanent(pub anyhow::Error);

impl Permanent {
    /// The packaged systemd units do not restart after this status. An invalid flag has it too.
    pub const EXIT_STATUS: u8 = 2;
}

impl fmt::Display for Permanent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#}", self.0)
    }
}

impl std::error::Error for Permanent {}
