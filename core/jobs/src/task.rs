//! The Mesos task of a run: its ID, its description, and its share of an agent.

mod container;
pub(crate) mod group;
pub(crate) mod volumes;

use std::collections::BTreeMap;

use caprock_leader::STOP_DELAY_LABEL;
use caprock_model::task::{DRAIN_LAST_LABEL, PRIORITY_LABEL, label_of};
use caprock_model::{
    AgentId, Amount, Millis, Name, Quantities, Ranges, Resource, Resources, Scalar, team,
};
use caprock_proto::mesos::v1::health_check::{self, HttpCheckInfo, TcpCheckInfo};
use caprock_proto::mesos::v1::{
    CommandInfo, DiscoveryInfo, Environment, HealthCheck, KillPolicy, Label, Labels, Port, Ports,
    TaskInfo, TaskState, command_info, discovery_info, environment,
};

use crate::job::{Agent, Index, Job, JobId, Live};
use crate::spec::{Fetch, Health, Spec};
pub(crate) use container::signal_name;

/// The label with the version of a service's task. The leader also recognizes service instances
/// by it when it drains an agent.
pub(crate) const VERSION: &str = "caprock_job_version";
/// The label with the index that a stand-in runs with.
const INDEX: &str = "caprock_job_index";
/// The labels that a job cannot set, because the runner relies on them.
const RESERVED_LABELS: [&str; 5] = [
    VERSION,
    INDEX,
    group::RESOURCES,
    DRAIN_LAST_LABEL,
    team::LABEL,
];

/// The ports of a task in the order of `$PORT0`, `$PORT1`, with their names.
type AssignedPorts = Vec<(Option<String>, u64)>;

/// The parts of a task ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub job: JobId,
    pub index: Index,
    pub number: u32,
}

/// Returns the task ID. For example, `report.17.0.1` is the first task of run 0 of job 17.
pub(crate) fn id(name: &str, place: &Place) -> String {
    format!("{name}.{}.{}.{}", place.job, place.index, place.number)
}

/// Parses a task ID. Returns `None` if the runner did not create it.
pub(crate) fn place(id: &str) -> Option<Place> {
    let mut parts = id.rsplitn(4, '.');
    let number = parts.next()?.parse().ok()?;
    let index = parts.next()?.parse().ok()?;
    let job = parts.next()?.parse().ok()?;
    parts.next()?;
    Some(Place { job, index, number })
}

/// Returns the name and the ID of the job of one of the runner's tasks, which may be a sidecar.
pub fn job_of_task(id: &str) -> Option<(&str, JobId)> {
    let main = group::main_task(id).unwrap_or(id);
    Some((main.rsplitn(4, '.').last()?, place(main)?.job))
}

fn number_in(info: &TaskInfo, label: &str) -> Option<u32> {
    label_of(info, label)?.parse().ok()
}

/// Returns the resources that a task needs, including the number of its ports.
pub(crate) fn demand(spec: &Spec) -> Quantities {
    let mut demand = scalars(spec);
    demand.put("ports".into(), Scalar::from_f64(spec.port_count() as f64));
    demand
}

pub(crate) fn fixed_ports(spec: &Spec) -> Ranges {
    let numbers = spec.named_ports.values().filter_map(|port| port.fixed());
    Ranges::new(numbers.map(|number| (number.into(), number.into())))
}

fn scalars(spec: &Spec) -> Quantities {
    let amounts = [
        ("cpus", spec.cpus),
        ("mem", spec.mem.0),
        ("disk", spec.disk.0),
        ("gpus", f64::from(spec.gpus)),
    ];
    let amounts = amounts.map(|(name, amount)| (Name::from(name), Scalar::from_f64(amount)));
    amounts.into_iter().collect::<Quantities>() + &group::overhead(spec)
}

/// Returns the resources that can be divided among tasks: no volumes and no whole disks.
pub(crate) fn divisible(offered: &Resources) -> Resources {
    offered.filter(|entry| !entry.is_indivisible() && !entry.is_shared())
}

/// Takes a task's resources out of `free`, or nothing if they do not fit. Reserved resources are
/// used first, because other roles cannot use them. Each of the run's `failures` selects other
/// ports, because a program that the agent does not know may be using one.
pub(crate) fn take(free: &mut Resources, spec: &Spec, failures: u32) -> Option<Resources> {
    let selected = spec.resource_pool.map(|pool| pool.select(free));
    let usable = selected.as_ref().unwrap_or(free);
    let mut taken = select_scalars(usable, &scalars(spec))?;
    let (offered, fixed) = (usable.ports(), fixed_ports(spec));
    let automatic = spec.port_count().saturating_sub(fixed.count());
    let ports = choose_ports(&offered.minus(&fixed), automatic, failures).union(&fixed);
    if !offered.contains(&ports) || ports.count() < spec.port_count() {
        return None;
    }
    for entry in usable
        .iter()
        .filter(|entry| entry.name().as_str() == "ports")
    {
        if let Amount::Ranges(ranges) = entry.amount() {
            let part = ranges.minus(&ranges.minus(&ports));
            taken.insert(&entry.with_amount(Amount::Ranges(part)));
        }
    }
    *free -= &taken;
    Some(taken)
}

fn select_scalars(free: &Resources, amounts: &Quantities) -> Option<Resources> {
    let mut taken = Resources::new();
    for (name, amount) in amounts.iter() {
        let mut missing = amount;
        let (reserved, others): (Vec<_>, Vec<_>) = free
            .iter()
            .filter(|entry| entry.name() == name)
            .partition(|entry| !entry.is_unreserved());
        for entry in reserved.into_iter().chain(others) {
            let part = entry.scalar().unwrap_or_default().min(missing);
            taken.insert(&entry.with_amount(Amount::Scalar(part)));
            missing = missing.minus_clamped(part);
        }
        if missing > Scalar::ZERO {
            return None;
        }
    }
    Some(taken)
}

/// Returns `count` numbers, starting at an offset that differs for each number of failures.
fn choose_ports(free: &Ranges, count: u64, failures: u32) -> Ranges {
    // A prime that exceeds the number of ports visits every offset before it repeats one.
    const STRIDE: u64 = 104_729;
    let offset = (u64::from(failures) * STRIDE).checked_rem(free.count());
    let skipped = first(free, offset.unwrap_or(0));
    let upper = first(&free.minus(&skipped), count);
    upper.union(&first(&skipped, count - upper.count()))
}

/// Returns the lowest `count` numbers.
fn first(ranges: &Ranges, mut count: u64) -> Ranges {
    let mut parts = Vec::new();
    for (begin, end) in ranges.iter() {
        if count == 0 {
            break;
        }
        let length = count.min(end - begin + 1);
        parts.push((begin, begin + length - 1));
        count -= length;
    }
    Ranges::new(parts)
}

fn port_numbers(ports: &Ranges) -> Vec<u64> {
    ports.iter().flat_map(|(begin, end)| begin..=end).collect()
}

/// Orders a task's ports: the unnamed ones first, then the named ones by name.
fn assign_ports(spec: &Spec, resources: &Resources) -> AssignedPorts {
    let mut automatic = port_numbers(&resources.ports().minus(&fixed_ports(spec))).into_iter();
    let unnamed = automatic.by_ref().take(spec.ports as usize);
    let mut ports: AssignedPorts = unnamed.map(|number| (None, number)).collect();
    for (name, port) in &spec.named_ports {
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
        checked: info.health_check.is_some(),
        healthy: None,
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
        version: number_in(info, VERSION).unwrap_or(0),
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
        labels.push(label((&VERSION.to_owned(), &version.to_string())));
    }
    let index = job.instance_index(place.index);
    if index != place.index {
        labels.push(label((&INDEX.to_owned(), &index.to_string())));
    }
    if spec.every_agent {
        labels.push(label((&DRAIN_LAST_LABEL.to_owned(), &"true".to_owned())));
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
    TaskInfo {
        name: spec.name.clone(),
        task_id: id(&spec.name, place).into(),
        agent_id: agent.to_proto(),
        resources: resources.to_protos(),
        command: Some(command(spec, (place.job, index), &ports)),
        container: container::info(spec, &ports),
        health_check: health.map(|health| health_check(spec, health, &ports)),
        labels: (!labels.is_empty()).then_some(Labels { labels }),
        max_completion_time: spec.time_limit.map(|limit| limit.0.to_proto()),
        kill_policy: spec.stop_grace.map(|grace| KillPolicy {
            grace_period: Some(grace.0.to_proto()),
        }),
        discovery: (!spec.named_ports.is_empty()).then(|| discovery(spec, &ports)),
        ..TaskInfo::default()
    }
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

/// Returns the environment variable of a named port.
pub(crate) fn port_variable(name: &str) -> String {
    format!("PORT_{}", name.to_ascii_uppercase().replace('-', "_"))
}

/// Finds a port in the order of `$PORT0`, `$PORT1`, by its name or by such a variable.
pub(crate) fn port_position(spec: &Spec, port: &str) -> Option<usize> {
    let named = spec.named_ports.keys().position(|name| name == port);
    let numbered = || port.strip_prefix("PORT")?.parse().ok();
    let position = named.map(|at| at + spec.ports as usize).or_else(numbered);
    position.filter(|at| (*at as u64) < spec.port_count())
}

/// Builds a task's command and environment. The job's own `env` overrides the variables that are
/// set here.
fn command(spec: &Spec, (job, index): (JobId, Index), ports: &AssignedPorts) -> CommandInfo {
    let mut variables: BTreeMap<String, String> = BTreeMap::new();
    let own = [
        ("CAPROCK_JOB_ID", job.to_string()),
        ("CAPROCK_JOB_NAME", spec.name.clone()),
        ("CAPROCK_JOB_INDEX", index.to_string()),
        ("CAPROCK_JOB_COUNT", spec.count.to_string()),
    ];
    variables.extend(own.map(|(name, value)| (name.to_owned(), value)));
    variables.extend(
        spec.team()
            .map(|it| ("CAPROCK_TEAM".to_owned(), it.to_owned())),
    );
    if !spec.image_user {
        // The agent adds HOME, because only it knows the user's home directory.
        variables.extend(["USER", "LOGNAME"].map(|name| (name.to_owned(), spec.user.clone())));
    }
    for (number, port) in ports.iter().enumerate() {
        let named = port.0.as_deref().map(port_variable);
        for variable in named.into_iter().chain([format!("PORT{number}")]) {
            if spec.own_network().is_some() {
                variables.insert(format!("HOST_{variable}"), port.1.to_string());
            }
            variables.insert(variable, container::inner_port(spec, port).to_string());
        }
    }
    for (variable, port) in &spec.port_variables {
        if let Some(port) = port_position(spec, port).and_then(|at| ports.get(at)) {
            variables.insert(
                variable.clone(),
                container::inner_port(spec, port).to_string(),
            );
        }
    }
    if let Some(Ok(signal)) = spec.stop_signal.as_deref().map(signal_name) {
        variables.insert(container::STOP_SIGNAL.to_owned(), signal.to_owned());
    }
    variables.extend(spec.env.clone());
    variables.retain(|name, _| !spec.secrets.contains_key(name));
    let variable = |(name, value)| environment::Variable {
        name,
        value: Some(value),
        ..environment::Variable::default()
    };
    let uri = |fetch: &Fetch| command_info::Uri {
        // An agent that cannot verify checksums rejects this form instead of skipping the check.
        value: match &fetch.sha256 {
            Some(sha256) => format!("sha256:{sha256}:{}", fetch.uri),
            None => fetch.uri.clone(),
        },
        executable: fetch.executable.then_some(true),
        ..command_info::Uri::default()
    };
    let uses_entrypoint = spec.command.is_empty();
    let variables = variables.into_iter().map(variable);
    CommandInfo {
        value: (!uses_entrypoint).then(|| spec.command.clone()),
        shell: uses_entrypoint.then_some(false),
        arguments: spec.args.clone(),
        user: Some(spec.user.clone()).filter(|user| !user.is_empty()),
        environment: Some(Environment {
            variables: variables.chain(container::secret_variables(spec)).collect(),
        }),
        uris: spec.fetch.iter().map(uri).collect(),
    }
}

fn health_check(spec: &Spec, health: &Health, ports: &AssignedPorts) -> HealthCheck {
    let mut ports = ports.iter();
    let port = ports.find(|(name, _)| health.port.is_none() || *name == health.port);
    // Agents run checks in the container's network.
    let port = port.map_or(0, |port| container::inner_port(spec, port));
    let port = spec.fixed_health_port(health).map_or(port, u32::from);
    let http = health.http.as_ref().map(|path| HttpCheckInfo {
        port,
        path: Some(path.clone()),
        ..HttpCheckInfo::default()
    });
    let tcp = health.tcp.then(|| TcpCheckInfo {
        port,
        ..TcpCheckInfo::default()
    });
    let command = health.command.as_ref().map(|command| CommandInfo {
        value: Some(command.clone()),
        user: Some(spec.user.clone()).filter(|user| !user.is_empty() && !spec.image_user),
        ..CommandInfo::default()
    });
    let kind = match (&http, &tcp) {
        (Some(_), _) => health_check::Type::Http,
        (_, Some(_)) => health_check::Type::Tcp,
        _ => health_check::Type::Command,
    };
    HealthCheck {
        r#type: Some(kind as i32),
        delay_seconds: Some(0.0),
        interval_seconds: Some(health.interval.0.seconds_f64()),
        timeout_seconds: Some(health.timeout.0.seconds_f64()),
        grace_period_seconds: Some(health.grace.0.seconds_f64()),
        consecutive_failures: Some(health.failures),
        http,
        tcp,
        command,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_ids_round_trip() {
        let one = Place {
            job: JobId(17),
            index: Index(3),
            number: 2,
        };
        assert_eq!(id("nightly-report", &one), "nightly-report.17.3.2");
        assert_eq!(place("nightly-report.17.3.2"), Some(one));
        for foreign in ["17.3.2", "web.1", "a.b.c.d", ""] {
            assert_eq!(place(foreign), None, "{foreign}");
        }
    }

    #[test]
    fn each_retry_gets_another_port() {
        let free = Ranges::new([(10, 13), (20, 25)]);
        let chosen = (0..10).map(|failures| choose_ports(&free, 1, failures));
        assert_eq!(
            chosen.fold(Ranges::default(), |all, one| all.union(&one)),
            free
        );
        assert_eq!(choose_ports(&free, 10, 3), free);
    }

    #[test]
    fn reserved_resources_are_taken_first_and_atomically() {
        let text = "cpus(jobs):1;cpus:4;mem:100;ports:[10-11,20-29]";
        let mut free = Resources::parse(text, "*").unwrap();
        let mut spec = Spec::new("a", "true");
        (spec.cpus, spec.mem.0, spec.ports) = (2.0, 50.0, 3);
        let taken = take(&mut free, &spec, 0).unwrap();
        let expected = Resources::parse("cpus(jobs):1;cpus:1;mem:50;ports:[10-11,20-20]", "*");
        assert_eq!(taken, expected.unwrap());
        let left = free.clone();
        spec.mem.0 = 51.0;
        assert!(take(&mut free, &spec, 0).is_none());
        (spec.mem.0, spec.ports) = (50.0, 10);
        assert!(take(&mut free, &spec, 0).is_none());
        assert_eq!(free, left);
    }
}
