//! Places the queue on the allocator's supply, plans the rest, and decides which tasks to evict.
//!
//! The roles take turns in the allocator's order, and the runs of a role follow its policy
//! (`lines`, `keys`). For each run, the first of these that is possible happens:
//!
//! 1. It starts, on vacant resources or on offers that yield to its role (`search`).
//! 2. It is *promised* the room of tasks that are exiting, or that are evicted for it (`victims`).
//! 3. It *books* the earliest room that it gets when tasks end (`booking`, `profile`, `ends`).
//!
//! Later runs of all roles respect this plan (`backfill`), and so do frameworks (`frameworks`,
//! `guarantees`). It is not stored: each round derives it again, so a booking ends with its cause.

mod amounts;
mod backfill;
mod booking;
mod ends;
mod frameworks;
mod grounds;
mod guarantees;
mod keys;
mod lines;
mod nodes;
mod profile;
mod search;
mod successor;
mod victims;

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, BTreeSet};

use caprock_allocator::{Accounts, Booked};
use caprock_jobs::{Index, JobId};
use caprock_model::{AgentId, DurationMs, Millis, Quantities, Resources, Role};

use super::backfill_memory::BackfillUpdate;
use super::need::{Allotment, Form, Need};
use super::outlook::Obstacle;
use crate::job::{Eviction, Job};
use crate::runner::Jobs;
use amounts::Amounts;
use backfill::{BackfillPlan, Party, UNKNOWN};
use booking::{Prospects, Purpose};
use ends::Ends;
use guarantees::Owed;
pub(crate) use keys::{Key, Keys};
use lines::{Line, Lines};
use nodes::Nodes;
use profile::KnownPools;
use search::{Reach, Search};
pub(crate) use successor::evict_for_successor;
use victims::Future;

/// Maximum number of tasks that one round starts. The next round follows at once.
const STARTS_MAX: usize = 2_000;
/// Maximum number of runs of each role for which a forecast books room.
pub(crate) const FORECAST_DEPTH: usize = 128;
/// A gang books its room when its next attempt is no further away.
const RETRY_NOTICE: DurationMs = DurationMs::from_secs(60);

/// Tasks of one job that start together.
#[derive(Debug)]
pub(crate) struct Start {
    pub job: JobId,
    pub role: Role,
    pub tasks: Vec<(Index, AgentId, Allotment)>,
    /// Whether all offers yield to them.
    pub takes_any_offer: bool,
}

/// The decisions of a round.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    pub starts: Vec<Start>,
    pub evictions: Vec<((JobId, Index), Eviction)>,
    /// The amounts that frameworks must not be offered.
    pub booked: BTreeMap<AgentId, Vec<Booked>>,
    /// The jobs that wait for evicted tasks, or for their own next attempt.
    pub claimants: BTreeSet<JobId>,
    pub backfill_update: BackfillUpdate,
    /// Whether the round stopped although more runs might start.
    pub is_cut: bool,
    /// The number of runs for which it has looked for free room.
    pub examined: usize,
}

/// The expected starts of the jobs at the head of the queue.
#[derive(Debug, Default)]
pub(crate) struct Forecast {
    /// The start of each job's next task if that is known, and what is in its way.
    pub starts: BTreeMap<JobId, (Option<Millis>, Option<Obstacle>)>,
    pub senior: Option<JobId>,
    /// Whether it has ended at the job for which it was made.
    pub is_partial: bool,
}

/// What a round tries for a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    Start {
        may_borrow: bool,
    },
    /// The run certainly cannot start.
    Book,
}

/// What becomes of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// It starts, or is promised room.
    Placed,
    /// It could borrow, once all runs that need not borrow have had their turn.
    Borrows,
    Booked,
    Waits,
}

struct Round<'a> {
    jobs: &'a Jobs,
    now: Millis,
    nodes: Nodes<'a>,
    accounts: Accounts,
    /// Whether jobs wait in more than one role.
    has_rival_roles: bool,
    /// The accounts with the booked amounts in the shares, by which those roles take turns.
    with_bookings: Option<Accounts>,
    /// The revocable amounts that this round has given to each top-level role.
    borrowed: BTreeMap<Role, Quantities>,
    /// The cluster after the exits that are expected. It is built when a run first needs it.
    future: Option<Future<'a>>,
    backfill: BackfillPlan<'a>,
    ends: Ends<'a>,
    prospects: Prospects<'a>,
    known_pools: KnownPools,
    /// The number of times that an agent was examined for a booking.
    examinations: Cell<usize>,
    owed: Vec<Owed<'a>>,
    keys: Keys<'a>,
    /// The search of each job and version, which its next run continues.
    searches: BTreeMap<(JobId, u32), Search<'a>>,
    services: OnceCell<BTreeMap<&'a str, Resources>>,
    /// Whether any agent lends its idle resources.
    lends: OnceCell<bool>,
    ending_in_frameworks: OnceCell<Amounts>,
    started: usize,
    decisions: Decisions,
    /// Set if the round is only a forecast.
    forecast: Option<Forecast>,
}

/// Places the ready runs.
pub(crate) fn run(jobs: &Jobs, now: Millis) -> Decisions {
    let mut roles = jobs.waiting_roles();
    roles.retain(|role| jobs.is_dry_run || jobs.roles.is_subscribed(role));
    let mut round = Round::new(jobs, now);
    round.decisions.is_cut = round.serve(&roles, |round| round.started >= STARTS_MAX);
    if !round.decisions.is_cut {
        round.yield_to_frameworks();
    }
    round.decisions
}

/// Predicts the starts of the first runs of each role, or only until it has that of the `goal`.
pub(crate) fn forecast(jobs: &Jobs, now: Millis, goal: Option<JobId>) -> Forecast {
    let roles = jobs.waiting_roles();
    let mut round = Round::new(jobs, now);
    round.forecast = Some(Forecast::default());
    let is_partial = round.serve(&roles, |round| {
        let mut reached = round.forecast.iter().zip(goal);
        reached.any(|(forecast, goal)| forecast.starts.contains_key(&goal))
    });
    Forecast {
        senior: round.decisions.backfill_update.senior,
        is_partial,
        ..round.forecast.unwrap_or_default()
    }
}

impl<'a> Round<'a> {
    fn new(jobs: &'a Jobs, now: Millis) -> Self {
        let mut round = Self {
            jobs,
            now,
            nodes: Nodes::new(jobs),
            accounts: jobs.hosts.supply.accounts(),
            has_rival_roles: false,
            with_bookings: None,
            borrowed: BTreeMap::new(),
            future: None,
            backfill: BackfillPlan::default(),
            ends: Ends::new(jobs, now),
            prospects: Prospects::new(),
            known_pools: KnownPools::new(),
            examinations: Cell::new(0),
            owed: Vec::new(),
            keys: Keys::new(jobs, now),
            searches: BTreeMap::new(),
            services: OnceCell::new(),
            lends: OnceCell::new(),
            ending_in_frameworks: OnceCell::new(),
            started: 0,
            decisions: Decisions::default(),
            forecast: None,
        };
        round.owed = round.find_owed();
        round
    }

    /// Serves the runs of these roles. Returns whether `is_done` has ended that early.
    fn serve(&mut self, roles: &'a BTreeSet<Role>, is_done: impl Fn(&Self) -> bool) -> bool {
        self.has_rival_roles = roles.len() > 1;
        let mut lines = Lines::new(self, roles);
        // A loan must not take what a later run needs in the regular form, which would then evict
        // it.
        for may_borrow in [false, true] {
            while let Some(line) = lines.next(self) {
                if is_done(self) {
                    return true;
                }
                line.serve(self, may_borrow);
            }
            lines.resume_borrowers();
        }
        false
    }

    fn search_for(&self, need: Need<'a>, key: Key) -> Search<'a> {
        let job = need.job;
        let party = Party {
            job,
            role: need.role.clone(),
            key,
            length: self.jobs.queue.estimates.length(job),
            is_owed: false,
        };
        Search::new(need, party)
    }

    /// Decides what becomes of one run.
    fn decide(
        &mut self,
        line: &mut Line<'a>,
        run: (&'a Job, Index, Key),
        attempt: Attempt,
    ) -> Verdict {
        let (job, index, key) = run;
        if self.jobs.places.is_waiting(job.id, index) {
            return Verdict::Placed;
        }
        let version = (job.id, job.target(index).1);
        let mut search = self
            .searches
            .remove(&version)
            .unwrap_or_else(|| self.search_for(Need::new(self.jobs, job, index), key));
        search.turn_to(self, index, key);
        let verdict = match attempt {
            _ if job.spec.gang && !self.jobs.queue.is_assembled(job) => {
                self.await_retry(line, &search)
            }
            Attempt::Book => line.book(self, &search, Purpose::Wait),
            Attempt::Start { may_borrow } => {
                self.decisions.examined += 1;
                let verdict = self.place(line, &mut search, may_borrow);
                if matches!(verdict, Verdict::Booked | Verdict::Waits) {
                    line.note_rejected(self, &search);
                }
                verdict
            }
        };
        if job.runs.len() > 1 {
            self.searches.insert(version, search);
        }
        verdict
    }

    fn place(&mut self, line: &mut Line<'a>, search: &mut Search<'a>, may_borrow: bool) -> Verdict {
        let job = search.need.job;
        // If later runs went first, this one would evict them, and they would go first again.
        let lowest = self.jobs.evictions.lowest_priority();
        let may_borrow = may_borrow
            || self.jobs.evictions.claimants.contains(&job.id)
            || lowest.is_some_and(|lowest| lowest < search.need.spec.priority);
        for form in job.forms() {
            if *form == Form::Borrowed && !may_borrow {
                if self.would_fit(search, *form, Reach::Yielding) {
                    return Verdict::Borrows;
                }
            } else if let Some(verdict) = self.start(search, *form) {
                return verdict;
            }
        }
        let mut purpose = Purpose::Wait;
        if self.nodes.may_have_offers(&self.accounts)
            && self.would_fit(search, Form::Regular, Reach::All)
        {
            let gathers = self.needs_several_offers(&search.need);
            if gathers && self.take_offers(search) {
                return Verdict::Placed;
            }
            purpose = if gathers { Purpose::Gather } else { purpose };
            if self.waits_for_offers(job.id) {
                return line.book(self, search, purpose);
            }
            purpose = if gathers { purpose } else { Purpose::Bypass };
        }
        if line.may_evict(self, job) && self.promise(search) {
            return Verdict::Placed;
        }
        line.book(self, search, purpose)
    }

    /// Books the room of a gang whose tasks are exiting, or whose backoff ends soon.
    fn await_retry(&mut self, line: &mut Line<'a>, search: &Search<'a>) -> Verdict {
        let job = search.need.job;
        let retry_at = job.runs.iter().filter_map(|run| run.not_before).max();
        let retry_at = retry_at.unwrap_or(self.now);
        if retry_at > self.now + RETRY_NOTICE {
            self.foretell(search, None, None);
            return Verdict::Waits;
        }
        let verdict = line.book(self, search, Purpose::Retry(retry_at));
        if verdict == Verdict::Booked && self.jobs.evictions.claimants.contains(&job.id) {
            self.decisions.claimants.insert(job.id);
        }
        verdict
    }

    /// Gives a forecast the start of a job's next run, and what it waits for unless the backfill
    /// plan has kept it from free room.
    fn foretell(&mut self, search: &Search<'_>, start: Option<Millis>, cause: Option<Obstacle>) {
        if let Some(forecast) = &mut self.forecast {
            let is_now = start == Some(self.now) && cause.is_none();
            let barrier = search.barrier.borrow().first.clone().filter(|_| !is_now);
            let outlook = (start.filter(|it| *it < UNKNOWN), barrier.or(cause));
            forecast.starts.entry(search.need.job.id).or_insert(outlook);
        }
    }

    fn services(&self) -> &BTreeMap<&'a str, Resources> {
        self.services
            .get_or_init(|| self.jobs.services.used_by_agent(&self.jobs.jobs))
    }
}
