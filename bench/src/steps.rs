//! The steps from the death of a leader to the next one. No agent or framework sees them, so their
//! times are read from the logs of masters and gateways.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;

/// The name of each step, and the text of the log line that marks its end.
pub const STEPS: [(&str, &str); 5] = [
    ("connections closed", "the leader's stream ended"),
    ("death reported", "the leader's process has ended"),
    ("election begun", "starting an election"),
    (
        "first entry committed",
        "this member is now the leader member=",
    ),
    ("cluster taken over", "took over the cluster"),
];

/// The times since the kill in the order of [`STEPS`], with `None` for steps that were not logged.
pub type Steps = [Option<Duration>; STEPS.len()];

/// Finds the first time after the kill at which each step was logged.
pub fn read(logs: &[String], kill: SystemTime) -> Steps {
    STEPS.map(|(_, words)| {
        let lines = logs.iter().flat_map(|log| log.lines());
        let times = lines.filter(|line| line.contains(words)).filter_map(time);
        times.filter_map(|at| at.duration_since(kill).ok()).min()
    })
}

fn time(line: &str) -> Option<SystemTime> {
    let (stamp, _) = line.split_once(' ')?;
    stamp.parse::<Timestamp>().ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_time_is_the_first_matching_line_after_the_kill() {
        let logs = [
            "1970-01-01T00:00:00.9Z INFO starting an election\n\
             1970-01-01T00:00:01.3Z INFO starting an election\n\
             no time: took over the cluster\n",
            "1970-01-01T00:00:01.1Z INFO starting an election\n",
        ];
        let kill = SystemTime::UNIX_EPOCH + Duration::from_secs(1);
        let election = Some(Duration::from_millis(100));
        let steps = read(&logs.map(str::to_owned), kill);
        assert_eq!(steps, [None, None, election, None, None]);
    }
}
