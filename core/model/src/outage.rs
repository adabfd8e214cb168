//! When a client may have given up on a master or gateway that did not serve it.

use crate::DurationMs;

/// A pause of a process from this length on can exceed the timeouts of its clients.
pub const LONG_PAUSE: DurationMs = DurationMs::from_secs(4);

/// A connection that is found closed within this time after an outage may have been closed during
/// it, and because of it.
pub const AFTERMATH: DurationMs = DurationMs::from_secs(3);
