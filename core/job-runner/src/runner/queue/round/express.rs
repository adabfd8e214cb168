//! Starts new jobs without a round, in room that no waiting job could ever use: on other agents, or
//! in remainders that are too small for them. That delays nobody, so it needs no plan.
//!
//! Without it, a submission and the start of a small job cost seven times the CPU time, and it
//! waits 170 ms for a round. `round` describes the measurement.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_jobs::spec::constraint::Constraints;
use caprock_model::{AgentId, Millis, Resource, Role};

use super::amounts::Amounts;
use super::effort::Effort;
use super::keys::Keys;
use super::partitions::Partitions;
use super::{Round, STARTS_MAX, Start, Verdict};
use crate::cluster::Host;
use crate::job::Job;
use crate::runner::Jobs;
use crate::runner::queue::classes::Class;
use crate::runner::queue::need::Form;
use crate::task;

/// What the waiting jobs leave to new ones.
#[derive(Clone, Debug)]
pub(crate) struct Uncontested {
    agents: Vec<AgentId>,
    /// The most that a waiting run needs of each resource. Quota has to leave that much.
    largest: Amounts,
    /// The demand of every waiting run is a multiple of this.
    grain: Amounts,
    /// The agents whose remainder stays below the grain, whichever tasks end.
    with_remainders: Option<Vec<AgentId>>,
}

/// Returns the amounts for one task, and for all that start together.
fn demands(spec: &Spec) -> (Amounts, Amounts) {
    let demand = Amounts::of(&task::demand(spec));
    let tasks = if spec.gang { spec.count as usize } else { 1 };
    (demand, demand.times(tasks))
}

/// Returns amounts of which a task's demand is a multiple, on any agent and with any volumes.
fn grain_of(spec: &Spec, demand: Amounts) -> Amounts {
    let volumes = Amounts::by_name(|name| (name == "disk" && spec.is_stateful()).into());
    demand.gcd(Amounts::whole(spec)).gcd(volumes)
}

fn agents_with_remainders(jobs: &Jobs, grain: Amounts) -> Vec<AgentId> {
    let mut odd: BTreeMap<&str, Amounts> = BTreeMap::new();
    let runs = jobs.live.unless_sized(|it| it.remainder(grain).is_zero());
    for (.., task) in runs.filter_map(|run| jobs.jobs.batch_task(run)) {
        let part = Amounts::sum(&task.resources).remainder(grain);
        if !part.is_zero() {
            *odd.entry(&task.agent.id).or_default() += part;
        }
    }
    let hosts = jobs.hosts.iter().filter(|host| {
        let (stock, odd) = (host.stock, odd.get(host.id.as_str()).copied());
        let most = Amounts::sum(&stock.vacancy.unused).remainder(grain) + odd.unwrap_or_default();
        most.remainder(grain) == most
            && !stock.is_shared
            && stock.offers.is_empty()
            && stock.vacancy.lending.oversubscribed.is_empty()
            && stock.total.iter().all(Resource::is_unreserved)
    });
    hosts.map(|host| host.id.clone()).collect()
}

fn capacity(host: Host<'_>) -> Amounts {
    Amounts::sum(&host.stock.total) + Amounts::of(&host.stock.vacancy.lending.oversubscribed)
}

impl Uncontested {
    fn find(jobs: &Jobs, arrivals: &BTreeSet<JobId>) -> Self {
        let classes = jobs.queue.batch.values().flat_map(|it| it.classes.iter());
        let batch = classes.filter_map(|ids| ids.iter().find(|id| !arrivals.contains(id)));
        let waiting = batch.map(|id| &jobs.jobs[id]).chain(jobs.ready_services());
        let mut smallest: BTreeMap<&[String], Vec<Amounts>> = BTreeMap::new();
        let [mut largest, mut grain] = [Amounts::default(); 2];
        for spec in waiting.flat_map(Job::specs) {
            let (demand, total) = demands(spec);
            largest = largest.zip(total, i64::max);
            grain = grain.gcd(grain_of(spec, demand));
            let known = smallest.entry(&spec.constraints).or_default();
            if !known.iter().any(|it| demand.covers(*it)) {
                known.retain(|it| !it.covers(demand));
                known.push(demand);
            }
        }
        let partitions = Partitions::new(&jobs.hosts, Effort::default());
        let mut open = Vec::from_iter(partitions.usable().iter().copied().map(Some));
        for (constraints, demands) in smallest {
            if open.iter().all(Option::is_none) {
                break;
            }
            for at in partitions.positions(constraints).iter() {
                open[*at].take_if(|host| demands.iter().any(|it| capacity(*host).covers(*it)));
            }
        }
        let agents = open.iter().flatten().map(|it| it.id.clone()).collect();
        Self {
            agents,
            largest,
            grain,
            with_remainders: None,
        }
    }

    fn note_waiting(&mut self, jobs: &Jobs, job: &Job) {
        for spec in job.specs() {
            let ((demand, total), constraints) =
                (demands(spec), Constraints::of(&spec.constraints));
            self.largest = self.largest.zip(total, i64::max);
            let grain = self.grain.gcd(grain_of(spec, demand));
            if grain != self.grain {
                (self.grain, self.with_remainders) = (grain, None);
            }
            let suits =
                |it: Host<'_>| capacity(it).covers(demand) && constraints.matches(&it.stock.info);
            (self.agents).retain(|id| !jobs.hosts.get(id).is_some_and(suits));
        }
    }
}

/// Places new jobs until one has to wait. Returns their starts, and whether any has to.
pub(crate) fn run(
    jobs: &Jobs,
    now: Millis,
    arrivals: &BTreeSet<JobId>,
    known: &mut Option<Uncontested>,
) -> (Vec<Start>, bool) {
    let ready = arrivals.iter().filter(|id| jobs.queue.has_ready(**id));
    let mut new = Vec::from_iter(ready.map(|id| &jobs.jobs[id]));
    new.sort_by_key(|job| (Reverse(job.spec.priority), !job.is_service()));
    let (mut starts, mut placed) = (Vec::new(), 0);
    if is_simple(jobs, &new, arrivals) {
        let open = known.get_or_insert_with(|| Uncontested::find(jobs, arrivals));
        let (largest, grain) = (open.largest, open.grain);
        let place = |agents: &[AgentId], grain| {
            let mut round = Round::with_keys(jobs, now, Keys::without_policy(jobs));
            round.nodes.restrict_to(agents, grain);
            let placed = new
                .iter()
                .take_while(|job| round.start_all(job, largest))
                .count();
            (round.decisions.starts, placed)
        };
        if !open.agents.is_empty() {
            (starts, placed) = place(&open.agents, None);
        }
        let (demand, _) = demands(&new[0].spec);
        if starts.is_empty() && demand.remainder(grain) == demand {
            let agents =
                (open.with_remainders).get_or_insert_with(|| agents_with_remainders(jobs, grain));
            (starts, placed) = place(agents, Some(grain));
        }
    }
    if let Some(open) = known {
        (new[placed..].iter()).for_each(|job| open.note_waiting(jobs, job));
    }
    (starts, placed < new.len())
}

/// Returns whether any agent with room is as good as another for these jobs, and whether no equal
/// job waits already.
fn is_simple(jobs: &Jobs, new: &[&Job], arrivals: &BTreeSet<JobId>) -> bool {
    let is_simple = |job: &&Job| {
        let batch = jobs.queue.batch.get(&job.spec.role);
        let equals = batch.and_then(|it| it.classes.equals_of(job));
        equals.is_some_and(|ids| ids.is_subset(arrivals))
            && !Class::is_special(job)
            && Amounts::whole(&job.spec).is_zero()
            && jobs.roles.is_subscribed(jobs.roles.role_of(&job.spec))
    };
    !new.is_empty() && jobs.evictions.claimants.is_empty() && new.iter().all(is_simple)
}

impl<'a> Round<'a> {
    /// Starts the runs of a job while quota leaves the `spared` amounts. Returns whether all start.
    fn start_all(&mut self, job: &'a Job, spared: Amounts) -> bool {
        let (jobs, (demand, _)) = (self.jobs, demands(&job.spec));
        let role = jobs.roles.role_of(&job.spec);
        let wanted = (demand + spared.among(demand)).quantities();
        jobs.startable(job, role).all(|index| {
            let key = self.keys.of(job, index);
            // A search that continued would not see that an agent's remainder is used up.
            let search = &mut self.search_for(self.need(job, index), key);
            search.turn_to(self, index, key);
            self.started < STARTS_MAX
                && !self.lacks_quota(&Role::from(role), &wanted)
                && self.start(search, Form::Regular) == Some(Verdict::Placed)
        })
    }
}
