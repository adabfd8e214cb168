//! No process exits by itself, except a master whose disk is full.

use super::Finding;
use crate::clock::seconds;
use crate::history::{Fact, Phase, Record, What};

const PROMISE: &str = "no process exits unexpectedly, panics, or ignores SIGTERM";
/// How long after a disk was full a master may still exit because of it.
const AFTER_NS: u64 = 15_000_000_000;
const FULL_DISK: &str = "full-disk";

pub fn check(records: &[Record]) -> Finding {
    let full = full_disks(records);
    let mut violations = Vec::new();
    let mut checked = 0;
    for record in records {
        let by = &record.by;
        let at = seconds(record.at);
        match &record.what {
            What::Process { event, detail, .. } => {
                checked += 1;
                let explained = full.iter().any(|(name, begin, end)| {
                    name == by && *begin <= record.at && record.at <= *end + AFTER_NS
                });
                let wrong = match event.as_str() {
                    "died" => !explained,
                    "does not stop" | "cannot be started" | "trouble" => true,
                    _ => false,
                };
                if wrong {
                    violations.push(format!("{by} {event} at {at:.3} s: {detail}"));
                }
            }
            What::Final {
                fact: Fact::LogLine { line },
            } => violations.push(format!("the log of {by}: {line}")),
            _ => {}
        }
    }
    Finding::new(PROMISE, checked, violations)
}

/// Returns the intervals during which each disk was full.
fn full_disks(records: &[Record]) -> Vec<(String, u64, u64)> {
    let mut full: Vec<(String, u64, u64)> = Vec::new();
    for record in records {
        if let What::Fault {
            kind,
            phase,
            detail,
            ..
        } = &record.what
            && kind == FULL_DISK
        {
            match phase {
                Phase::Begin => full.push((detail.clone(), record.at, u64::MAX - AFTER_NS)),
                Phase::End => {
                    if let Some(last) = full.last_mut() {
                        last.2 = record.at;
                    }
                }
            }
        }
    }
    full
}

#[cfg(test)]
mod tests {
    use super::super::testing::History;
    use super::*;

    fn died(name: &str, event: &str) -> usize {
        let mut history = History::default();
        for (at, phase) in [(1, Phase::Begin), (3, Phase::End)] {
            let what = What::Fault {
                fault: 1,
                kind: FULL_DISK.to_owned(),
                phase,
                detail: "master-1".to_owned(),
            };
            history.add(at, "nemesis", what);
        }
        let (pid, detail) = (1, String::new());
        let event = event.to_owned();
        history.add(2, name, What::Process { event, pid, detail });
        check(&history.done()).count
    }

    #[test]
    fn only_a_full_disk_excuses_an_exit() {
        assert_eq!(died("master-1", "died"), 0);
        assert_eq!(died("master-2", "died"), 1);
        assert_eq!(died("master-2", "killed"), 0);
        assert_eq!(died("master-1", "does not stop"), 1);
    }

    #[test]
    fn a_panic_in_a_log_is_found() {
        let mut history = History::default();
        let line = "thread panicked at".to_owned();
        history.fact(1, "agent-1", Fact::LogLine { line });
        assert_eq!(check(&history.done()).count, 1);
    }
}
