//! What one task contributes to discovery: its name, address, ports and health.

use std::collections::BTreeMap;

use caprock_model::job_task::{JobTaskId, is_confidential_label};
use caprock_proto::mesos::v1::{NetworkInfo, TaskInfo, TaskState};
use caprock_registry::readiness::{Check, Facts, Reason};
use caprock_registry::{Agent, Framework, Task};

use crate::holders::Holder;
use crate::name::{self, Key};
use crate::view::{Instance, Port, State};

/// A task opts out of discovery by setting this label to `false`.
pub(crate) const DISCOVERY_LABEL: &str = "caprock_discovery";
/// Networks whose addresses are only valid on their agent.
const LOCAL_NETWORKS: [&str; 4] = ["bridge", "default", "host", "mesos-bridge"];
/// Limits the ports listed per task, because a task can hold all the ports of its agent.
const PORTS_MAX: usize = 100;

/// A task in the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The name in its team: that of a job, or `TASK.FRAMEWORK`.
    pub service: String,
    /// `None` is the default team.
    pub team: Option<String>,
    pub instance: Instance,
    /// The user that runs the task, for ACLs.
    pub user: String,
    /// The user of the task's framework, for ACLs. It is `None` for jobs, which only `view_tasks`
    /// protects.
    pub framework_user: Option<String>,
    pub(crate) key: Key,
    /// The ID of its job, if it has one.
    pub(crate) job: Option<u64>,
    pub(crate) is_batch: bool,
    /// Whether its agent is reachable.
    pub(crate) is_reachable: bool,
    /// `instance.address`, followed by the other addresses of its container.
    pub(crate) addresses: Vec<String>,
    /// Whether its container will get an address of its own, which is not known yet.
    pub(crate) awaits_address: bool,
    pub(crate) agent_address: String,
    pub(crate) agent_ports: Vec<u16>,
    /// Whether it was ready when its agent stopped answering, and so may still be serving.
    pub(crate) is_last_resort: bool,
}

impl Entry {
    /// Builds the entry, or returns `None` for a task that is terminal, has opted out, or is a
    /// batch task without named ports.
    pub(crate) fn of(
        framework: &Framework,
        holder: &Holder,
        task: &Task,
        agent: &Agent,
        is_agent_silent: bool,
    ) -> Option<Self> {
        if task.has_ended() {
            return None;
        }
        let job = framework.job_task(task);
        let is_batch = job.as_ref().is_some_and(|it| !it.is_instance());
        // Most batch tasks need not be decoded. The ports of a group belong to its executor.
        if is_batch && !task.group && task.resources.ports().is_empty() {
            return None;
        }
        let info = task.info.without_resources();
        if is_batch && !has_named_port(&info) {
            return None;
        }
        let labels = labels(&info);
        let is_job = job.is_some();
        if labels.get(DISCOVERY_LABEL).is_some_and(|it| it == "false") {
            return None;
        }
        let task_name = task_name(&info)?;
        let team = job.as_ref().map_or(&holder.team, |it| &it.team).as_deref();
        let key = match is_job {
            true => name::job_key(task_name, team),
            false => [&holder.key[..], &[name::label(task_name)]].concat(),
        };

        let agent_address = name::split_address(&agent.address).0.to_owned();
        let agent_ports = agent_ports(task);
        let networks = networks(task);
        let mappings = port_mappings(&info, &networks);
        let mut addresses = match mappings.is_empty() {
            true => container_addresses(&networks),
            false => Vec::new(),
        };
        let awaits_address =
            addresses.is_empty() && mappings.is_empty() && joins_routed_network(&info);
        if addresses.is_empty() {
            addresses.push(agent_address.clone());
        }
        // Only the agents of jobs are watched, and frameworks decide for themselves.
        let has_contact = !(is_job && is_agent_silent);
        let facts = facts(framework, task, &info, is_job);
        let unready = Facts {
            has_contact,
            ..facts
        }
        .unready()
        .map(|it| it.reason);
        Some(Self {
            service: match is_job {
                true => task_name.to_owned(),
                false => name::text_of(&key[team.map_or(0, |it| name::team_key(it).len())..]),
            },
            team: team.map(str::to_owned),
            instance: Instance {
                task_id: task.id.to_string(),
                framework: holder.name.clone(),
                agent_id: agent.id.to_string(),
                hostname: agent.info.hostname.clone(),
                address: addresses[0].clone(),
                dns_name: name::instance_name(&task.id, team).filter(|_| is_job),
                ports: ports(&info, &agent_ports, &mappings),
                state: State::of(unready),
                unready_reason: unready.map(|it| it.as_str().to_owned()),
                labels,
            },
            user: user(&info).unwrap_or(&holder.user).to_owned(),
            framework_user: (!is_job).then(|| holder.user.clone()),
            key,
            job: is_job.then(|| JobTaskId::parse(&task.id).map_or(u64::MAX, |it| it.job)),
            is_batch,
            is_reachable: agent.is_reachable(),
            addresses,
            awaits_address,
            agent_address,
            agent_ports,
            is_last_resort: !has_contact && facts.unready().is_none(),
        })
    }

    /// Returns whether clients should use this instance.
    pub fn is_healthy(&self) -> bool {
        self.instance.state == State::Healthy
    }
}

/// Returns whether a task publishes a port with a name, which gives a batch task a DNS name.
pub fn has_named_port(info: &TaskInfo) -> bool {
    let published = info.discovery.iter().flat_map(|it| &it.ports);
    published
        .flat_map(|it| &it.ports)
        .any(|it| it.name.is_some())
}

fn labels(info: &TaskInfo) -> BTreeMap<String, String> {
    let labels = info.labels.iter().flat_map(|labels| &labels.labels);
    let labels = labels.filter(|label| !is_confidential_label(&label.key));
    let labels = labels.map(|label| (label.key.clone(), label.value().to_owned()));
    labels.collect()
}

/// Returns the name that a task publishes, or else its own name, unless both are empty.
fn task_name(info: &TaskInfo) -> Option<&str> {
    let published = info.discovery.as_ref().and_then(|it| it.name.as_deref());
    let mut names = published.into_iter().chain([info.name.as_str()]);
    names.find(|name| !name.is_empty())
}

/// Returns the ports that a task holds on its agent.
fn agent_ports(task: &Task) -> Vec<u16> {
    let ranges = task.resources.ports();
    let numbers = ranges.iter().flat_map(|(begin, end)| begin..=end);
    let numbers = numbers.take(PORTS_MAX).filter_map(|n| n.try_into().ok());
    numbers.collect()
}

/// Returns what decides whether a task is ready, as long as its agent answers.
fn facts<'a>(framework: &'a Framework, task: &Task, info: &TaskInfo, is_job: bool) -> Facts<'a> {
    Facts {
        state: state(task),
        is_killed: task.kill.is_some(),
        has_contact: true,
        check: check(task, info),
        sidecar: is_job.then(|| failing_sidecar(framework, task)).flatten(),
    }
}

fn user(info: &TaskInfo) -> Option<&str> {
    let of_executor = info.executor.as_ref().and_then(|it| it.command.as_ref());
    let mut commands = info.command.iter().chain(of_executor);
    commands.find_map(|command| command.user.as_deref())
}

impl State {
    fn of(unready: Option<Reason>) -> Self {
        match unready {
            None => Self::Healthy,
            Some(Reason::Starting) => Self::Starting,
            Some(Reason::CheckFailing | Reason::SidecarFailing | Reason::NoContact) => {
                Self::Unhealthy
            }
            Some(Reason::Stopping) => Self::Stopping,
        }
    }
}

/// Returns the result in the latest `TASK_RUNNING` status, if there is one. The cause is left out,
/// because discovery does not show it.
fn last_check(task: &Task) -> Option<Check<'static>> {
    let mut statuses = task.statuses.iter();
    let running = statuses.rfind(|status| status.state() == TaskState::TaskRunning)?;
    Some(Check {
        healthy: running.healthy,
        cause: "",
    })
}

/// Returns the state that counts. A task runs only when that status, with its addresses, is stored.
fn state(task: &Task) -> TaskState {
    match (task.latest_state, last_check(task)) {
        (TaskState::TaskKilling, _) => TaskState::TaskKilling,
        (_, Some(_)) => TaskState::TaskRunning,
        (_, None) => TaskState::TaskStarting,
    }
}

/// A custom executor may report its health although the task has no health check.
fn check(task: &Task, info: &TaskInfo) -> Option<Check<'static>> {
    let check = last_check(task).unwrap_or_default();
    (info.health_check.is_some() || check.healthy.is_some()).then_some(check)
}

fn failing_sidecar<'a>(framework: &'a Framework, main: &Task) -> Option<(&'a str, Check<'a>)> {
    let sidecars = framework.sidecars_of(&main.id);
    let mut checks = sidecars.filter_map(|(name, task)| Some((name, last_check(task)?)));
    checks.find(|(_, check)| check.fails())
}

/// Returns the networks in the latest status that names any.
fn networks(task: &Task) -> Vec<NetworkInfo> {
    let statuses = task.statuses.iter().rev();
    let containers = statuses.filter_map(|status| status.whole().container_status);
    let mut networks = containers.map(|container| container.network_infos);
    networks.find(|all| !all.is_empty()).unwrap_or_default()
}

/// Returns whether other hosts can reach the addresses of a network.
fn is_routed(network: &NetworkInfo) -> bool {
    network.name.is_some() && !LOCAL_NETWORKS.contains(&network.name())
}

/// A task with sidecars has the networks of its executor.
fn joins_routed_network(info: &TaskInfo) -> bool {
    let of_executor = info.executor.iter().flat_map(|it| &it.container);
    let containers = info.container.iter().chain(of_executor);
    containers.flat_map(|it| &it.network_infos).any(is_routed)
}

/// Returns the task's addresses on networks that other hosts can reach.
fn container_addresses(networks: &[NetworkInfo]) -> Vec<String> {
    let networks = networks.iter().filter(|it| is_routed(it));
    let addresses = networks.flat_map(|network| &network.ip_addresses);
    addresses.filter_map(|it| it.ip_address.clone()).collect()
}

/// Returns pairs of a container port and a host port. The status comes first, because it has the
/// ports that the agent chose for a host port of 0.
fn port_mappings(info: &TaskInfo, networks: &[NetworkInfo]) -> Vec<(u32, u32)> {
    let container = info.container.as_ref();
    let requested = container.into_iter().flat_map(|it| &it.network_infos);
    let of_networks = networks.iter().chain(requested);
    let of_networks = of_networks.flat_map(|network| &network.port_mappings);
    let of_docker = container.and_then(|container| container.docker.as_ref());
    let of_docker = of_docker.into_iter().flat_map(|it| &it.port_mappings);
    of_networks
        .map(|mapping| (mapping.container_port, mapping.host_port))
        .chain(of_docker.map(|mapping| (mapping.container_port, mapping.host_port)))
        .collect()
}

/// Returns the ports of the task's `DiscoveryInfo`, or else those of its resources.
fn ports(info: &TaskInfo, agent_ports: &[u16], mappings: &[(u32, u32)]) -> Vec<Port> {
    let published = info.discovery.as_ref().and_then(|it| it.ports.as_ref());
    let published = published.map_or(&[][..], |ports| &ports.ports);
    if published.is_empty() {
        let unnamed = |number: &u16| Port {
            name: None,
            number: *number,
            protocol: None,
        };
        return agent_ports.iter().map(unnamed).collect();
    }
    let on_agent = |number: u32| {
        if mappings.is_empty() || agent_ports.iter().any(|port| u32::from(*port) == number) {
            return Some(number);
        }
        // In a task group, the executor may hold the agent's ports instead of the task.
        let is_mapped = |(_, outside): &&(u32, u32)| *outside == number;
        let mapping = mappings.iter().find(|(inside, _)| *inside == number);
        let mapping = mapping.or_else(|| mappings.iter().find(is_mapped));
        mapping.map(|(_, outside)| *outside)
    };
    let ports = published.iter().take(PORTS_MAX).filter_map(|port| {
        let number = u16::try_from(on_agent(port.number)?).ok();
        Some(Port {
            name: port.name.clone().filter(|name| !name.is_empty()),
            number: number.filter(|number| *number != 0)?,
            protocol: port.protocol.clone().filter(|name| !name.is_empty()),
        })
    });
    ports.collect()
}
