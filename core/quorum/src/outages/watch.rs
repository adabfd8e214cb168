//! Keeps the account of one member from periodic samples, and finds the intervals to record.

use std::collections::VecDeque;

use caprock_model::{DurationMs, Millis};

use super::{Account, LONG, Service};
use crate::Members;

/// How long a member distrusts its own account after an outage or a pause. A leader may have
/// served for a moment in between, and failed before it could write its record.
const DOUBT: DurationMs = DurationMs::from_secs(3);

/// What a member is doing.
#[derive(Clone, Debug)]
pub enum Sample {
    /// It serves in the leadership with this term and serial number.
    Serving {
        leadership: (u64, u64),
        applied: u64,
    },
    /// It follows the leader of the last record, and was current at this time.
    Following { current_at: Millis, applied: u64 },
    /// It does neither. If it was elected, these voters do not answer it.
    Waiting { unheard: Members },
}

/// A time in which this member has served without interruption. Its start ends an interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spell {
    pub from: Millis,
    until: Millis,
    /// Whether it is the first one of its leadership.
    pub is_election: bool,
    /// Whether the accounts of the other members are needed. An ordinary failover asks nobody.
    pub needs_accounts: bool,
}

/// The observations of one member.
#[derive(Debug)]
pub struct Watch {
    service: Option<Service>,
    present_since: Millis,
    unheard: Option<Members>,
    sampled_at: Millis,
    doubts_until: Millis,
    /// This member's last leadership, and when it last served in it.
    led: Option<((u64, u64), Millis)>,
    unrecorded: VecDeque<Spell>,
}

impl Watch {
    /// Starts to watch when the process starts.
    pub fn new(now: Millis) -> Self {
        Self {
            service: None,
            present_since: now,
            unheard: None,
            sampled_at: now,
            doubts_until: now + DOUBT,
            led: None,
            unrecorded: VecDeque::new(),
        }
    }

    /// Adopts what the previous process of this member has stored.
    pub fn recall(&mut self, at: Millis, index: u64) {
        self.note_service(at, index, false);
    }

    /// Returns what this member knows.
    pub fn account(&self, now: Millis) -> Account {
        // After a pause, another member may ask before the next sample.
        let was_paused = now.since(self.sampled_at) >= LONG;
        Account {
            service: self.service,
            present_since: if was_paused { now } else { self.present_since },
            unheard: self.unheard.clone().unwrap_or_default(),
        }
    }

    /// Takes a sample. A long time without one counts as a pause of the process.
    pub fn sample(&mut self, now: Millis, sample: Sample) {
        self.present_since = self.account(now).present_since;
        self.sampled_at = now;
        if self.service.is_none_or(|it| now.since(it.at) >= LONG) {
            self.doubts_until = now + DOUBT;
        }
        match sample {
            Sample::Serving {
                leadership,
                applied,
            } => self.serve(now, leadership, applied),
            Sample::Following {
                current_at,
                applied,
            } => {
                if self.service.is_none_or(|it| current_at > it.at) {
                    self.note_service(current_at, applied, false);
                }
            }
            Sample::Waiting { unheard } => {
                // A leader that was paused has heard nobody, through no fault of theirs. Later
                // samples are ignored, because a leader without a majority pauses its heartbeats.
                let has_run = |it: Service| it.is_own && it.at >= self.present_since;
                if self.service.is_some_and(has_run) {
                    self.unheard.get_or_insert(unheard);
                }
            }
        }
    }

    fn serve(&mut self, now: Millis, leadership: (u64, u64), applied: u64) {
        let earlier = self.led.replace((leadership, now));
        let served_at = earlier.filter(|it| it.0 == leadership).map(|it| it.1);
        if served_at.is_none() {
            self.unrecorded.clear();
        }
        if served_at.is_none_or(|at| now.since(at) >= LONG) {
            self.unrecorded.push_back(Spell {
                from: now,
                until: now,
                is_election: served_at.is_none(),
                needs_accounts: now < self.doubts_until,
            });
        }
        match self.unrecorded.back_mut() {
            Some(spell) => spell.until = now,
            None => self.note_service(now, applied, true),
        }
    }

    /// Returns the next spell of this leadership whose start must be recorded.
    pub fn unrecorded(&self, leadership: (u64, u64)) -> Option<Spell> {
        let is_current = self.led.is_some_and(|it| it.0 == leadership);
        self.unrecorded.front().copied().filter(|_| is_current)
    }

    /// Notes that the record of that spell is in the log at this index.
    pub fn recorded(&mut self, index: u64) {
        if let Some(spell) = self.unrecorded.pop_front() {
            self.note_service(spell.until, index, true);
        }
    }

    fn note_service(&mut self, at: Millis, index: u64, is_own: bool) {
        self.service = Some(Service { at, index, is_own });
        self.unheard = None;
    }
}
