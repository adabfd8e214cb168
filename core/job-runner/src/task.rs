//! The Mesos task of a run: its ID, its description, and its share of an agent.

mod checks;
mod command;
mod container;
pub(crate) mod group;
mod resources;
mod templates;
pub(crate) mod volumes;
mod warning;

use caprock_jobs::ids::VERSION_LABEL;
use caprock_jobs::spec::Spec;
use caprock_jobs::spec::prologue::slurm;
use caprock_jobs::timeline::Agent;
use caprock_jobs::{Index, JobId};
use caprock_leader::JobCall;
use caprock_leader::STOP_DELAY_LABEL;
use caprock_model::task::{DRAIN_LAST_LABEL, PAYER_LABEL, PRIORITY_LABEL, WARNING_LABEL, label_of};
use caprock_model::{AgentId, Millis, Ranges, Resource, Resources, team};
use caprock_proto::mesos::v1::{
    DiscoveryInfo, KillPolicy, Label, Labels, Port, Ports, TaskInfo, TaskState, discovery_info,
    environment,
};

use crate::job::{Job, Live};
use checks::health_check;
use command::command;
pub(crate) use resources::{demand, divisible, fixed_ports, take, without_ports};
pub(crate) use warning::Warning;

/// The label of a task that an earlier release started in the run of another index.
const INDEX: &str = "caprock_job_index";
/// The label with the versions of the secrets that an instance has started with.
pub(crate) const SECRETS: &str = "caprock_job_secrets";
/// The labels that a job cannot set, because the runner relies on them.
const RESERVED_LABELS: [&str; 8] = [
    SECRETS,
    VERSION_LABEL,
    INDEX,
    group::RESOURCES,
    DRAIN_LAST_LABEL,
    PAYER_LABEL,
    WARNING_LABEL,
    team::LABEL,
];

/// The ports of a task in the order of `$PORT0`, `$PORT1`, with their names.
type AssignedPorts = Vec<(Option<String>, u64)>;

/// One attempt of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub job: JobId,
    pub index: Index,
    pub number: u32,
}

/// Returns the task ID. For example, `report.17.0.1` is the first attempt at index 0 of job 17.
fn id(spec: &Spec, place: &Place) -> String {
    let index = spec.task_index(place.index);
    format!("{}.{}.{index}.{}", spec.name, place.job, place.number)
}

/// Returns whether one of the runner's tasks is the main task of a service's instance.
pub fn is_instance(info: &TaskInfo) -> bool {
    label_of(info, VERSION_LABEL).is_some()
}

fn number_in(info: &TaskInfo, label: &str) -> Option<u32> {
    label_of(info, label)?.parse().ok()
}

/// Returns the IDs of the tasks that a claim launches.
pub fn task_ids(call: &JobCall) -> Vec<String> {
    call.tasks()
        .map(|task| task.task_id.value.clone())
        .collect()
}

fn port_numbers(ports: &Ranges) -> Vec<u64> {
    ports.iter().flat_map(|(begin, end)| begin..=end).collect()
}

/// Orders a task's ports: the unnamed ones first, then the named ones as in the job file.
fn assign_ports(spec: &Spec, resources: &Resources) -> AssignedPorts {
    let mut automatic = port_numbers(&resources.ports().minus(&fixed_ports(spec))).into_iter();
    let unnamed = automatic.by_ref().take(spec.ports as usize);
    let mut ports: AssignedPorts = unnamed.map(|number| (None, number)).collect();
    for (name, port) in spec.named_ports.iter() {
        let number = port.fixed().map(u64::from).or_else(|| automatic.next());
        ports.extend(number.map(|number| (Some(name.clone()), number)));
    }
    ports
}

/// Returns the agent's port behind `$PORT0`.
pub(crate) fn first_port(spec: &Spec, resources: &Resources) -> Option<u64> {
    assign_ports(spec, resources).first().map(|(_, port)| *port)
}

/// Sets environment variables, unless the job sets them.
pub(crate) fn add_variables(info: &mut TaskInfo, added: &[(&str, String)]) {
    let Some(environment) = info.command.as_mut().and_then(|it| it.environment.as_mut()) else {
        return;
    };
    for (name, value) in added {
        if environment.variables.iter().all(|it| it.name != *name) {
            environment.variables.push(environment::Variable {
                name: (*name).to_owned(),
                value: Some(value.clone()),
                ..environment::Variable::default()
            });
        }
    }
}

/// Returns the resources of a task and of its executor.
pub(crate) fn resources_of(info: &TaskInfo) -> Resources {
    let of_executor = info.executor.iter().map(|it| &it.resources);
    // The runner has built these resources, or the master has validated them.
    let parse = |protos: &Vec<_>| Resources::from_protos(protos).unwrap_or_default();
    of_executor.fold(parse(&info.resources), |sum, it| sum + &parse(it))
}

/// Builds the state of a task that has just been launched. `sidecars` are their resources.
pub(crate) fn live(
    (info, sidecars): (&TaskInfo, &Resources),
    place: &Place,
    agent: Agent,
    now: Millis,
) -> Live {
    let resources = resources_of(info) + sidecars;
    let published = info.discovery.as_ref().and_then(|info| info.ports.as_ref());
    let published = published.map_or(&[][..], |ports| &ports.ports);
    let named = |port: &Port| Some((port.name.clone()?, u64::from(port.number)));
    Live {
        number: place.number,
        task: info.task_id.value.clone(),
        agent,
        ports: match published {
            [] => port_numbers(&resources.ports()),
            ports => ports.iter().map(|port| port.number.into()).collect(),
        },
        named_ports: published.iter().filter_map(named).collect(),
        has_volumes: resources.iter().any(Resource::is_persistent_volume),
        resources,
        has_sidecars: info.executor.is_some(),
        state: TaskState::TaskStaging,
        launched_at: now,
        running_since: None,
        time_limit: info.max_completion_time.as_ref().map(Into::into),
        checked: info.health_check.is_some(),
        healthy: None,
        check_cause: String::new(),
        failing_sidecars: [].into(),
        is_withdrawn: false,
        healthy_since: None,
        stable: false,
        unreachable_since: None,
        silent_since: None,
        overdue: false,
        draining: false,
        drains_last: label_of(info, DRAIN_LAST_LABEL).is_some(),
        misplaced: false,
        index: number_in(info, INDEX).map_or(place.index, Index),
        killed: None,
        stop: None,
        version: number_in(info, VERSION_LABEL).unwrap_or(0),
        secrets: label_of(info, SECRETS).map(Into::into),
        payer: label_of(info, PAYER_LABEL).map(Into::into),
        seen_whole: true,
    }
}

/// Describes the task of a run on an agent.
pub(crate) fn info(job: &Job, place: &Place, agent: &AgentId, resources: &Resources) -> TaskInfo {
    let (spec, version) = job.target(place.index);
    let ports = assign_ports(spec, resources);
    let label = |(key, value): (&String, &String)| Label {
        key: key.clone(),
        value: Some(value.clone()),
    };
    let labels = spec
        .labels
        .iter()
        .filter(|(key, _)| !RESERVED_LABELS.contains(&key.as_str()));
    let mut labels: Vec<Label> = labels.map(label).collect();
    labels.extend(team_label(spec));
    if job.is_service() {
        labels.push(label((&VERSION_LABEL.to_owned(), &version.to_string())));
        labels.push(label((&PAYER_LABEL.to_owned(), &job.paying_user())));
    }
    let index = Index(spec.task_index(place.index));
    if spec.every_agent {
        labels.push(label((&DRAIN_LAST_LABEL.to_owned(), &"true".to_owned())));
    }
    if let Some(before) = Warning::of(spec).map(|it| it.before.0) {
        labels.push(label((&WARNING_LABEL.to_owned(), &before.to_string())));
    }
    if spec.preemptible {
        labels.retain(|label| label.key != PRIORITY_LABEL);
        labels.push(label((
            &PRIORITY_LABEL.to_owned(),
            &spec.priority.to_string(),
        )));
    }
    if let Some(delay) = spec.stop_delay() {
        labels.retain(|label| label.key != STOP_DELAY_LABEL);
        let delay = format!("{}ms", delay.0.0);
        labels.push(label((&STOP_DELAY_LABEL.to_owned(), &delay)));
    }
    let health = spec
        .service
        .as_ref()
        .and_then(|service| service.health.as_ref());
    let mut info = TaskInfo {
        name: spec.name.clone(),
        task_id: id(spec, place).into(),
        agent_id: agent.to_proto(),
        resources: resources.to_protos(),
        command: Some(command(spec, (place.job, index), &ports)),
        container: container::info(spec, index, &ports),
        health_check: health.map(|health| health_check(spec, health, &ports)),
        labels: (!labels.is_empty()).then_some(Labels { labels }),
        max_completion_time: spec.time_limit.map(|limit| limit.0.to_proto()),
        kill_policy: spec.stop_grace.map(|grace| KillPolicy {
            grace_period: Some(grace.0.to_proto()),
        }),
        discovery: (!spec.named_ports.is_empty()).then(|| discovery(spec, &ports)),
        ..TaskInfo::default()
    };
    if let Some(section) = &spec.slurm {
        let attempt = ((place.job, index.0), place.number);
        let variables = slurm::variables((spec, section), attempt, resources);
        add_variables(&mut info, &variables);
    }
    info
}

/// Returns the label by which masters and agents authorize access to a task or an executor.
fn team_label(spec: &Spec) -> Option<Label> {
    let (key, value) = (team::LABEL.to_owned(), Some(spec.team()?.to_owned()));
    Some(Label { key, value })
}

/// Publishes the names of the ports, for service discovery and for the next leader.
fn discovery(spec: &Spec, ports: &AssignedPorts) -> DiscoveryInfo {
    let port = |(name, number): &(Option<String>, u64)| Port {
        number: u32::try_from(*number).unwrap_or_default(),
        name: name.clone(),
        protocol: Some("tcp".to_owned()),
        ..Port::default()
    };
    let ports = ports.iter().map(port).collect();
    DiscoveryInfo {
        visibility: discovery_info::Visibility::Cluster as i32,
        name: Some(spec.name.clone()),
        ports: Some(Ports { ports }),
        ..DiscoveryInfo::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use caprock_jobs::ids::parse_id;

    #[test]
    fn task_ids_round_trip() {
        let one = Place {
            job: JobId(17),
            index: Index(3),
            number: 2,
        };
        let spec = Spec::new("nightly-report", "true");
        assert_eq!(id(&spec, &one), "nightly-report.17.3.2");
        assert_eq!(parse_id("nightly-report.17.3.2"), Some((JobId(17), 3, 2)));
        for foreign in ["17.3.2", "web.1", "a.b.c.d", ""] {
            assert_eq!(parse_id(foreign), None, "{foreign}");
        }
    }
}
