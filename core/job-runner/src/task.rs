//! The Mesos task of a run: its ID, its description, and its share of an agent.

mod checks;
mod command;
mod container;
pub(crate) mod group;
mod launch_needs;
mod resources;
mod site;
mod stand_in;
mod templates;
mod transfers;
pub(crate) mod volumes;
mod warning;

use caprock_jobs::spec::Spec;
use caprock_jobs::spec::prologue::slurm;
use caprock_jobs::timeline::Agent;
use caprock_jobs::{Index, JobId};
use caprock_leader_api::JobCall;
use caprock_model::job_task::{JobTask, JobTaskId};
use caprock_model::{AgentId, Millis, Ranges, Resource, Resources};
use caprock_proto::mesos::v1::{
    DiscoveryInfo, KillPolicy, Port, Ports, TaskInfo, TaskState, discovery_info, environment,
};

use crate::job::{Job, Live};
use checks::health_check;
use command::command;
pub(crate) use launch_needs::LaunchNeeds;
pub(crate) use resources::{demand, divisible, fixed_ports, scalars, take, without_ports};
pub(crate) use site::{Gang, Site};
pub(crate) use stand_in::{add_routes, stand_in};
use templates::Values;
pub(crate) use transfers::{are_results_optional, has_transfers};
pub(crate) use warning::Warning;

/// The ports of a task in the order of `$PORT0`, `$PORT1`, with their names.
type AssignedPorts = Vec<(Option<String>, u64)>;

/// One attempt of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub job: JobId,
    pub index: Index,
    pub number: u32,
}

/// Returns the ID of an attempt's main task.
pub(crate) fn id<'a>(spec: &'a Spec, place: &Place) -> JobTaskId<'a> {
    JobTaskId {
        name: &spec.name,
        job: place.job.0,
        index: spec.task_index(place.index),
        attempt: place.number,
        sidecar: None,
    }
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
    let facts = JobTask::decode(info.labels.as_ref());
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
        saving: None,
        is_withdrawn: false,
        healthy_since: None,
        passed_checks_at: None,
        stable: false,
        unreachable_since: None,
        silent_since: None,
        overdue: false,
        draining: false,
        drains_last: facts.drains_last,
        misplaced: false,
        index: facts.index.map_or(place.index, Index),
        killed: None,
        stop: None,
        version: facts.version.unwrap_or(0),
        secrets: facts.secret_stamps.into(),
        payer: facts.payer.map(Into::into),
        seen_whole: true,
        list: facts.list.map(Into::into),
        is_waiting: false,
    }
}

/// Describes the task of a run on an agent.
pub(crate) fn info(
    job: &Job,
    place: &Place,
    agent: &AgentId,
    resources: &Resources,
    secret_stamps: Vec<String>,
    site: Site<'_>,
) -> TaskInfo {
    let (spec, version) = job.target(place.index);
    let ports = assign_ports(spec, resources);
    let index = Index(spec.task_index(place.index));
    let values = Values {
        index,
        ports: &ports,
        site,
    };
    let facts = JobTask {
        version: job.is_service().then_some(version),
        payer: job.is_service().then(|| job.paying_user()),
        warn_before: Warning::of(spec).map(|it| it.before),
        stop_delay: spec.stop_delay().map(|it| it.0),
        secret_stamps,
        ..shared_facts(spec)
    };
    let health = spec
        .service
        .as_ref()
        .and_then(|service| service.health.as_ref());
    let mut info = TaskInfo {
        name: spec.name.clone(),
        task_id: id(spec, place).to_string().into(),
        agent_id: agent.to_proto(),
        resources: resources.to_protos(),
        command: Some(command(spec, place.job, values)),
        container: container::info(spec, values),
        health_check: health.map(|health| health_check(spec, health, &ports)),
        labels: facts.encode(&spec.labels),
        max_completion_time: spec.time_limit.map(|limit| limit.0.to_proto()),
        kill_policy: Some(KillPolicy {
            grace_period: Some(spec.stop_grace().0.to_proto()),
        }),
        discovery: (!spec.named_ports.is_empty()).then(|| discovery(spec, &ports)),
        ..TaskInfo::default()
    };
    transfers::add(&mut info, spec, place);
    if let Some(section) = &spec.slurm {
        let attempt = ((place.job, index.0), place.number);
        let variables = slurm::variables((spec, section), attempt, resources);
        add_variables(&mut info, &variables);
    }
    if let Some(gang) = site.gang {
        add_variables(&mut info, &gang.variables());
    }
    info
}

/// Returns the facts that a main task shares with its sidecars.
fn shared_facts(spec: &Spec) -> JobTask {
    JobTask {
        team: spec.team().map(str::to_owned),
        drains_last: spec.every_agent,
        eviction_priority: spec.preemptible.then_some(spec.priority),
        ..JobTask::default()
    }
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
