//! Checks a history, with one file per property.

mod catch_up;
mod digests;
mod jobs;
mod launches;
mod linearizable;
mod long_lived;
mod processes;
mod reconciliation;
mod registers;
mod results;
#[cfg(test)]
mod search;
mod sets;
mod settles;
mod sharing;
mod stalls;
mod streams;
#[cfg(test)]
mod testing;
mod updates;
mod views;

pub use caprock_findings::{Finding, Verdict};

use crate::history::Record;
use crate::operator;

/// Checks a history that is sorted by time.
pub fn check(records: &[Record]) -> Verdict {
    let events = operator::check::events(records);
    if !events.is_empty() {
        return operator::check::check(&events);
    }
    let findings = vec![
        registers::check(records),
        launches::check(records),
        sets::check(records),
        streams::check(records),
        updates::check(records),
        long_lived::check(records),
        reconciliation::check(records),
        views::check(records),
        jobs::check(records),
        results::check(records),
        sharing::check(records),
        digests::check(records),
        catch_up::check(records),
        processes::check(records),
        stalls::check(records),
        settles::check(records),
    ];
    Verdict { findings }
}
