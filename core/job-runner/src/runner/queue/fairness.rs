//! The recent usage of each user, by which the fair policy orders the queue. Each role has its own
//! order, so the members of a team take turns among each other, and teams by their roles' shares.
//!
//! A user's usage is what the user's batch tasks hold now, plus a moving average of what they have
//! held. A task's part of that average is stored in the same write as its end, and the part of a
//! running task follows from its launch time, so a failover neither loses nor repeats any usage.

use std::borrow::Cow;
use std::collections::BTreeMap;

use caprock_jobs::queue::Order;
use caprock_jobs::record::Key;
use caprock_model::{DurationMs, Millis, Quantities, account};

use crate::faults::{self, Fault};
use crate::job::{Job, Live};
use crate::runner::{Changed, Jobs};

/// Usage counts half as much after this time.
const HALF_LIFE: DurationMs = DurationMs::from_secs(3600);
/// Maximum number of users with a record.
const USERS_MAX: usize = 1_000;

/// Amounts of CPUs, memory and GPUs. They are not rounded, because a short task adds very little.
type Amounts = [f64; 3];

/// The moving average of the resources that a user's terminal tasks have held.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Average {
    pub amounts: Amounts,
    pub at: Millis,
}

/// The stored usage.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fairness {
    pub averages: BTreeMap<String, Average>,
}

fn amounts(resources: &Quantities) -> Amounts {
    ["cpus", "mem", "gpus"].map(|name| resources.get(name).to_f64())
}

fn add(sum: &mut Amounts, more: Amounts, weight: f64) {
    for (sum, more) in sum.iter_mut().zip(more) {
        *sum += weight * more;
    }
}

/// Returns the weight of what was used at an earlier time.
fn decay(earlier: Millis, now: Millis) -> f64 {
    (-now.since(earlier).seconds_f64() / HALF_LIFE.seconds_f64()).exp2()
}

/// The usage of all users at one time.
#[derive(Debug, Default)]
pub(crate) struct Shares<'a> {
    cluster: Amounts,
    owners: BTreeMap<Cow<'a, str>, usize>,
    used: Vec<Amounts>,
}

impl<'a> Shares<'a> {
    /// Measures the usage, or returns `None` under another policy.
    pub fn of(jobs: &'a Jobs, now: Millis) -> Option<Self> {
        if jobs.common.rules.order != Order::Fair {
            return None;
        }
        let mut shares = Self {
            cluster: amounts(&jobs.hosts.supply.total),
            ..Self::default()
        };
        for (owner, average) in &jobs.fairness.averages {
            let owner = shares.owner(owner.into());
            add(
                &mut shares.used[owner],
                average.amounts,
                decay(average.at, now),
            );
        }
        for (job, _, live) in jobs.live.batch_tasks(&jobs.jobs) {
            let (owner, weight) = (
                shares.owner(job.member()),
                2.0 - decay(live.launched_at, now),
            );
            add(
                &mut shares.used[owner],
                amounts(&live.resources.quantities()),
                weight,
            );
        }
        Some(shares)
    }

    /// Returns the number that identifies a user here.
    pub fn owner(&mut self, name: Cow<'a, str>) -> usize {
        *self.owners.entry(name).or_insert_with(|| {
            self.used.push(Amounts::default());
            self.used.len() - 1
        })
    }

    /// Returns a user's largest share of any resource of the cluster.
    pub fn share(&self, owner: usize) -> f64 {
        let pairs = self.used[owner].into_iter().zip(self.cluster);
        let present = pairs.filter(|(_, total)| *total > 0.0);
        present
            .map(|(used, total)| used / total)
            .fold(0.0, f64::max)
    }

    pub fn note_launch(&mut self, owner: usize, demand: &Quantities) {
        add(&mut self.used[owner], amounts(demand), 1.0);
    }
}

impl Job {
    /// Returns the user whose usage the job counts towards.
    pub(crate) fn member(&self) -> Cow<'_, str> {
        account::member(self.spec.team(), self.principal.as_deref(), &self.spec.user)
    }
}

impl Fairness {
    /// Adds a batch task that has held its resources until a time to its owner's average.
    pub fn charge(
        &mut self,
        now: Millis,
        job: &Job,
        task: &Live,
        until: Millis,
        changed: &mut Changed,
    ) {
        if job.is_service() {
            return;
        }
        let averages = &mut self.averages;
        let average = averages.entry(job.member().into_owned()).or_default();
        let before = std::mem::take(average);
        average.at = now;
        add(&mut average.amounts, before.amounts, decay(before.at, now));
        let weight = decay(until, now) - decay(task.launched_at, now);
        add(
            &mut average.amounts,
            amounts(&task.resources.quantities()),
            weight,
        );
        if !faults::is(Fault::ForgetUsage) {
            changed.insert(Key::Usage(job.member().into_owned()));
        }
        if averages.len() > USERS_MAX {
            let oldest = averages.iter().min_by_key(|(_, average)| average.at);
            if let Some(owner) = oldest.map(|(owner, _)| owner.clone()) {
                averages.remove(&owner);
                changed.insert(Key::Usage(owner));
            }
        }
    }
}

impl Jobs {
    /// Returns the recent usage of each user and each team, as a share of the cluster. It is empty
    /// unless the policy is fair.
    pub(crate) fn usage(&self) -> BTreeMap<String, f64> {
        let mut shares = Shares::of(self, self.clock.now()).unwrap_or_default();
        for (name, member) in shares.owners.clone() {
            let team = account::team_of(&name).map(|it| account::owner(Some(it), None, ""));
            if let Some(team) = team.filter(|team| *team != name) {
                let (used, team) = (shares.used[member], shares.owner(team));
                add(&mut shares.used[team], used, 1.0);
            }
        }
        let owners = shares.owners.iter();
        owners
            .map(|(name, owner)| (name.to_string(), shares.share(*owner)))
            .collect()
    }
}
