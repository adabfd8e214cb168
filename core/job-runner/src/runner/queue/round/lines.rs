//! The order in which a round serves the runs.
//!
//! Each role has a line, which merges its sorted lanes or classes. The order depends on the
//! placements themselves: each one counts towards its role's share and its owner's usage at once.
//! Otherwise a role or a user who is slightly behind would get all free resources.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use caprock_jobs::{Index, JobId};
use caprock_model::{DurationMs, Role};

use super::booking::{Purpose, Shape, Unbooked};
use super::keys::Key;
use super::search::Search;
use super::successors::{Kind, Successor, successors_of};
use super::{Attempt, PLAN_DEPTH, Round, Verdict};
use crate::job::Job;
use crate::runner::Jobs;
use crate::runner::queue::backfill_memory::Weight;
use crate::runner::queue::need::Need;
use crate::task;

/// A line is merged from its classes if it has no more than this many, or fewer than it has lanes.
const CLASSES_MAX: usize = 64;
/// The numbers of batch runs and of instances for which a line books room in any case. As many
/// again may follow, but only [`SHAPE_DEPTH`] of each shape, so that one array leaves others a
/// place.
const DEPTHS: [usize; 2] = [PLAN_DEPTH, 64];
const SHAPE_DEPTH: usize = 4;
/// The number of shapes of batch runs whose first booking is [`Weight::Firm`].
const FIRM_SHAPES: usize = 8;
/// Maximum number of runs that a line looks at only for the backfill plan, when none of them can
/// start.
const LOOKS_MAX: usize = 4 * PLAN_DEPTH;

/// The remaining runs of a service, a lane or a class.
struct Cursor<'a> {
    jobs: Box<dyn Iterator<Item = JobId> + 'a>,
    /// The last job, if no later job fits when one does not.
    end_of_class: Option<JobId>,
    /// The batch job of which a run could not start.
    stuck: Option<JobId>,
    /// Whether it has the runs of a claimant that go first while they are within the guarantee.
    /// They may have passed earlier runs, which would otherwise take the room of their victims.
    is_early: bool,
    job: &'a Job,
    runs: Box<dyn Iterator<Item = Index> + 'a>,
    index: Index,
}

/// Cursors in order: the early ones, and then by the keys of their next runs.
type Cursors<'a> = BTreeMap<(bool, Key), Box<Cursor<'a>>>;

/// What orders the lines before and after their roles' shares.
#[derive(Clone, Copy)]
pub(super) struct Precedence {
    pub rank: [bool; 5],
    /// The priority, the role's last start, and the job.
    pub tie: (Reverse<i32>, u64, JobId),
}

/// The waiting runs of one role.
pub(super) struct Line<'a> {
    pub role: &'a Role,
    cursors: Cursors<'a>,
    /// The runs that were served early.
    served: BTreeSet<(JobId, Index)>,
    /// The cursors whose next run waits for the turn of the borrowers.
    borrowers: Cursors<'a>,
    /// The claimants, and the senior job, that have not been served yet.
    claimants: BTreeSet<JobId>,
    senior: Option<JobId>,
    /// They are served before the cursors, which skip them.
    successors: VecDeque<Successor<'a>>,
    /// The numbers of bookings: for each shape, for batch runs and instances, and the firm ones.
    shapes: BTreeMap<Shape<'a>, usize>,
    bookings: [usize; 2],
    firm: usize,
    /// The shapes and lengths that have found no booking.
    unbooked: BTreeMap<(Shape<'a>, Option<DurationMs>), Unbooked>,
    looks: usize,
    /// Without backfill: the priority of the run that waits for the last agent with room.
    stopped_by: Option<i32>,
}

impl<'a> Cursor<'a> {
    /// Returns whether the run is like an earlier one that could not start.
    fn is_stuck(&self) -> bool {
        self.stuck
            .is_some_and(|id| self.end_of_class.is_some() || id == self.job.id)
    }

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
    pub fn new(round: &mut Round<'a>, role: &'a Role, services: BTreeSet<JobId>) -> Self {
        let (jobs, order) = (round.jobs, round.jobs.rules().order);
        let is_here = |id: &JobId| {
            let job = jobs.jobs.get(id).filter(|_| jobs.queue.is_waiting(*id));
            job.is_some_and(|job| jobs.roles.role_of(&job.spec) == role.as_str())
        };
        let successors = services.iter().map(|id| &jobs.jobs[id]);
        let mut successors =
            Vec::from_iter(successors.flat_map(|it| successors_of(jobs, it, role)));
        successors.sort_by_key(|it| {
            let has_evicted = jobs.evictions.claimants.contains(&it.job.id);
            let is_drained = it.kind == Kind::Drained;
            (
                !has_evicted,
                !it.goes_first,
                !is_drained,
                Reverse(it.spec.priority),
            )
        });
        round.successors += successors.len();
        let queued = successors.iter().filter(|it| it.kind != Kind::Requested);
        let mut line = Self {
            role,
            cursors: BTreeMap::new(),
            served: queued.map(|it| (it.job.id, it.index)).collect(),
            borrowers: BTreeMap::new(),
            claimants: jobs
                .evictions
                .claimants
                .iter()
                .copied()
                .filter(is_here)
                .collect(),
            senior: jobs.queue.backfill_memory.senior().filter(is_here),
            successors: successors.into(),
            shapes: BTreeMap::new(),
            firm: 0,
            unbooked: BTreeMap::new(),
            bookings: [0; 2],
            looks: 0,
            stopped_by: None,
        };
        if !round.accounts.missing(role).is_empty() {
            for job in line.claimants.clone().iter().map(|id| &jobs.jobs[id]) {
                let cursor = Box::new(Cursor {
                    jobs: Box::new(std::iter::empty()),
                    end_of_class: None,
                    stuck: None,
                    is_early: true,
                    job,
                    runs: Box::new(jobs.startable(job, role)),
                    index: Index::MIN,
                });
                line.push_next(round, cursor);
            }
        }
        for id in services {
            line.add(round, Box::new([id].into_iter()), None);
        }
        for batch in jobs.queue.batch_in(role, &jobs.roles) {
            let classes = batch.classes.iter();
            if classes.len() <= CLASSES_MAX.max(batch.lanes.of(order).count()) {
                classes.for_each(|it| {
                    line.add(round, Box::new(it.iter().copied()), it.last().copied());
                });
            } else {
                let lanes = batch.lanes.of(order);
                lanes.for_each(|lane| line.add(round, Box::new(lane), None));
            }
        }
        line
    }

    fn add(
        &mut self,
        round: &mut Round<'a>,
        mut ids: Box<dyn Iterator<Item = JobId> + 'a>,
        end_of_class: Option<JobId>,
    ) {
        round.effort.add(2);
        let (jobs, role) = (round.jobs, self.role);
        if let Some(job) = ids.next().map(|id| &jobs.jobs[&id]) {
            let cursor = Box::new(Cursor {
                jobs: ids,
                end_of_class,
                stuck: None,
                is_early: false,
                job,
                runs: Box::new(jobs.startable(job, role)),
                index: Index::MIN,
            });
            self.push_next(round, cursor);
        }
    }

    fn push_next(&mut self, round: &mut Round<'a>, mut cursor: Box<Cursor<'a>>) {
        let (job, has_next) = (cursor.job.id, cursor.advance(round.jobs, self.role));
        // A service may have further instances in another role.
        let has_one_role = || cursor.job.specs().all(|it| it.role == cursor.job.spec.role);
        if !cursor.is_early && (cursor.job.id != job || (!has_next && has_one_role())) {
            round.remainder.served.insert(job);
        }
        if has_next {
            let key = round.keys.of(cursor.job, cursor.index);
            self.cursors.insert((!cursor.is_early, key), cursor);
        }
    }

    /// Returns `None` if the line is empty. Jobs for which room is being freed go first, then the
    /// runs ahead of such jobs, then guarantees, the successors that go first, and the senior job.
    pub fn precedence(&self, round: &Round<'a>) -> Option<Precedence> {
        let (job, spec, goes_first) = match self.next_successor() {
            Some(it) => (it.job, it.spec, it.goes_first),
            None => {
                let (_, head) = self.cursors.first_key_value()?;
                (head.job, &**head.job.target(head.index).0, false)
            }
        };
        let is_owed =
            round.has_guarantees && round.accounts.is_owed(self.role, &task::demand(spec));
        let rank = [
            !self.claimants.contains(&job.id),
            self.claimants.is_empty(),
            !is_owed,
            !goes_first,
            self.senior.is_none(),
        ];
        let memory = &round.jobs.queue.backfill_memory;
        let last_start = memory.last_start(self.role, &round.decisions.backfill_update);
        let tie = (Reverse(spec.priority), last_start, job.id);
        Some(Precedence { rank, tie })
    }

    pub fn is_empty(&self) -> bool {
        self.cursors.is_empty() && self.successors.is_empty()
    }

    /// Returns the next successor, unless it could take room that was freed for another job.
    fn next_successor(&self) -> Option<Successor<'a>> {
        self.successors.front().copied().filter(|it| {
            self.claimants.is_empty()
                || self.claimants.contains(&it.job.id)
                || self.cursors.is_empty()
        })
    }

    /// Returns false if the first run certainly cannot start.
    pub fn may_start(&self, round: &mut Round<'a>) -> bool {
        if self.next_successor().is_some() {
            return true;
        }
        self.cursors.first_key_value().is_some_and(|(_, head)| {
            !head.is_stuck() && (self.may_evict(round, head.job) || round.may_fit(head.job))
        })
    }

    pub fn resume_borrowers(&mut self) {
        self.cursors = std::mem::take(&mut self.borrowers);
        self.stopped_by = None;
    }

    /// Serves the first run of the line.
    pub fn serve(&mut self, round: &mut Round<'a>, may_borrow: bool) {
        if let Some(successor) = self.next_successor() {
            return self.serve_successor(round, successor);
        }
        let Some(((is_late, key), mut cursor)) = self.cursors.pop_first() else {
            return;
        };
        round.effort.add(1);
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
        let Some(verdict) = self.judge(round, &cursor, key, may_borrow) else {
            self.senior.take_if(|id| *id == job.id);
            return;
        };
        if matches!(verdict, Verdict::Booked | Verdict::Waits) {
            round.has_waiting = true;
            if !job.is_service() {
                cursor.stuck = Some(job.id);
                round
                    .remainder
                    .served
                    .insert(cursor.end_of_class.unwrap_or(job.id));
                self.claimants.remove(&job.id);
            }
        }
        let has_room = matches!(verdict, Verdict::Placed | Verdict::Booked);
        if verdict == Verdict::Borrows {
            self.borrowers.insert((is_late, key), cursor);
        } else if has_room || round.jobs.pin(job, cursor.index).is_some() {
            self.push_next(round, cursor);
        } else if cursor.end_of_class.is_none() {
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

    fn serve_successor(&mut self, round: &mut Round<'a>, successor: Successor<'a>) {
        let (jobs, Successor { job, index, .. }) = (round.jobs, successor);
        let count = self.successors.len();
        self.successors.pop_front();
        let mut key = round.keys.of(job, index);
        key.priority = Reverse(successor.spec.priority);
        let verdict = round.decide_successor(self, successor, key);
        round.has_waiting |= verdict != Verdict::Placed;
        if verdict == Verdict::Waits && successor.kind == Kind::Returning {
            // It may still be able to borrow.
            self.served.remove(&(job.id, index));
        }
        let is_alike = |it: &Successor<'_>| {
            it.kind == Kind::Plain
                && std::ptr::eq(it.spec, successor.spec)
                && jobs.pin(job, it.index).is_none()
        };
        if verdict == Verdict::Waits && is_alike(&successor) {
            self.successors.retain(|it| !is_alike(it));
        }
        round.successors -= count - self.successors.len();
        if self.successors.front().is_none_or(|it| it.job.id != job.id) {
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
        if !self.served.insert((job.id, index))
            || round.decide(self, (job, index, key), attempt) == Verdict::Placed
        {
            self.push_next(round, cursor);
        }
    }

    /// Decides what becomes of a run. Returns `None` if the rest of its cursor does not matter.
    fn judge(
        &mut self,
        round: &mut Round<'a>,
        cursor: &Cursor<'a>,
        key: Key,
        may_borrow: bool,
    ) -> Option<Verdict> {
        let (job, index) = (cursor.job, cursor.index);
        let (run, is_hopeless) = ((job, index, key), self.is_hopeless(round, job));
        self.looks += usize::from(is_hopeless);
        if is_hopeless && (self.looks > LOOKS_MAX || round.is_over_budget(job)) {
            return None;
        }
        // Where no job can start, the plan matters only to readers, to frameworks and to the order
        // of the roles.
        if is_hopeless && round.forecast.is_none() {
            let weight = self.weight(job, &round.shape(job, index));
            if !round.concerns_frameworks(self.role, (job, index), weight) {
                let has_frameworks = !round.jobs.hosts.supply.frameworks.is_empty();
                let continues = Self::seeks_first(round, job, index)
                    || (has_frameworks && weight == Weight::Follows);
                return continues.then_some(Verdict::Waits);
            }
        }
        let has_no_room = round.has_waiting && !self.may_evict(round, job) && !round.may_fit(job);
        let is_ordinary = !job.is_service() && !self.claimants.contains(&job.id);
        let rejection = (is_ordinary && !has_no_room).then(|| round.rejection(self.role, job));
        let obstacle = rejection.flatten().map(|it| it.first.clone());
        if !(is_hopeless || has_no_room || cursor.is_stuck() || obstacle.is_some()) {
            return Some(round.decide(self, run, Attempt::Start { may_borrow }));
        }
        let shape = round.shape(job, index);
        if !self.may_book(round, run, shape) {
            return Some(Verdict::Waits);
        }
        Some(round.decide(self, run, Attempt::Book(obstacle.flatten())))
    }

    /// Nominates a run as the first of the plan, without a booking. Returns whether a later run
    /// has to be tried.
    fn seeks_first(round: &mut Round<'a>, job: &'a Job, index: Index) -> bool {
        if round.first.is_some() {
            return false;
        }
        let need = Need::new(round.jobs, job, index);
        if round.could_book(&need) {
            round.nominate(&need);
        }
        round.first.is_none()
    }

    fn weight(&self, job: &Job, shape: &Shape<'a>) -> Weight {
        match self.shapes.contains_key(shape) {
            true => Weight::Follows,
            false if job.is_service() || self.firm < FIRM_SHAPES => Weight::Firm,
            false => Weight::Leads,
        }
    }

    /// Returns whether the plan may have a place for a run. One that is cut off is entered as such.
    fn may_book(
        &self,
        round: &mut Round<'a>,
        run: (&'a Job, Index, Key),
        shape: Shape<'a>,
    ) -> bool {
        let job = run.0;
        let kind = usize::from(job.is_service());
        let is_rare = self.shapes.get(&shape).is_none_or(|it| *it < SHAPE_DEPTH);
        let depth = DEPTHS[kind] * if is_rare { 2 } else { 1 };
        let is_full = self.bookings[kind] >= depth || round.is_over_budget(job);
        let span = round.jobs.queue.estimates.length(job).span();
        let known = self.unbooked.get(&(shape, span)).copied();
        let cause = known.or(is_full.then_some(Unbooked::CutOff));
        if cause == Some(Unbooked::CutOff) {
            round.leave_unplanned(self.role, run);
        }
        cause.is_none()
    }

    /// Books room for a run that cannot start, unless it is too far back in the line.
    pub fn book(
        &mut self,
        round: &mut Round<'a>,
        search: &mut Search<'a>,
        purpose: Purpose,
    ) -> Verdict {
        let (job, index) = (search.need.job, search.need.index);
        let run = (job, index, search.party.key);
        let shape = round.shape_of(&search.need);
        if !self.may_book(round, run, shape.clone()) {
            return Verdict::Waits;
        }
        let weight = self.weight(job, &shape);
        let before = round.effort.steps();
        let booked = round.book(search, purpose, weight);
        round.spent_on_bookings += round.effort.steps() - before;
        match booked {
            Ok(agents) if search.need.spec.one_per_agent => {
                (agents.into_iter()).for_each(|(host, _)| search.need.count(host.id, Some(host)));
            }
            Ok(_) => {}
            Err(cause) => {
                self.unbooked
                    .insert((shape, search.party.length.span()), cause);
                if cause == Unbooked::CutOff {
                    round.leave_unplanned(self.role, run);
                }
                return Verdict::Waits;
            }
        }
        *self.shapes.entry(shape).or_default() += 1;
        self.bookings[usize::from(job.is_service())] += 1;
        self.firm += usize::from(weight == Weight::Firm && !job.is_service());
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
        // Other roles may still start, so they need the rest of this role's plan. A forecast
        // continues too, to learn what is in the way.
        let is_stopped = is_stopped && !round.has_rival_roles && round.forecast.is_none();
        (is_stopped || round.is_spent()) && !self.may_evict(round, job)
    }
}
