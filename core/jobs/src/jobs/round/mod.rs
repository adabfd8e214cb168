//! Places the queue on the allocator's supply, and decides which tasks to evict for it.
//!
//! The roles take turns in the allocator's order, and the runs of a role follow its policy
//! (`lines`). For each run, the first of these that is possible happens:
//!
//! 1. It starts, on vacant resources or on offers that yield to its role (`search`).
//! 2. It is *promised* the room of tasks that are exiting, or that are evicted for it (`victims`).
//! 3. It *holds* the room that it gets when batch tasks have finished (`holds`).
//!
//! Later runs of all roles respect these promises and holds. Neither is stored: each round derives
//! them again, so they end with their cause.

mod grounds;
mod holds;
mod lines;
mod nodes;
mod search;
mod victims;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use caprock_allocator::Accounts;
use caprock_model::{AgentId, DurationMs, Millis, Quantities, Resources, Role};

use super::Jobs;
use super::fairness::Shares;
use super::need::{Allotment, Form, Need};
use crate::job::{Eviction, Index, Job, JobId};
use holds::Hold;
use lines::{Line, Lines};
use nodes::Nodes;
use search::{Reach, Search};
use victims::Future;

/// Maximum number of tasks that one round starts. The next round follows at once.
const STARTS_MAX: usize = 2_000;
/// How long a run waits for a framework to answer an offer, before it evicts or takes a worse
/// agent.
const OFFER_WAIT: DurationMs = DurationMs::from_secs(5);

/// Tasks of one job that start together.
#[derive(Debug)]
pub(super) struct Start {
    pub job: JobId,
    pub role: Role,
    pub tasks: Vec<(Index, AgentId, Allotment)>,
}

/// The decisions of a round.
#[derive(Debug, Default)]
pub(super) struct Decisions {
    pub starts: Vec<Start>,
    pub evictions: Vec<((JobId, Index), Eviction)>,
    /// The agents that frameworks must not be offered.
    pub kept: BTreeSet<AgentId>,
    /// The jobs that wait for evicted tasks, or for their own next attempt.
    pub claimants: BTreeSet<JobId>,
    pub senior: Option<JobId>,
    /// The jobs that wait for resources that are offered to a framework.
    pub outbid: BTreeSet<JobId>,
    /// Whether the round stopped although more runs might start.
    pub is_cut: bool,
    /// The number of runs that were looked at.
    pub examined: usize,
}

/// What becomes of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// It starts, or is promised room.
    Placed,
    /// It could borrow, once all runs that need not borrow have had their turn.
    Borrows,
    Waits,
}

struct Round<'a> {
    jobs: &'a Jobs,
    now: Millis,
    nodes: Nodes<'a>,
    accounts: Accounts,
    /// The revocable amounts that this round has given to each top-level role.
    borrowed: BTreeMap<Role, Quantities>,
    /// The cluster after the exits that are expected. It is built when a run first needs it.
    future: Option<Future<'a>>,
    holds: Vec<Hold>,
    shares: Option<Shares<'a>>,
    /// The search of each job and version, which its next run continues.
    searches: BTreeMap<(JobId, u32), Search<'a>>,
    services: OnceCell<BTreeMap<&'a str, Resources>>,
    started: usize,
    decisions: Decisions,
}

/// Places the ready runs.
pub(super) fn run(jobs: &Jobs, now: Millis) -> Decisions {
    let roles = jobs.claimable_roles();
    let mut round = Round {
        jobs,
        now,
        nodes: Nodes::new(jobs),
        accounts: jobs.hosts.supply.accounts(),
        borrowed: BTreeMap::new(),
        future: None,
        holds: Vec::new(),
        shares: Shares::of(jobs, now),
        searches: BTreeMap::new(),
        services: OnceCell::new(),
        started: 0,
        decisions: Decisions::default(),
    };
    let mut lines = Lines::new(&mut round, &roles);
    // A loan must not take what a later run needs in the regular form, which would then evict it.
    for may_borrow in [false, true] {
        while let Some(line) = lines.next(&round.accounts) {
            if round.started >= STARTS_MAX {
                round.decisions.is_cut = true;
                return round.decisions;
            }
            line.serve(&mut round, may_borrow);
        }
        lines.resume_borrowers();
    }
    round.yield_to_frameworks();
    round.decisions
}

impl<'a> Round<'a> {
    /// Decides what becomes of one run.
    fn decide(&mut self, line: &mut Line<'a>, run: (&'a Job, Index), may_borrow: bool) -> Verdict {
        let (job, index) = run;
        let key = (job.id, job.target(index).1);
        let mut search = self.searches.remove(&key).unwrap_or_else(|| {
            let need = Need::new(self.jobs, job, index);
            Search::new(need)
        });
        search.turn_to(self, index);
        self.decisions.examined += 1;
        let verdict = self.place(line, &mut search, may_borrow);
        if verdict == Verdict::Waits {
            line.note_rejected(&search.need);
        }
        if job.runs.len() > 1 {
            self.searches.insert(key, search);
        }
        verdict
    }

    fn place(&mut self, line: &mut Line<'a>, search: &mut Search<'a>, may_borrow: bool) -> Verdict {
        let job = search.need.job;
        if job.spec.gang && !self.jobs.is_assembled(job) {
            self.hold_for_retry(line, search);
            return Verdict::Waits;
        }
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
        let is_outbid = self.nodes.may_have_offers(&self.accounts)
            && self.would_fit(search, Form::Regular, Reach::All);
        if is_outbid && self.waits_for_offers(job.id) {
            // The agents of a gang might never be without offers at the same time.
            if job.spec.gang {
                self.promise_offered(search);
            }
            return Verdict::Waits;
        }
        if line.may_evict(self, job) && self.promise(search) {
            return Verdict::Placed;
        }
        if !is_outbid {
            self.hold(line, search, None);
        }
        Verdict::Waits
    }

    /// Records that a job waits for a framework's offer, and returns whether it should still wait.
    fn waits_for_offers(&mut self, id: JobId) -> bool {
        self.decisions.outbid.insert(id);
        let since = self.jobs.queue.outbid_since.get(&id);
        !self.jobs.planning && since.is_none_or(|since| self.now < *since + OFFER_WAIT)
    }

    fn services(&self) -> &BTreeMap<&'a str, Resources> {
        self.services.get_or_init(|| self.jobs.used_by_services())
    }
}
