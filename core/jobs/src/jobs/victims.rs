//! Chooses the tasks to evict for a run.
//!
//! Victims are taken in the order of their priority, and then of the work that they would lose,
//! until the run fits. Each one is then given back, starting with the last, if the run fits without
//! it. If the run never fits, nothing is evicted.

use std::collections::BTreeMap;

use caprock_model::faults::{self, Fault};
use caprock_model::lending::Lending;
use caprock_model::{Millis, Quantities};

use super::Jobs;
use super::guarantees::Ledger;
use super::placement::{Pass, Round};
use super::usage::Used;
use crate::cluster::Host;
use crate::job::{Eviction, Index, Job, JobId};
use crate::queue::{Item, Node, Penalty, Placement, QuotaFit};

/// Maximum number of searches in one review that find no victims. Each one visits all of them.
const FAILURES_MAX: usize = 64;

/// A preemptible task, or a gang of them.
struct Victim<'a> {
    job: &'a Job,
    /// The run and the number of its first task.
    index: Index,
    number: u32,
    /// The CPU seconds that it would lose.
    work: f64,
    /// The resources that it would free, each with its node, and their sum.
    tasks: Vec<(usize, Used)>,
    total: Used,
    is_evicted: bool,
}

/// Why a run may evict a victim. Whichever applies, the victim has no ground to evict the run in
/// return.
#[derive(Clone, Copy)]
enum Ground {
    /// The run has a higher priority, and another role of the victim keeps its guarantee.
    Priority,
    /// The run is within its role's guarantee, and the victim's role is above its own.
    Guarantee,
    /// The victim has borrowed resources that the run may use without borrowing.
    Loan,
}

/// The placement rules of a role, with the right to evict.
pub(super) struct Evictor<'a> {
    jobs: &'a Jobs,
    round: Round<'a>,
    /// The room of each node in each pass.
    rooms: Vec<[Quantities; 2]>,
    /// The candidates, the best first.
    victims: Vec<Victim<'a>>,
    failures: usize,
    evictions: Vec<((JobId, Index), Eviction)>,
}

/// How many tasks of one item fit while victims are taken and given back.
struct Trial<'a> {
    item: &'a Item,
    is_preemptible: bool,
    /// Whether the item is within its role's guarantee.
    is_owed: bool,
    is_allowed: Vec<bool>,
    slots: usize,
}

impl<'a> Evictor<'a> {
    /// Finds the candidates, and turns `nodes` into offers of what is unused or about to be.
    pub fn new(jobs: &'a Jobs, now: Millis, mut round: Round<'a>, nodes: &mut [Node]) -> Self {
        round.checks_quota = false;
        round.ledger = Ledger::new(jobs, &round.usage, round.role);
        let victims = candidates(jobs, now, &mut round);
        let mut evictor = Self {
            jobs,
            round,
            rooms: vec![Default::default(); nodes.len()],
            victims,
            failures: 0,
            evictions: Vec::new(),
        };
        for (at, node) in nodes.iter_mut().enumerate() {
            (node.withheld, node.offered) = (Quantities::new(), true);
            evictor.refresh(at);
        }
        evictor
    }

    /// Limits the placement to resources that need no further eviction.
    pub fn spare_all(&mut self) {
        self.victims.clear();
    }

    /// Returns the run of each victim, and its eviction.
    pub fn into_evictions(self) -> Vec<((JobId, Index), Eviction)> {
        self.evictions
    }

    fn refresh(&mut self, node: usize) {
        let (agent, host) = self.round.hosts[node];
        let used = self.round.usage.on(agent);
        self.rooms[node] = [Pass::Regular, Pass::Revocable].map(|pass| used.room_on(host, pass));
    }

    fn room(&self, node: usize) -> &Quantities {
        &self.rooms[node][self.round.pass as usize]
    }

    fn fits(&self, trial: &Trial<'_>) -> bool {
        trial.slots >= trial.item.tasks() && self.round.admits(trial.item)
    }

    fn ground(&self, trial: &Trial<'_>, victim: &Victim<'_>) -> Option<Ground> {
        let (item, ledger, spec) = (trial.item, &self.round.ledger, &victim.job.spec);
        let (
            role,
            Used {
                all,
                reserved,
                borrowed,
                ..
            },
        ) = (self.jobs.role_of(spec), &victim.total);
        let is_own = role == self.round.role;
        // A victim that is ahead in the queue would get its resources back.
        let is_behind =
            spec.priority == item.priority && (item.service || victim.job.id > item.job);
        if victim.is_evicted || (!is_own && !reserved.is_empty() && borrowed.is_empty()) {
            None
        } else if !is_own
            && (trial.is_owed && ledger.is_above(role) || faults::is(Fault::ReclaimBeyondGuarantee))
        {
            Some(Ground::Guarantee)
        } else if spec.priority < item.priority
            && (is_own || ledger.can_spare(role, &(all.clone() + borrowed)))
        {
            Some(Ground::Priority)
        } else {
            let is_final = match trial.is_preemptible {
                false => !is_own || is_behind,
                true => {
                    !is_own
                        && self.round.pass == Pass::Regular
                        && spec.priority == item.priority
                        && ledger.can_spare(role, &(all.clone() + borrowed))
                }
            };
            (is_final && !borrowed.is_empty()).then_some(Ground::Loan)
        }
    }

    fn set_evicted(&mut self, trial: &mut Trial<'_>, victim: usize, is_evicted: bool) {
        self.victims[victim].is_evicted = is_evicted;
        for at in 0..self.victims[victim].tasks.len() {
            let Victim { job, tasks, .. } = &self.victims[victim];
            let (node, before) = (tasks[at].0, trial.item.slots(self.room(tasks[at].0)));
            self.round.change(
                self.jobs.role_of(&job.spec),
                node,
                &tasks[at].1,
                !is_evicted,
            );
            self.refresh(node);
            if trial.is_allowed[node] {
                trial.slots = trial.slots + trial.item.slots(self.room(node)) - before;
            }
        }
    }

    /// Evicts as few of these victims as the run needs. Returns false if they do not suffice.
    fn evict_among(&mut self, trial: &mut Trial<'_>, victims: impl Iterator<Item = usize>) -> bool {
        let mut taken = Vec::new();
        for victim in victims {
            if let Some(ground) = self.ground(trial, &self.victims[victim]) {
                self.set_evicted(trial, victim, true);
                taken.push((victim, ground));
                if self.fits(trial) {
                    break;
                }
            }
        }
        let is_useful = self.fits(trial) || faults::is(Fault::EvictInVain);
        for (victim, ground) in taken.into_iter().rev() {
            self.set_evicted(trial, victim, false);
            if is_useful && !self.fits(trial) {
                self.set_evicted(trial, victim, true);
                self.record(victim, ground, trial.item.job);
            }
        }
        is_useful
    }

    fn evict_for(&mut self, trial: &mut Trial<'_>) -> bool {
        if self.evict_among(trial, 0..self.victims.len()) {
            return true;
        }
        // A role gives up only what exceeds its guarantee, and victims on different agents may have
        // used that up. The agents are therefore also tried one by one, by their best victim.
        let mut by_node: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (at, victim) in self.victims.iter().enumerate() {
            if self.ground(trial, victim).is_some() {
                for (node, _) in victim
                    .tasks
                    .iter()
                    .filter(|(node, _)| trial.is_allowed[*node])
                {
                    by_node.entry(*node).or_default().push(at);
                }
            }
        }
        let mut groups = Vec::from_iter(by_node.into_values());
        groups.sort_unstable();
        let is_found = !self.jobs.guarantees.is_empty()
            && match trial.item.gang {
                0 => groups
                    .iter()
                    .any(|it| self.evict_among(trial, it.iter().copied())),
                _ => self.evict_among(trial, groups.iter().flatten().copied()),
            };
        self.failures += usize::from(!is_found && !groups.is_empty());
        is_found
    }

    fn record(&mut self, victim: usize, ground: Ground, for_job: JobId) {
        let cause = match ground {
            Ground::Priority => "which has a higher priority".to_owned(),
            Ground::Guarantee => format!("whose role '{}' needs its guarantee", self.round.role),
            Ground::Loan => "which needs the borrowed resources".to_owned(),
        };
        let Victim {
            job, index, number, ..
        } = self.victims[victim];
        let eviction = Eviction {
            number,
            reason: format!("evicted for job {for_job}, {cause}"),
            for_job: Some(for_job),
            by_agent: false,
        };
        self.evictions.push(((job.id, index), eviction));
    }

    fn trial<'t>(&self, item: &'t Item, job: &Job, usable: &[usize]) -> Trial<'t> {
        let (mut is_allowed, mut slots) = (vec![false; self.rooms.len()], 0);
        for node in usable
            .iter()
            .copied()
            .filter(|node| self.round.allows(item, *node))
        {
            is_allowed[node] = true;
            slots += item.slots(self.room(node));
        }
        let is_owed = self.round.ledger.is_owed(&item.total());
        Trial {
            item,
            is_preemptible: job.spec.preemptible,
            is_owed,
            is_allowed,
            slots,
        }
    }
}

/// Returns the preemptible tasks, the best victim first. The tasks that are being killed leave the
/// round, unless their resources are meant for another role.
fn candidates<'a>(jobs: &'a Jobs, now: Millis, round: &mut Round<'a>) -> Vec<Victim<'a>> {
    let services = jobs.services.iter().filter_map(|id| jobs.jobs.get(id));
    let instances = services.flat_map(|job| job.live().map(move |live| (job, live.index, live)));
    let mut victims: Vec<Victim<'a>> = Vec::new();
    for (job, index, live) in jobs.batch_tasks().chain(instances) {
        let node = round
            .hosts
            .binary_search_by_key(&live.agent.id.as_str(), |it| it.0);
        let Some(node) = node.ok().filter(|_| live.lost_since().is_none()) else {
            continue;
        };
        let (role, used) = (jobs.role_of(&job.spec), Used::by(live));
        if live.killed.is_some() {
            let eviction = jobs
                .run(job.id, index)
                .and_then(|run| run.eviction_of(live));
            let heir = eviction.and_then(|it| jobs.jobs.get(&it.for_job?));
            if heir.is_none_or(|heir| jobs.role_of(&heir.spec) == round.role) {
                round.change(role, node, &used, false);
            } else if role != round.role {
                round.ledger.change(role, &used, false);
            }
        } else if job.is_preemptible() {
            let gang = victims.pop_if(|it| job.spec.gang && it.job.id == job.id);
            let mut victim = gang.unwrap_or_else(|| Victim {
                job,
                index,
                number: live.number,
                work: 0.0,
                tasks: Vec::new(),
                total: Used::default(),
                is_evicted: false,
            });
            victim.work += live.ran_for(now).seconds_f64() * live.resources.get("cpus").to_f64();
            victim.total.change(&used, true);
            victim.tasks.push((node, used));
            victims.push(victim);
        }
    }
    victims.sort_by(|one, other| {
        let by_priority = one.job.spec.priority.cmp(&other.job.spec.priority);
        by_priority.then(one.work.total_cmp(&other.work))
    });
    victims
}

impl Placement for Evictor<'_> {
    fn make_room(
        &mut self,
        item: &Item,
        usable: impl Iterator<Item = usize>,
        nodes: &mut [Node],
    ) -> bool {
        let Some(job) = self.jobs.jobs.get(&item.job) else {
            return false;
        };
        let usable: Vec<usize> = usable.collect();
        let lends = |(_, host): &(_, &Host)| host.lending != Lending::default();
        let passes = match job.may_borrow() && self.round.hosts.iter().any(lends) {
            true => &[Pass::Regular, Pass::Revocable][..],
            false => &[Pass::Regular],
        };
        // The runner does not know which pool the resources of a victim belong to.
        let may_evict = job.spec.resource_pool.is_none() && self.failures < FAILURES_MAX;
        let mut fits_in = |pass: &Pass, evicts: bool| {
            self.round.pass = *pass;
            let mut trial = self.trial(item, job, &usable);
            self.fits(&trial) || (evicts && self.evict_for(&mut trial))
        };
        // Borrowing costs no work, so it goes before any eviction.
        let fits = passes.iter().any(|pass| fits_in(pass, false))
            || (may_evict && passes.iter().any(|pass| fits_in(pass, true)));
        if !fits {
            self.round.pass = Pass::Regular;
        }
        for (at, node) in nodes.iter_mut().enumerate() {
            if node.free != *self.room(at) {
                node.free.clone_from(self.room(at));
            }
        }
        fits
    }

    fn allows(&self, item: &Item, node: usize) -> bool {
        self.round.allows(item, node)
    }

    fn penalty(&self, item: &Item, node: usize) -> Penalty {
        self.round.penalty(item, node)
    }

    fn quota(&self, item: &Item) -> QuotaFit {
        self.round.quota(item)
    }

    fn usage(&self, item: &Item) -> f64 {
        self.round.usage(item)
    }

    fn placed(&mut self, item: &Item, node: usize) {
        self.round.placed(item, node);
        self.refresh(node);
    }
}
