//! What the backfill plan remembers from one round to the next.
//!
//! Each round derives the backfill plan from the queue and the tasks. This memory only keeps it
//! steady: a booking that changed its agents or lost its turn in every round would never collect
//! its room. Only the senior job is stored, and a new leader derives the rest again.

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::{Index, JobId};
use caprock_model::{AgentId, DurationMs, Millis, Role};

/// How long a new leader keeps a job senior whose agents may not have attached yet.
const ATTACH_GRACE: DurationMs = DurationMs::from_secs(15);

/// Maximum number of roles whose last start is remembered.
const ROLES_MAX: usize = 1_000;

/// The room that a waiting run has booked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Booking {
    pub job: JobId,
    /// Its expected start; `None` if it waits for a task whose end is unknown.
    pub from: Option<Millis>,
    /// The number of its tasks on each agent. It is empty while the run waits for its role's limit.
    pub agents: Vec<(AgentId, usize)>,
    /// Where and when such a run could start. Only the later runs of its role leave that room.
    pub within_role: Option<Box<Booking>>,
}

/// How firmly a booking binds other roles. One long queue must not keep a whole cluster from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Weight {
    /// It is one of its role's first leading bookings. A framework that it has bound stays bound.
    Firm,
    /// It is the first of its shape in its role.
    Leads,
    Follows,
}

/// A booking and its history.
#[derive(Clone, Debug)]
pub(crate) struct Memo {
    pub booking: Booking,
    pub weight: Weight,
    /// Since when the run has led its shape, and when all agents were last compared for it.
    pub since: Millis,
    pub searched_at: Millis,
    /// The roles of the frameworks that have come before it so far, and of those that it binds.
    pub ahead: BTreeSet<Role>,
    pub behind: BTreeSet<Role>,
    /// Whether it collects resources that are offered to frameworks.
    pub gathers: bool,
}

/// The part of a round's result that the next one needs.
#[derive(Debug, Default)]
pub(crate) struct BackfillUpdate {
    pub memos: BTreeMap<(JobId, Index), Memo>,
    pub senior: Option<JobId>,
    /// The jobs that wait for resources that are offered to a framework.
    pub outbid: BTreeSet<JobId>,
    /// The jobs that have taken such offers, and so begin to wait again.
    pub rescinding: BTreeSet<JobId>,
    /// For each role, the number of tasks that the round had started after its last one.
    pub last_starts: BTreeMap<Role, u64>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BackfillMemory {
    memos: BTreeMap<(JobId, Index), Memo>,
    /// The first job of the backfill plan. Its role stays first until it has started, whatever the
    /// shares do.
    senior: Option<JobId>,
    /// Until when no round replaces the senior job of the previous leader.
    inherited_until: Option<Millis>,
    outbid_since: BTreeMap<JobId, Millis>,
    /// The number of all starts, and what it was after the last one of each role.
    starts: u64,
    last_starts: BTreeMap<Role, u64>,
}

impl BackfillMemory {
    pub fn memo(&self, id: JobId, index: Index) -> Option<&Memo> {
        self.memos.get(&(id, index))
    }

    pub fn senior(&self) -> Option<JobId> {
        self.senior
    }

    /// Returns a number that is higher the more recently a role has started a task, also in the
    /// current round.
    pub fn last_start(&self, role: &Role, update: &BackfillUpdate) -> u64 {
        let in_round = update.last_starts.get(role).map(|it| self.starts + it);
        in_round.unwrap_or_else(|| self.last_starts.get(role).copied().unwrap_or(0))
    }

    /// Continues with the senior job of the previous leader.
    pub fn resume(&mut self, now: Millis, senior: JobId) {
        (self.senior, self.inherited_until) = (Some(senior), Some(now + ATTACH_GRACE));
    }

    /// Returns since when a job has waited for resources that are offered to a framework.
    pub fn outbid_since(&self, id: JobId) -> Option<Millis> {
        self.outbid_since.get(&id).copied()
    }

    /// Forgets a run that has left the queue.
    pub fn forget(&mut self, id: JobId, index: Index) {
        self.memos.remove(&(id, index));
        self.inherited_until.take_if(|_| self.senior == Some(id));
    }

    /// Applies the result of a round. One that was cut short has not seen the whole queue.
    pub fn adopt(&mut self, now: Millis, update: BackfillUpdate, is_cut: bool) {
        let still_waits =
            |id: &JobId| update.outbid.contains(id) && !update.rescinding.contains(id);
        self.outbid_since.retain(|id, _| still_waits(id));
        for id in update.outbid {
            self.outbid_since.entry(id).or_insert(now);
        }
        if !is_cut && self.inherited_until.is_none_or(|until| until <= now) {
            self.senior = update.senior;
        }
        self.memos.extend(update.memos);
        let before = self.starts;
        for (role, number) in update.last_starts {
            self.starts = self.starts.max(before + number);
            self.last_starts.insert(role, before + number);
        }
        if self.last_starts.len() > ROLES_MAX {
            let mut numbers = Vec::from_iter(self.last_starts.values().copied());
            let (_, median, _) = numbers.select_nth_unstable(ROLES_MAX / 2);
            self.last_starts.retain(|_, it| *it >= *median);
        }
    }
}
