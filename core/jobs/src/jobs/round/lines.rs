//! The order in which a round serves the runs.
//!
//! Each role has a line, which merges its sorted lanes or classes. The order depends on the
//! placements themselves: each one counts towards its role's share and its owner's usage at once.
//! Otherwise a role or a user who is slightly behind would get all free resources.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use caprock_allocator::Accounts;
use caprock_model::{DurationMs, Quantities, Role};

use super::{Round, Verdict};
use crate::faults::{self, Fault};
use crate::job::{Index, Job, JobId};
use crate::jobs::Jobs;
use crate::jobs::need::Need;
use crate::queue::Order;
use crate::task;

/// A line is merged from its classes if it has no more than this many, or fewer than it has lanes.
const CLASSES_MAX: usize = 64;
/// Maximum number of rejected runs that are kept to reject larger runs without a search.
const REJECTED_MAX: usize = 64;

/// The priority, whether it is a batch run, its owner's usage or its duration, and the run.
type Key = (Reverse<i32>, bool, u64, JobId, Index);

/// The remaining runs of a service, a lane or a class.
struct Cursor<'a> {
    jobs: Box<dyn Iterator<Item = JobId> + 'a>,
    /// Whether no later job fits if one does not.
    is_class: bool,
    job: &'a Job,
    runs: Box<dyn Iterator<Item = Index> + 'a>,
    index: Index,
}

/// The size of a run that has found no room, and what it was allowed to do.
struct Rejected {
    demand: Quantities,
    duration: DurationMs,
    kind: Kind,
}

/// Whether a job is a service, and its priority if it is preemptible.
type Kind = (bool, Option<i32>);

fn kind(job: &Job) -> Kind {
    (
        job.is_service(),
        job.spec.preemptible.then_some(job.spec.priority),
    )
}

/// The waiting runs of one role.
pub(super) struct Line<'a> {
    role: &'a Role,
    cursors: BTreeMap<Key, Box<Cursor<'a>>>,
    /// The cursors whose next run waits for the turn of the borrowers.
    borrowers: BTreeMap<Key, Box<Cursor<'a>>>,
    /// The claimants, and the senior job, that have not been served yet.
    claimants: BTreeSet<JobId>,
    senior: Option<JobId>,
    rejected: Vec<Rejected>,
    /// Whether a batch run of this line holds room.
    pub has_hold: bool,
    /// The priority of the hold that has closed the last node with room to this line.
    pub closed_by: Option<i32>,
    /// The duration of the jobs that have no estimate, if the policy needs it.
    typical: DurationMs,
}

/// The lines of all roles.
pub(super) struct Lines<'a>(Vec<Line<'a>>);

impl<'a> Lines<'a> {
    pub fn new(round: &mut Round<'a>, roles: &'a BTreeSet<Role>) -> Self {
        Self(roles.iter().map(|role| Line::new(round, role)).collect())
    }

    /// Returns the line whose next run is served now. Jobs for which room is being freed go first,
    /// then the runs ahead of such jobs, then guarantees, the senior job, and the lowest share.
    pub fn next(&mut self, accounts: &Accounts) -> Option<&mut Line<'a>> {
        if let [only] = &self.0[..] {
            let is_open = !only.cursors.is_empty();
            return self.0.first_mut().filter(|_| is_open);
        }
        let has_guarantees = accounts.guaranteed().next().is_some();
        let ranked = self.0.iter_mut().filter_map(|line| {
            let (key, head) = line.cursors.first_key_value()?;
            let spec = head.job.target(head.index).0;
            let is_owed = has_guarantees && accounts.is_owed(line.role, &task::demand(spec));
            let is_claimant = line.claimants.contains(&head.job.id);
            let rank = (
                !is_claimant,
                line.claimants.is_empty(),
                !is_owed,
                line.senior.is_none(),
            );
            Some((rank, (key.0, key.3), line))
        });
        let first = ranked.min_by(|one, other| {
            let by_share = || accounts.order(one.2.role, other.2.role);
            (one.0.cmp(&other.0).then_with(by_share)).then(one.1.cmp(&other.1))
        });
        first.map(|(.., line)| line)
    }

    /// Lets the runs continue that could only borrow.
    pub fn resume_borrowers(&mut self) {
        for line in &mut self.0 {
            line.cursors = std::mem::take(&mut line.borrowers);
        }
    }
}

impl<'a> Cursor<'a> {
    /// Moves to the next run of the job, or else of the next job. Returns false at the end.
    fn advance(&mut self, jobs: &'a Jobs, role: &'a str) -> bool {
        loop {
            if let Some(index) = self.runs.next() {
                self.index = index;
                return true;
            }
            let Some(job) = self.jobs.find_map(|id| jobs.jobs.get(&id)) else {
                return false;
            };
            (self.job, self.runs) = (job, Box::new(jobs.startable(job, role)));
        }
    }
}

impl<'a> Line<'a> {
    fn new(round: &mut Round<'a>, role: &'a Role) -> Self {
        let (jobs, order) = (round.jobs, round.jobs.rules().order);
        let is_here = |id: &JobId| {
            let job = jobs.jobs.get(id).filter(|_| jobs.queue.has_ready(*id));
            job.is_some_and(|job| jobs.role_of(&job.spec) == role.as_str())
        };
        let mut line = Self {
            role,
            cursors: BTreeMap::new(),
            borrowers: BTreeMap::new(),
            claimants: jobs
                .evictions
                .claimants
                .iter()
                .copied()
                .filter(is_here)
                .collect(),
            senior: jobs.queue.senior.filter(is_here),
            rejected: Vec::new(),
            has_hold: false,
            closed_by: None,
            typical: if order == Order::Sjf {
                jobs.typical()
            } else {
                DurationMs::ZERO
            },
        };
        for job in jobs.ready_services() {
            line.add(round, Box::new([job.id].into_iter()), false);
        }
        for (named, batch) in &jobs.queue.batch {
            if named.as_deref().unwrap_or(jobs.default_role()) != role.as_str() {
                continue;
            }
            let classes = batch.classes.iter();
            if classes.len() <= CLASSES_MAX.max(batch.lanes.of(order).count()) {
                classes.for_each(|it| line.add(round, Box::new(it.iter().copied()), true));
            } else {
                let lanes = batch.lanes.of(order);
                lanes.for_each(|lane| line.add(round, Box::new(lane), false));
            }
        }
        line
    }

    fn add(
        &mut self,
        round: &mut Round<'a>,
        mut ids: Box<dyn Iterator<Item = JobId> + 'a>,
        is_class: bool,
    ) {
        let (jobs, role) = (round.jobs, self.role);
        if let Some(job) = ids.find_map(|id| jobs.jobs.get(&id)) {
            let cursor = Box::new(Cursor {
                jobs: ids,
                is_class,
                job,
                runs: Box::new(jobs.startable(job, role)),
                index: Index::MIN,
            });
            self.push_next(round, cursor);
        }
    }

    fn push_next(&mut self, round: &mut Round<'a>, mut cursor: Box<Cursor<'a>>) {
        if cursor.advance(round.jobs, self.role) {
            self.cursors.insert(self.key(round, &cursor), cursor);
        }
    }

    fn key(&self, round: &mut Round<'a>, cursor: &Cursor<'a>) -> Key {
        let (job, jobs) = (cursor.job, round.jobs);
        let by_policy = match (jobs.rules().order, &mut round.shares) {
            (Order::Sjf, _) if !job.is_service() => jobs
                .expected(job.id)
                .unwrap_or(self.typical)
                .0
                .unsigned_abs(),
            // The bits of numbers that are not negative have the same order as the numbers.
            (Order::Fair, Some(shares)) if !faults::is(Fault::IgnoreUsage) => {
                let owner = shares.owner(job.owner());
                shares.share(owner).abs().to_bits()
            }
            _ => 0,
        };
        let priority = Reverse(job.target(cursor.index).0.priority);
        (priority, !job.is_service(), by_policy, job.id, cursor.index)
    }

    /// Serves the first run of the line.
    pub fn serve(&mut self, round: &mut Round<'a>, may_borrow: bool) {
        let Some((key, mut cursor)) = self.cursors.pop_first() else {
            return;
        };
        let current = self.key(round, &cursor);
        if current != key {
            // The owner's usage has grown since.
            self.cursors.insert(current, cursor);
            return;
        }
        let job = cursor.job;
        if self.is_hopeless(round, job) {
            self.senior.take_if(|id| *id == job.id);
            return;
        }
        let verdict = match self.is_rejected(round, job) {
            true => Verdict::Waits,
            false => round.decide(self, (job, cursor.index), may_borrow),
        };
        if verdict == Verdict::Borrows {
            self.borrowers.insert(key, cursor);
        } else if verdict == Verdict::Placed || round.jobs.pin(job, cursor.index).is_some() {
            self.push_next(round, cursor);
        } else if !cursor.is_class {
            // Of a job's other runs, only instances of another version or on their own agent can
            // fit.
            let (jobs, version) = (round.jobs, job.target(cursor.index).1);
            let differs =
                move |at: &Index| job.target(*at).1 != version || jobs.pin(job, *at).is_some();
            cursor.runs = match job.is_service() {
                true => Box::new(cursor.runs.filter(differs)),
                false => Box::new(std::iter::empty()),
            };
            self.push_next(round, cursor);
        }
        // The line loses its precedence when it has passed the jobs that gave it that.
        let next = self.cursors.first_key_value().map(|(key, _)| key.3);
        if next != Some(job.id) {
            self.claimants.remove(&job.id);
        }
        self.senior.take_if(|id| *id == job.id);
    }

    /// Returns whether a job may need the room of tasks that are exiting, or can be evicted.
    pub fn may_evict(&self, round: &Round<'_>, job: &Job) -> bool {
        !self.claimants.is_empty() || round.may_evict(self.role, job)
    }

    /// Returns whether neither this job nor a later one of its cursor can get any room.
    fn is_hopeless(&self, round: &mut Round<'a>, job: &Job) -> bool {
        let lowest = round.jobs.evictions.lowest_priority();
        let is_closed = self.closed_by.is_some_and(|priority| {
            !job.is_service() && lowest.is_none_or(|lowest| lowest >= priority)
        });
        (is_closed || round.nodes.next_roomy(&mut 0).is_none())
            && self.senior != Some(job.id)
            && !self.may_evict(round, job)
    }

    /// Returns whether a job is certain not to fit, because an easier one did not.
    fn is_rejected(&self, round: &Round<'_>, job: &Job) -> bool {
        if self.rejected.is_empty() || job.is_service() || self.claimants.contains(&job.id) {
            return false;
        }
        let duration = round.jobs.expected(job.id).unwrap_or(DurationMs(i64::MAX));
        let (demand, kind) = (task::demand(&job.spec), kind(job));
        let mut rejected = self.rejected.iter();
        rejected.any(|it| it.kind == kind && duration >= it.duration && demand.contains(&it.demand))
    }

    pub fn note_rejected(&mut self, need: &Need<'_>) {
        if !need.is_constrained() && !need.spec.gang && self.rejected.len() < REJECTED_MAX {
            self.rejected.push(Rejected {
                demand: need.demand.clone(),
                duration: need.expected.unwrap_or(DurationMs(i64::MAX)),
                kind: kind(need.job),
            });
        }
    }
}
