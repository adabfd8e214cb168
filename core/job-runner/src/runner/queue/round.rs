//! Places the queue on the allocator's supply, plans the rest, and decides which tasks to evict.
//!
//! The roles take turns in the allocator's order, and the runs of a role follow its policy
//! (`turns`, `lines`, `keys`). For each run, the first of these that is possible happens:
//!
//! 1. It starts, on vacant resources or on offers that yield to its role (`search`).
//! 2. It is *promised* the room of tasks that are exiting, or that are evicted for it (`victims`).
//! 3. It *books* the earliest room that it gets when tasks end (`booking`, `choice`, `limited`,
//!    `profile`, `ends`).
//!
//! That includes the room that the next task of an instance lacks (`successors`).
//!
//! Later runs of all roles respect this plan (`backfill`), and so do frameworks (`frameworks`,
//! `guarantees`). It is not stored: each round derives it again, so a booking ends with its cause.
//!
//! A round stops when no further run can start (`remainder`). Its bookings have a budget
//! (`effort`), and the runs that get none are protected more coarsely (`unplanned`).
//!
//! The modules that exist to save time state their gain. Each was switched off in turn, with the
//! batch jobs of `caprock bench scale --queued` on a `BareQueue`: 2,000 agents, 100 roles and 4,000
//! waiting jobs, in a build for tests. One that gains less than a fifth is not worth its code.

mod amounts;
mod backfill;
mod booking;
mod choice;
mod effort;
mod ends;
mod exclusive;
pub(super) mod express;
mod frameworks;
mod grounds;
mod guarantees;
mod keys;
mod limited;
mod lines;
mod nodes;
mod partitions;
mod profile;
mod prospects;
mod rejections;
mod remainder;
mod search;
mod successors;
mod turns;
mod unplanned;
mod victims;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use caprock_allocator::{Accounts, Booked};
use caprock_jobs::{Index, JobId, Order};
use caprock_model::{AgentId, DurationMs, Millis, Quantities, Resources, Role};

use super::backfill_memory::{BackfillUpdate, Booking};
use super::need::{Allotment, Form, Need, Residents};
use super::outlook::Obstacle;
use crate::job::{Eviction, Job};
use crate::runner::Jobs;
pub(crate) use amounts::Amounts;
use backfill::{BackfillPlan, Party, UNKNOWN};
use booking::Purpose;
use effort::Effort;
use ends::Ends;
use exclusive::AgentSizes;
pub(crate) use express::Uncontested;
use guarantees::Owed;
pub(crate) use keys::{Key, Keys};
use lines::Line;
use nodes::Nodes;
use profile::KnownPools;
use prospects::Prospects;
use rejections::Rejections;
use remainder::Remainder;
use search::{Reach, Search};
pub(crate) use successors::{Credit, Kind};
use turns::Turns;
use unplanned::Unplanned;
use victims::Future;

/// Maximum number of tasks that one round starts. The next round follows at once.
const STARTS_MAX: usize = 2_000;
/// The steps that a start may cost without making the round count as costly.
const STEPS_PER_START: usize = 200;
/// The number of runs of each role for which the plan books room.
pub(crate) const PLAN_DEPTH: usize = 128;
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
    pub successor: Option<Kind>,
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
    /// Roughly the time that it has spent on the runs that wait.
    pub cost: DurationMs,
}

/// The expected starts of the jobs at the head of the queue.
#[derive(Debug, Default)]
pub(crate) struct Forecast {
    /// The start of each job's next task if that is known, and what is in its way.
    pub starts: BTreeMap<JobId, (Option<Millis>, Option<Obstacle>)>,
    pub bookings: Vec<Booking>,
    pub senior: Option<JobId>,
    /// Whether it has ended at the job for which it was made.
    pub is_partial: bool,
}

/// What a round tries for a run.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Attempt {
    Start {
        may_borrow: bool,
    },
    /// The run certainly cannot start. This keeps it from free room, if anything does.
    Book(Option<Obstacle>),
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
    has_guarantees: bool,
    /// Whether any run could not start.
    has_waiting: bool,
    /// The number of successors that have yet to be served.
    successors: usize,
    /// The roles whose runs have all been served.
    finished: BTreeSet<&'a Role>,
    /// The first job that waits for agents, and the last round's senior job until it starts a run.
    first: Option<JobId>,
    incumbent: Option<JobId>,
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
    agent_sizes: AgentSizes<'a>,
    rejections: Rejections<'a>,
    remainder: Remainder<'a>,
    unplanned: Unplanned<'a>,
    effort: Effort,
    spent_on_bookings: usize,
    residents: OnceCell<Rc<Residents<'a>>>,
    has_reservations: OnceCell<bool>,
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
        round.decisions.cost = round.cost();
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
        Self::with_keys(jobs, now, Keys::new(jobs, now))
    }

    fn with_keys(jobs: &'a Jobs, now: Millis, keys: Keys<'a>) -> Self {
        let (effort, accounts) = (Effort::default(), jobs.hosts.supply.accounts());
        let has_guarantees = accounts.guaranteed().next().is_some();
        let mut round = Self {
            jobs,
            now,
            nodes: Nodes::new(jobs, &effort),
            accounts,
            has_guarantees,
            has_waiting: false,
            successors: 0,
            finished: BTreeSet::new(),
            first: None,
            incumbent: jobs.queue.backfill_memory.senior(),
            has_rival_roles: false,
            with_bookings: None,
            borrowed: BTreeMap::new(),
            future: None,
            backfill: BackfillPlan::default(),
            ends: Ends::new(jobs, now),
            prospects: Prospects::default(),
            known_pools: KnownPools::new(),
            agent_sizes: AgentSizes::default(),
            rejections: Rejections::default(),
            remainder: Remainder::new(jobs),
            unplanned: Unplanned::default(),
            effort,
            spent_on_bookings: 0,
            residents: OnceCell::new(),
            has_reservations: OnceCell::new(),
            owed: Vec::new(),
            keys,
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
        let mut turns = Turns::new(self, roles);
        // A loan must not take what a later run needs in the regular form, which would then evict
        // it.
        for may_borrow in [false, true] {
            while let Some(line) = turns.next(self) {
                if is_done(self) {
                    return true;
                }
                if self.is_decided() {
                    return false;
                }
                turns.serve(self, line, may_borrow);
            }
            // These runs may be ahead of those that were rejected.
            self.rejections = Rejections::default();
            turns.resume_borrowers(self);
        }
        false
    }

    fn search_for(&self, need: Need<'a>, key: Key) -> Search<'a> {
        self.effort.add(4);
        let job = need.job;
        let party = Party {
            job,
            role: need.role.clone(),
            key,
            length: self.jobs.queue.estimates.length(job),
            is_owed: false,
            goes_first: false,
        };
        Search::new(need, party)
    }

    fn cost(&self) -> DurationMs {
        // The fair policy and the first booking each read all tasks.
        let is_fair = self.jobs.rules().order == Order::Fair;
        let passes = usize::from(is_fair) + usize::from(self.spent_on_bookings > 0);
        let steps = self.effort.steps() + passes * self.jobs.live.len() / 2;
        let is_drained = self.started >= self.jobs.queue.ready.len();
        let steps = steps.saturating_sub(STEPS_PER_START * self.started);
        DurationMs(if is_drained { 0 } else { steps as i64 / 1_000 })
    }

    /// Returns the accounts in which the bookings count towards the shares.
    fn future_shares(&self) -> &Accounts {
        self.with_bookings.as_ref().unwrap_or(&self.accounts)
    }

    fn need(&self, job: &'a Job, index: Index) -> Need<'a> {
        let residents = || Rc::clone(self.residents.get_or_init(|| Residents::of(self.jobs)));
        Need::least(self.jobs, (job, index, job.target(index).0), residents)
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
        let known = self.searches.remove(&version);
        let mut search = known.unwrap_or_else(|| self.search_for(self.need(job, index), key));
        search.turn_to(self, index, key);
        self.choose_size(&mut search, matches!(attempt, Attempt::Start { .. }));
        let verdict = match attempt {
            _ if job.spec.gang && !self.jobs.queue.is_assembled(job) => {
                self.await_retry(line, &mut search)
            }
            Attempt::Book(obstacle) => {
                search.barrier.get_mut().first = obstacle;
                line.book(self, &mut search, Purpose::Wait)
            }
            Attempt::Start { may_borrow } => {
                self.decisions.examined += 1;
                let verdict = self.place(line, &mut search, may_borrow);
                if matches!(verdict, Verdict::Booked | Verdict::Waits) {
                    self.note_rejected(line.role, &search);
                    self.note_idle_room(&search.barrier.borrow());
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
        for form in search.need.forms() {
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
    fn await_retry(&mut self, line: &mut Line<'a>, search: &mut Search<'a>) -> Verdict {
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
