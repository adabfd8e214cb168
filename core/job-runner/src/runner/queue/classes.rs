//! Groups the ready batch jobs that the queue cannot tell apart.
//!
//! Within a class, every policy places jobs in the order of their IDs, and once a run does not fit,
//! no later one does. A round therefore skips the rest of the class, however long the queue is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_model::Quantities;

use super::estimates;
use crate::job::Job;
use crate::task;

/// Everything that the place of a job in the queue and its choice of agents depend on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// The placement depends on the job's own tasks or failures.
    Alone(JobId),
    Shared {
        priority: i32,
        owner: String,
        demand: Quantities,
        /// The resources of which it takes all that an agent has.
        whole: Vec<&'static str>,
        constraints: Vec<String>,
        launch: task::LaunchNeeds,
        preemptible: bool,
        /// The declared duration, the time limit and the grace period.
        durations: [Option<i64>; 3],
        /// The name under which durations were measured for it, if any were.
        measured_as: Option<String>,
    },
}

impl Class {
    /// Returns whether more than its size and its constraints decides where a task can run.
    pub fn is_special(job: &Job) -> bool {
        let spec = &job.spec;
        spec.gang
            || !job.failed_launches.is_empty()
            || spec.one_per_agent
            || spec.every_agent
            || spec.is_stateful()
            || spec.spread.is_some()
            || spec.resource_pool.is_some()
            || !task::fixed_ports(spec).is_empty()
    }

    pub fn of(job: &Job, is_measured: bool) -> Self {
        let spec = &job.spec;
        if Self::is_special(job) {
            return Self::Alone(job.id);
        }
        Self::Shared {
            priority: spec.priority,
            owner: job.member().into_owned(),
            demand: task::demand(spec),
            whole: spec.whole_resources().collect(),
            constraints: spec.constraints.clone(),
            launch: task::LaunchNeeds::of(spec),
            preemptible: spec.preemptible,
            durations: [spec.duration, spec.time_limit, spec.stop_grace]
                .map(|span| Some(span?.0.0)),
            measured_as: is_measured.then(|| name(job)),
        }
    }
}

fn name(job: &Job) -> String {
    estimates::name(job).unwrap_or_default()
}

/// The ready batch jobs by class.
#[derive(Clone, Debug, Default)]
pub(crate) struct Classes {
    members: BTreeMap<Arc<Class>, BTreeSet<JobId>>,
    /// The class of each job, by the name of its estimate and its ID.
    by_job: BTreeMap<(String, JobId), Arc<Class>>,
}

impl Classes {
    /// Adds a job, or moves it to another class.
    pub fn insert(&mut self, job: &Job, class: Class) {
        self.remove(job);
        let members = self.members.entry(Arc::new(class));
        let class = Arc::clone(members.key());
        members.or_default().insert(job.id);
        self.by_job.insert((name(job), job.id), class);
    }

    pub fn remove(&mut self, job: &Job) {
        if let Some(class) = self.by_job.remove(&(name(job), job.id))
            && let Some(members) = self.members.get_mut(&class)
            && members.remove(&job.id)
            && members.is_empty()
        {
            self.members.remove(&class);
        }
    }

    /// Returns the jobs of each class.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &BTreeSet<JobId>> {
        self.members.values()
    }

    /// Returns the jobs of a job's class, unless it is in a class of its own.
    pub fn equals_of(&self, job: &Job) -> Option<&BTreeSet<JobId>> {
        let class = self.by_job.get(&(name(job), job.id));
        self.members
            .get(class.filter(|it| matches!(***it, Class::Shared { .. }))?)
    }

    /// Returns the jobs with this name, and whether each shares its class.
    pub fn with_name(&self, name: &str) -> Vec<(JobId, bool)> {
        let named = self
            .by_job
            .range((name.to_owned(), JobId::MIN)..=(name.to_owned(), JobId::MAX));
        let is_shared = |class: &Class| matches!(class, Class::Shared { .. });
        named
            .map(|((_, id), class)| (*id, is_shared(class)))
            .collect()
    }
}
