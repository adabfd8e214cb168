//! The order in which a round serves the runs.
//!
//! Each role has a line, which merges its sorted lanes or classes. The order depends on the
//! placements themselves: each one counts towards its role's share and its owner's usage at once.
//! Otherwise a role or a user who is slightly behind would get all free resources.

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::{Index, JobId};
use caprock_model::{Quantities, Role};

use super::backfill::Barrier;
use super::booking::{Purpose, Shape};
use super::keys::Key;
use super::search::Search;
use super::{Attempt, FORECAST_DEPTH, Round, Verdict};
use crate::job::Job;
use crate::runner::Jobs;
use crate::runner::queue::need::Need;
use crate::task;

/// A line is merged from its classes if it has no more than this many, or fewer than it has lanes.
const CLASSES_MAX: usize = 64;
/// Maximum number of rejected runs that are kept to reject larger runs without a search.
const REJECTED_MAX: usize = 64;
/// Maximum numbers of batch runs and of instances for which a line books room.
const BOOKINGS_MAX: [usize; 2] = [8, 64];
/// Maximum number of runs that a line looks at only for the backfill plan, when none of them can
/// start.
const LOOKS_MAX: usize = 4 * FORECAST_DEPTH;

/// The remaining runs of a service, a lane or a class.
struct Cursor<'a> {
    jobs: Box<dyn Iterator<Item = JobId> + 'a>,
    /// Whether no later job fits if one does not.
    is_class: bool,
    /// Whether it has the runs of a claimant that go first while they are within the guarantee.
    /// They may have passed earlier runs, which would otherwise take the room of their victims.
    is_early: bool,
    job: &'a Job,
    runs: Box<dyn Iterator<Item = Index> + 'a>,
    index: Index,
}

/// Cursors in order: the early ones, and then by the keys of their next runs.
type Cursors<'a> = BTreeMap<(bool, Key), Box<Cursor<'a>>>;

/// The size of a run that has found no room, and what it was allowed to do.
struct Rejected {
    demand: Quantities,
    kind: Kind,
    barrier: Barrier,
}

/// Whether a job is a service, its priority if it is preemptible, and whether it needs any or only
/// what its role's guarantee lacks.
type Kind = (bool, Option<i32>, [bool; 2]);

fn kind(round: &Round<'_>, role: &Role, job: &Job, demand: &Quantities) -> Kind {
    let is_owed = round.accounts.is_owed(role, demand);
    (
        job.is_service(),
        job.spec.preemptible.then_some(job.spec.priority),
        [is_owed, is_owed && round.is_within_guarantee(role, demand)],
    )
}

/// The waiting runs of one role.
pub(super) struct Line<'a> {
    role: &'a Role,
    cursors: Cursors<'a>,
    /// The runs that were served early.
    served: BTreeSet<(JobId, Index)>,
    /// The cursors whose next run waits for the turn of the borrowers.
    borrowers: Cursors<'a>,
    /// The claimants, and the senior job, that have not been served yet.
    claimants: BTreeSet<JobId>,
    senior: Option<JobId>,
    rejected: Vec<Rejected>,
    /// The shapes of the runs that have booked room, and the numbers of batch runs and instances.
    shapes: BTreeSet<Shape<'a>>,
    bookings: [usize; 2],
    looks: usize,
    /// Without backfill: the priority of the run that waits for the last agent with room.
    stopped_by: Option<i32>,
}

/// The lines of all roles.
pub(super) struct Lines<'a>(Vec<Line<'a>>);

impl<'a> Lines<'a> {
    pub fn new(round: &mut Round<'a>, roles: &'a BTreeSet<Role>) -> Self {
        Self(roles.iter().map(|role| Line::new(round, role)).collect())
    }

    /// Returns the line whose next run is served now. Jobs for which room is being freed go first,
    /// then the runs ahead of such jobs, then guarantees, the senior job, and the lowest share.
    pub fn next(&mut self, round: &Round<'a>) -> Option<&mut Line<'a>> {
        if let [only] = &self.0[..] {
            let is_open = !only.cursors.is_empty();
            return self.0.first_mut().filter(|_| is_open);
        }
        let accounts = &round.accounts;
        let shares = round.with_bookings.as_ref().unwrap_or(accounts);
        let has_guarantees = accounts.guaranteed().next().is_some();
        let ranked = self.0.iter_mut().filter_map(|line| {
            let ((_, key), head) = line.cursors.first_key_value()?;
            let spec = head.job.target(head.index).0;
            let is_owed = has_guarantees && accounts.is_owed(line.role, &task::demand(spec));
            let is_claimant = line.claimants.contains(&head.job.id);
            let rank = (
                !is_claimant,
                line.claimants.is_empty(),
                !is_owed,
                line.senior.is_none(),
            );
            Some((rank, (key.priority, key.job), line))
        });
        let first = ranked.min_by(|one, other| {
            let by_share = || shares.order(one.2.role, other.2.role);
            (one.0.cmp(&other.0).then_with(by_share)).then(one.1.cmp(&other.1))
        });
        first.map(|(.., line)| line)
    }

    /// Lets the runs continue that could only borrow.
    pub fn resume_borrowers(&mut self) {
        for line in &mut self.0 {
            line.cursors = std::mem::take(&mut line.borrowers);
            // These runs may be ahead of those that were rejected.
            line.rejected.clear();
            line.stopped_by = None;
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
            let Some(job) = self.jobs.next().map(|id| &jobs.jobs[&id]) else {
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
            job.is_some_and(|job| jobs.roles.role_of(&job.spec) == role.as_str())
        };
        let mut line = Self {
            role,
            cursors: BTreeMap::new(),
            served: BTreeSet::new(),
            borrowers: BTreeMap::new(),
            claimants: jobs
                .evictions
                .claimants
                .iter()
                .copied()
                .filter(is_here)
                .collect(),
            senior: jobs.queue.backfill_memory.senior().filter(is_here),
            rejected: Vec::new(),
            shapes: BTreeSet::new(),
            bookings: [0; 2],
            looks: 0,
            stopped_by: None,
        };
        if !round.accounts.missing(role).is_empty() {
            for job in line.claimants.clone().iter().map(|id| &jobs.jobs[id]) {
                let cursor = Box::new(Cursor {
                    jobs: Box::new(std::iter::empty()),
                    is_class: true,
                    is_early: true,
                    job,
                    runs: Box::new(jobs.startable(job, role)),
                    index: Index::MIN,
                });
                line.push_next(round, cursor);
            }
        }
        for job in jobs.ready_services() {
            line.add(round, Box::new([job.id].into_iter()), false);
        }
        for batch in jobs.queue.batch_in(role, &jobs.roles) {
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
        if let Some(job) = ids.next().map(|id| &jobs.jobs[&id]) {
            let cursor = Box::new(Cursor {
                jobs: ids,
                is_class,
                is_early: false,
                job,
                runs: Box::new(jobs.startable(job, role)),
                index: Index::MIN,
            });
            self.push_next(round, cursor);
        }
    }

    fn push_next(&mut self, round: &mut Round<'a>, mut cursor: Box<Cursor<'a>>) {
        if cursor.advance(round.jobs, self.role) {
            let key = round.keys.of(cursor.job, cursor.index);
            self.cursors.insert((!cursor.is_early, key), cursor);
        }
    }

    /// Serves the first run of the line.
    pub fn serve(&mut self, round: &mut Round<'a>, may_borrow: bool) {
        let Some(((is_late, key), mut cursor)) = self.cursors.pop_first() else {
            return;
        };
        let (job, current) = (cursor.job, round.keys.of(cursor.job, cursor.index));
        if current != key {
            // The user's usage has grown since.
            self.cursors.insert((is_late, current), cursor);
            return;
        }
        if cursor.is_early {
            return self.serve_early(round, cursor, key);
        }
        if self.served.contains(&(job.id, cursor.index)) {
            self.push_next(round, cursor);
            return self.pass(job);
        }
        let Some(verdict) = self.judge(round, (job, cursor.index, key), may_borrow) else {
            self.senior.take_if(|id| *id == job.id);
            return;
        };
        let is_forecast = round.forecast.is_some();
        let has_room = verdict == Verdict::Placed || (verdict == Verdict::Booked && is_forecast);
        if verdict == Verdict::Borrows {
            self.borrowers.insert((is_late, key), cursor);
        } else if has_room || round.jobs.pin(job, cursor.index).is_some() {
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
        self.pass(job);
        self.senior.take_if(|_| verdict == Verdict::Placed);
    }

    /// The line loses its precedence when it has passed the jobs that gave it that.
    fn pass(&mut self, job: &Job) {
        let next = self.cursors.first_key_value().map(|((_, key), _)| key.job);
        if next != Some(job.id) {
            self.claimants.remove(&job.id);
        }
        self.senior.take_if(|id| *id == job.id);
    }

    fn serve_early(&mut self, round: &mut Round<'a>, cursor: Box<Cursor<'a>>, key: Key) {
        let (job, index) = (cursor.job, cursor.index);
        if !round.is_within_guarantee(self.role, &Need::new(round.jobs, job, index).total()) {
            return;
        }
        let attempt = Attempt::Start { may_borrow: true };
        self.served.insert((job.id, index));
        if round.decide(self, (job, index, key), attempt) == Verdict::Placed {
            self.push_next(round, cursor);
        }
    }

    /// Decides what becomes of a run. Returns `None` if the rest of its cursor does not matter.
    fn judge(
        &mut self,
        round: &mut Round<'a>,
        run: (&'a Job, Index, Key),
        may_borrow: bool,
    ) -> Option<Verdict> {
        let (job, index, _) = run;
        let (is_forecast, is_hopeless) = (round.forecast.is_some(), self.is_hopeless(round, job));
        self.looks += usize::from(is_forecast || is_hopeless);
        let is_full = self.is_full(round, job) || self.looks > LOOKS_MAX;
        if is_full && (is_forecast || is_hopeless) {
            return None;
        }
        // Where no job can start, the backfill plan matters only to frameworks and to the order of
        // the roles.
        if is_hopeless && !is_forecast && !round.concerns_frameworks(self.role, (job, index)) {
            let is_needed = round.has_rival_roles || self.senior.is_some();
            if round.decisions.backfill_update.senior.is_some() || !is_needed {
                return None;
            }
            if !round.could_book(job, index) {
                return Some(Verdict::Waits);
            }
            round.decisions.backfill_update.senior = Some(job.id);
            return None;
        }
        // A forecast repeats the search, to learn what is in the way.
        let is_rejected = self
            .rejection(round, job)
            .is_some_and(|it| !is_forecast || it.first.is_none());
        Some(match is_hopeless || is_rejected {
            true if self.may_book(round, job, index) => round.decide(self, run, Attempt::Book),
            true => Verdict::Waits,
            false => round.decide(self, run, Attempt::Start { may_borrow }),
        })
    }

    fn is_full(&self, round: &Round<'a>, job: &Job) -> bool {
        let kind = usize::from(job.is_service());
        match round.forecast {
            Some(_) => self.bookings.iter().sum::<usize>() >= FORECAST_DEPTH,
            None => self.bookings[kind] >= BOOKINGS_MAX[kind],
        }
    }

    fn may_book(&self, round: &Round<'a>, job: &'a Job, index: Index) -> bool {
        // An instance that is being replaced still runs, and the update can stop it to make room.
        let is_replacement = job
            .runs
            .get(index.position())
            .is_some_and(|it| !it.previous.is_empty());
        !is_replacement
            && !self.is_full(round, job)
            && (round.forecast.is_some() || !self.shapes.contains(&round.shape(job, index)))
    }

    /// Books room for a run that cannot start, unless it is too far back in the line.
    pub fn book(
        &mut self,
        round: &mut Round<'a>,
        search: &Search<'a>,
        purpose: Purpose,
    ) -> Verdict {
        let (job, index) = (search.need.job, search.need.index);
        if !self.may_book(round, job, index) || !round.book(search, purpose) {
            return Verdict::Waits;
        }
        self.shapes.insert(round.shape(job, index));
        self.bookings[usize::from(job.is_service())] += 1;
        if self.stopped_by.is_none() && self.has_no_open_agent(round) {
            self.stopped_by = Some(search.need.spec.priority);
        }
        Verdict::Booked
    }

    /// Without backfill: returns whether earlier runs of the line wait for every agent with room.
    fn has_no_open_agent(&self, round: &mut Round<'a>) -> bool {
        if round.backfill.strict.is_empty() || !round.accounts.missing(self.role).is_empty() {
            return false;
        }
        let mut position = 0;
        while let Some(node) = round.nodes.next_roomy(&mut position) {
            let node = &round.nodes[node];
            let waits =
                |need: &Need<'_>| need.role == *self.role && round.could_use(need, node.host);
            let has_loans = !node.vacancy.lending.oversubscribed.is_empty();
            if has_loans || !round.backfill.strict.iter().any(|(_, need)| waits(need)) {
                return false;
            }
        }
        true
    }

    /// Returns whether a job may need the room of tasks that are exiting, or can be evicted.
    pub fn may_evict(&self, round: &Round<'_>, job: &Job) -> bool {
        !self.claimants.is_empty() || round.may_evict(self.role, job)
    }

    /// Returns whether neither this job nor a later one of its cursor can start.
    fn is_hopeless(&self, round: &mut Round<'a>, job: &Job) -> bool {
        let lowest = round.jobs.evictions.lowest_priority();
        let is_stopped = self.stopped_by.is_some_and(|priority| {
            !job.is_service() && lowest.is_none_or(|lowest| lowest >= priority)
        });
        // A forecast continues, to learn what is in the way.
        let is_stopped = is_stopped && round.forecast.is_none();
        (is_stopped || round.nodes.next_roomy(&mut 0).is_none()) && !self.may_evict(round, job)
    }

    /// If a job is certain not to fit because an easier one did not, returns what stopped that one.
    fn rejection(&self, round: &Round<'_>, job: &Job) -> Option<&Barrier> {
        if self.rejected.is_empty() || job.is_service() || self.claimants.contains(&job.id) {
            return None;
        }
        let (demand, length) = (
            task::demand(&job.spec),
            round.jobs.queue.estimates.length(job),
        );
        let kind = kind(round, self.role, job, &demand);
        let easier = self
            .rejected
            .iter()
            .filter(|it| it.kind == kind && demand.contains(&it.demand));
        easier
            .map(|it| &it.barrier)
            .find(|barrier| round.stops(barrier, length))
    }

    pub fn note_rejected(&mut self, round: &Round<'a>, search: &Search<'a>) {
        let need = &search.need;
        if !need.is_constrained() && !need.spec.gang && self.rejected.len() < REJECTED_MAX {
            self.rejected.push(Rejected {
                demand: need.demand.clone(),
                kind: kind(round, self.role, need.job, &need.demand),
                barrier: search.barrier.borrow().clone(),
            });
        }
    }
}
