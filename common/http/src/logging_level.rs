//! The log verbosity, which operators can raise temporarily with SET_LOGGING_LEVEL or
//! `/logging/toggle`. At level 1 and above, every request is logged.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use http::StatusCode;
use parking_lot::Mutex;

use crate::{Reply, reply};

/// The verbosity when it has not been raised.
const DEFAULT_LEVEL: u32 = 0;

/// The current verbosity.
#[derive(Debug, Default)]
pub struct LoggingLevel {
    raised: Mutex<Option<(u32, Instant)>>,
}

impl LoggingLevel {
    /// Returns the current level.
    pub fn get(&self) -> u32 {
        let mut raised = self.raised.lock();
        match *raised {
            Some((level, until)) if Instant::now() < until => level,
            _ => {
                *raised = None;
                DEFAULT_LEVEL
            }
        }
    }

    /// Sets the level for a limited time.
    pub fn set(&self, level: u32, lasting: Duration) {
        let until = Instant::now().checked_add(lasting);
        let mut raised = self.raised.lock();
        *raised = until.map(|until| (level, until));
    }

    /// Handles `/logging/toggle`, which takes both `level` and `duration` or neither (Mesos:
    /// 3rdparty/libprocess/src/logging.cpp).
    pub fn toggle(&self, parameters: &BTreeMap<String, String>) -> Reply {
        let (level, duration) = match (parameters.get("level"), parameters.get("duration")) {
            (None, None) => return reply::text(StatusCode::OK, format!("{}\n", self.get())),
            (Some(_), None) => return reply::bad_request("Expecting 'duration=value' in query.\n"),
            (None, Some(_)) => return reply::bad_request("Expecting 'level=value' in query.\n"),
            (Some(level), Some(duration)) => (level, duration),
        };
        let Ok(level) = level.parse::<u32>() else {
            return reply::bad_request(format!("Invalid level '{level}'.\n"));
        };
        match caprock_process::durations::duration(duration) {
            Ok(lasting) => self.set(level, lasting),
            Err(error) => return reply::bad_request(format!("{error}.\n")),
        }
        reply::empty(StatusCode::OK)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raised_level_reverts_after_its_duration() {
        let level = LoggingLevel::default();
        assert_eq!(level.get(), 0);
        level.set(2, Duration::from_secs(3600));
        assert_eq!(level.get(), 2);
        level.set(3, Duration::ZERO);
        assert_eq!(level.get(), 0);
    }

    #[test]
    fn level_and_duration_are_required_together() {
        let level = LoggingLevel::default();
        let toggle = |query: &str| level.toggle(&crate::query::parse(query)).status().as_u16();
        for bad in [
            "level=1",
            "duration=1s",
            "level=x&duration=1s",
            "level=1&duration=x",
        ] {
            assert_eq!(toggle(bad), 400, "{bad}");
        }
        assert_eq!(toggle("level=1&duration=1h30m"), 200);
        assert_eq!(level.get(), 1);
        assert_eq!(toggle(""), 200);
    }
}
