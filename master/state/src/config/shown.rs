//! The flags as `/flags` and GET_FLAGS show them.

use std::collections::BTreeMap;

use caprock_model::{DurationMs, format_duration};

use super::MasterConfig;

impl MasterConfig {
    /// Returns the name and value of each flag. It adds to [`Self::shown_flags`] the values that
    /// are decided at startup, and the names that Mesos uses.
    pub fn flags(&self) -> BTreeMap<String, String> {
        let members = self.initial_members().into_iter();
        let members: Vec<_> = members.map(|(id, at)| format!("{id}={at}")).collect();
        let time = |ms: u64| format_duration(DurationMs(i64::try_from(ms).unwrap_or(i64::MAX)));
        let timers = self.raft_timers();
        let decided = [
            ("id", self.id.to_string()),
            ("listen", self.listen.to_string()),
            ("ip", self.listen.ip().to_string()),
            ("port", self.listen.port().to_string()),
            ("work_dir", self.data_dir.display().to_string()),
            ("quorum", members.join(",")),
            ("heartbeat_interval", time(timers.heartbeat_ms)),
            ("election_timeout_min", time(timers.min_ms)),
            ("election_timeout_max", time(timers.max_ms)),
        ];
        let advertise = self.advertise.clone().map(|it| ("advertise", it));
        let decided = decided.into_iter().chain(advertise);
        let mut flags = self.shown_flags.clone();
        flags.extend(decided.map(|(name, value)| (name.to_owned(), value)));
        flags
    }
}
