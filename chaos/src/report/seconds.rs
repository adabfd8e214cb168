//! The run second by second.

use std::collections::HashMap;

use serde::Serialize;

use crate::history::{Op, Outcome, Record, What};

/// The calls that ended within one second.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Second {
    /// Acknowledged writes and launches.
    pub acknowledged: u64,
    /// Calls of any type with an unknown outcome.
    pub unknown: u64,
    /// Tasks that were reported as running.
    pub running: u64,
    /// The slowest acknowledged write or launch, in milliseconds.
    pub slowest_ms: f64,
}

/// Splits the history into seconds, starting at its first line.
pub fn of(records: &[Record]) -> Vec<Second> {
    let zero = records.first().map_or(0, |r| r.at);
    let mut seconds: Vec<Second> = Vec::new();
    let mut open: HashMap<u64, (u64, bool)> = HashMap::new();
    for record in records {
        let place = usize::try_from((record.at - zero) / 1_000_000_000).unwrap_or(0);
        if seconds.len() <= place {
            seconds.resize(place + 1, Second::default());
        }
        let second = &mut seconds[place];
        match &record.what {
            What::Invoke { call, op } => {
                let writes = matches!(op, Op::Write { .. } | Op::Accept { .. });
                open.insert(*call, (record.at, writes));
            }
            What::Complete { call, outcome, .. } => {
                let Some((begin, writes)) = open.remove(call) else {
                    continue;
                };
                match outcome {
                    Outcome::Ok if writes => {
                        second.acknowledged += 1;
                        let ms = (record.at - begin) as f64 / 1e6;
                        second.slowest_ms = second.slowest_ms.max(ms);
                    }
                    Outcome::Unknown => second.unknown += 1,
                    Outcome::Ok | Outcome::Fail => {}
                }
            }
            What::Event {
                update: Some(update),
                ..
            } if update.state == "TASK_RUNNING" => second.running += 1,
            _ => {}
        }
    }
    seconds
}
