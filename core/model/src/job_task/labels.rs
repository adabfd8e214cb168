//! The facts that travel in the labels of a job's task and of its executor.

use std::collections::BTreeMap;

use caprock_proto::mesos::v1::{ExecutorInfo, Label, Labels, TaskInfo};

use crate::{DurationMs, TaskId, parse_duration, team};

const VERSION: &str = "caprock_job_version";
const PAYER: &str = "caprock_job_payer";
const INDEX: &str = "caprock_job_index";
const INIT: &str = "caprock_init";
const DRAIN_LAST: &str = "caprock_drain_last";
const WARN_BEFORE: &str = "caprock_warn_before_ms";
const PRIORITY: &str = "caprock_priority";
const STOP_DELAY: &str = "caprock_stop_delay";
const SECRETS: &str = "caprock_job_secrets";
const ROUTES: &str = "caprock_job_routes";
pub(super) const LIST: &str = "caprock_list";
const START_ORDER: &str = "caprock_start_order";

/// What the job runner states about one of its tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobTask {
    /// The team by which masters and agents authorize access. `None` is the default team.
    pub team: Option<String>,
    /// The version of the service, if this is the main task of an instance.
    pub version: Option<u32>,
    /// The user whose usage totals include an instance. It does not follow from the job, because
    /// another user may submit that again while the task runs.
    pub payer: Option<String>,
    /// The index of a task that an earlier release started in the run of another index.
    pub index: Option<u32>,
    /// Whether this sidecar has to finish before the next task of its group starts.
    pub is_init: bool,
    /// Whether a drain stops the task after the agent's other tasks.
    pub drains_last: bool,
    /// How long before its time limit the task gets a warning.
    pub warn_before: Option<DurationMs>,
    /// The priority by which evictions are ordered, if the task is preemptible.
    pub eviction_priority: Option<i32>,
    /// The time between leaving service discovery and being killed.
    pub stop_delay: Option<DurationMs>,
    /// One stamp for each secret of an instance, which identifies its value at the launch.
    pub secret_stamps: Vec<String>,
    /// The routes of an instance at its launch, as JSON, for masters that have lost its job.
    pub routes: Option<String>,
    /// The ID of the first task of its [list](super::list), unless it was launched alone.
    pub list: Option<String>,
}

impl JobTask {
    /// Decodes the labels of a task. Other frameworks can set any label, so the caller has to know
    /// that the task is the runner's.
    pub fn decode(labels: Option<&Labels>) -> Self {
        Self::decode_with(&|key| find(labels, key))
    }

    /// Decodes the labels as service discovery publishes them.
    pub fn decode_map(labels: &BTreeMap<String, String>) -> Self {
        Self::decode_with(&|key| labels.get(key).map(String::as_str))
    }

    fn decode_with<'a>(get: &dyn Fn(&str) -> Option<&'a str>) -> Self {
        Self {
            team: get(team::LABEL).and_then(team::stored).map(str::to_owned),
            version: get(VERSION).and_then(|it| it.parse().ok()),
            payer: get(PAYER).map(str::to_owned),
            index: get(INDEX).and_then(|it| it.parse().ok()),
            is_init: get(INIT).is_some(),
            drains_last: get(DRAIN_LAST).is_some(),
            warn_before: get(WARN_BEFORE).and_then(|it| it.parse().ok().map(DurationMs)),
            eviction_priority: get(PRIORITY).and_then(|it| it.parse().ok()),
            stop_delay: get(STOP_DELAY).and_then(|it| parse_duration(it).ok()),
            secret_stamps: list(get(SECRETS)).map(str::to_owned).collect(),
            routes: get(ROUTES).map(str::to_owned),
            list: get(LIST).map(str::to_owned),
        }
    }

    /// Returns whether this is the main task of a service's instance.
    pub fn is_instance(&self) -> bool {
        self.version.is_some()
    }

    /// Encodes the labels of a main task, after those of its job. The job cannot set a label of
    /// this type, except for a [`stop_delay`] that the runner does not set.
    pub fn encode(self, of_job: &BTreeMap<String, String>) -> Option<Labels> {
        let fields = self.fields();
        let is_reserved = |wanted: &str| {
            let mut fields = fields.iter();
            fields.any(|(key, value)| *key == wanted && (*key != STOP_DELAY || value.is_some()))
        };
        let of_job = of_job.iter().filter(|(key, _)| !is_reserved(key));
        let mut labels = Vec::from_iter(of_job.map(|(key, value)| label(key, value.clone())));
        labels.extend(present(fields));
        (!labels.is_empty()).then_some(Labels { labels })
    }

    /// Encodes the labels of a sidecar, which end with the team.
    pub fn encode_sidecar(self) -> Labels {
        let [team, others @ ..] = self.fields();
        let labels = present(others).chain(present([team])).collect();
        Labels { labels }
    }

    /// Returns every label of this type, with its value if it is set.
    fn fields(self) -> [Field; 12] {
        let Self {
            team,
            version,
            payer,
            index,
            is_init,
            drains_last,
            warn_before,
            eviction_priority,
            stop_delay,
            secret_stamps,
            routes,
            list,
        } = self;
        let flag = |is_set: bool| is_set.then(|| "true".to_owned());
        let stamps = (!secret_stamps.is_empty()).then(|| secret_stamps.join(","));
        [
            (team::LABEL, team),
            (VERSION, version.map(|it| it.to_string())),
            (PAYER, payer),
            (INDEX, index.map(|it| it.to_string())),
            (INIT, flag(is_init)),
            (DRAIN_LAST, flag(drains_last)),
            (WARN_BEFORE, warn_before.map(|it| it.0.to_string())),
            (PRIORITY, eviction_priority.map(|it| it.to_string())),
            (STOP_DELAY, stop_delay.map(|it| format!("{}ms", it.0))),
            (SECRETS, stamps),
            (ROUTES, routes),
            (LIST, list),
        ]
    }
}

/// Returns [`JobTask::stop_delay`] for a task of any framework, because that label is public.
pub fn stop_delay(labels: Option<&Labels>) -> Option<DurationMs> {
    JobTask::decode(labels).stop_delay
}

/// Returns whether service discovery omits a label. Its clients need not know who has submitted a
/// service, and must not rely on routes that may have changed since the launch.
pub fn is_confidential_label(key: &str) -> bool {
    key == PAYER || key == ROUTES
}

/// The tasks of a default executor in the order in which they start, or none if they start
/// together. The last one is the main task, with which the others end. Agents honour the order for
/// any framework.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartOrder(pub Vec<TaskId>);

impl StartOrder {
    /// Reads the order from an executor's labels.
    pub fn decode(executor: &ExecutorInfo) -> Self {
        let ids = list(find(executor.labels.as_ref(), START_ORDER));
        Self(ids.map(TaskId::from).collect())
    }

    /// Encodes the labels of an executor of this team.
    pub fn encode(&self, team: Option<&str>) -> Labels {
        let ids = Vec::from_iter(self.0.iter().map(TaskId::as_str));
        let team = (team::LABEL, team.map(str::to_owned));
        let labels = present([(START_ORDER, Some(ids.join(","))), team]).collect();
        Labels { labels }
    }

    /// Returns [`JobTask::is_init`] for a task of any executor with an order.
    pub fn is_init(task: &TaskInfo) -> bool {
        find(task.labels.as_ref(), INIT).is_some()
    }
}

type Field = (&'static str, Option<String>);

fn present<const N: usize>(fields: [Field; N]) -> impl Iterator<Item = Label> {
    let fields = fields.into_iter();
    fields.filter_map(|(key, value)| Some(label(key, value?)))
}

pub(super) fn label(key: &str, value: String) -> Label {
    let (key, value) = (key.to_owned(), Some(value));
    Label { key, value }
}

pub(super) fn find<'a>(labels: Option<&'a Labels>, key: &str) -> Option<&'a str> {
    Some(labels?.labels.iter().find(|it| it.key == key)?.value())
}

fn list(value: Option<&str>) -> impl Iterator<Item = &str> {
    value.into_iter().flat_map(|it| it.split(','))
}
