//! Carries the news of an orderly stop to the leader. Every answer to the leader has it, so no
//! leader can take a member for usable without also knowing that it is stopping.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use caprock_quorum::Members;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::MemberId;

/// Whether this member is stopping, and what the others have reported while it led.
#[derive(Debug, Default)]
pub(crate) struct Stops {
    is_announced: AtomicBool,
    reports: Mutex<BTreeMap<MemberId, Report>>,
    /// Signals that a member has reported a stop.
    pub(crate) reported: Notify,
}

#[derive(Clone, Copy, Debug)]
struct Report {
    term: u64,
    asked_at: Instant,
    is_stopping: bool,
}

impl Stops {
    pub(crate) fn announce(&self) {
        self.is_announced.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_announced(&self) -> bool {
        self.is_announced.load(Ordering::Relaxed)
    }

    /// Records a member's answer to a request. Answers on two connections can overtake each other.
    pub(crate) fn note(&self, member: MemberId, term: u64, asked_at: Instant, is_stopping: bool) {
        let report = Report {
            term,
            asked_at,
            is_stopping,
        };
        let mut reports = self.reports.lock();
        if reports
            .get(&member)
            .is_none_or(|it| it.asked_at <= asked_at)
        {
            reports.insert(member, report);
        }
        if is_stopping {
            self.reported.notify_one();
        }
    }

    /// Returns the members whose last answer in this term has reported a stop.
    pub(crate) fn in_term(&self, term: u64) -> Members {
        let reports = self.reports.lock();
        let stops = reports
            .iter()
            .filter(|(_, it)| it.term == term && it.is_stopping);
        stops.map(|(id, _)| *id).collect()
    }
}
