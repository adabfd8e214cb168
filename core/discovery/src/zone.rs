//! What each name in the cluster's domain stands for. The names are those of Mesos-DNS
//! (records/generator.go), except for the targets of SRV records and the names of instances.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use caprock_model::job_task::JobTaskId;

use crate::holders::BY_PRINCIPAL;
use crate::name::{self, Key};
use crate::ordinals::Kind;
use crate::view::{Port, State};
use crate::{Catalog, Entry};

/// The maximum number of records in an answer. This many SRV records fit into one TCP message.
pub(crate) const RECORDS_MAX: usize = 500;
/// The label below which every IP address has a name. A name that encodes its address still
/// resolves when a client has cached the SRV record of an instance that has left since.
pub(crate) const ADDRESSES: &str = "addr";
/// The name of the name servers.
pub(crate) const SERVER: &str = "ns1";
/// Mesos-DNS' label for the addresses and ports of agents.
const AGENTS: &str = "slave";

/// Returns whether a label directly below the domain is unavailable to frameworks.
pub(crate) fn is_reserved(label: &str) -> bool {
    [
        name::JOBS,
        BY_PRINCIPAL,
        ADDRESSES,
        SERVER,
        AGENTS,
        "leader",
    ]
    .contains(&label)
        || label.strip_prefix("master").is_some_and(is_number)
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// What a master knows about the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Cluster<'a> {
    pub catalog: &'a Catalog,
    /// The `host:port` of each master.
    pub masters: &'a [String],
    /// The `host:port` of the leader, if there is one.
    pub leader: Option<&'a str>,
}

/// The data of a name that exists. Hosts are IP addresses or host names.
#[derive(Debug, Default)]
pub(crate) struct Node {
    /// The hosts for A and AAAA records.
    pub hosts: Vec<String>,
    /// The hosts and ports for SRV records.
    pub endpoints: Vec<(String, u16)>,
}

impl Node {
    fn with_hosts<'a>(hosts: impl IntoIterator<Item = &'a str>) -> Self {
        Self {
            hosts: hosts.into_iter().map(str::to_owned).collect(),
            endpoints: Vec::new(),
        }
    }

    fn with_hosts_of<'a>(addresses: impl IntoIterator<Item = &'a str>) -> Self {
        Self::with_hosts(addresses.into_iter().map(|it| name::split_address(it).0))
    }

    fn with_endpoints<'a>(addresses: impl IntoIterator<Item = &'a str>) -> Self {
        let addresses = addresses.into_iter().map(name::split_address);
        let endpoints = addresses.filter_map(|(host, port)| Some((host.to_owned(), port?)));
        Self {
            hosts: Vec::new(),
            endpoints: endpoints.collect(),
        }
    }
}

impl Cluster<'_> {
    /// Looks up lowercase labels that are relative to the domain. A name that only has names below
    /// it exists too, because resolvers take NXDOMAIN to cover the whole subtree (RFC 8020).
    pub(crate) fn lookup(&self, labels: &[&str]) -> Option<Node> {
        self.infrastructure(labels).or_else(|| match labels {
            [rest @ .., AGENTS] => self.tasks(rest, true),
            // `0.db.jobs` is never a name of a team `db`, which could otherwise stand in for an
            // instance of the default team's service while that is down.
            [index, _, name::JOBS] if is_number(index) => {
                self.instance(labels).or_else(|| self.batch_task(labels))
            }
            [index, _, _, name::JOBS] if is_number(index) => self
                .instance(labels)
                .or_else(|| self.tasks(labels, false))
                .or_else(|| self.batch_task(labels)),
            _ => self
                .tasks(labels, false)
                .or_else(|| self.above_unlisted(labels)),
        })
    }

    /// Looks up `INDEX.SERVICE.jobs` or `INDEX.SERVICE.TEAM.jobs`, whether the instance is ready or
    /// not. Of two tasks, the successor has the name, because it may need it to become ready.
    fn instance(&self, labels: &[&str]) -> Option<Node> {
        let (index, service) = labels.split_first()?;
        let (key, index, catalog) = (key_of(service), index.parse().ok()?, self.catalog);
        let has_name = catalog.has_dns_name(&key);
        let mut tasks = catalog.ordinals.at(&key, Kind::Instance, index);
        tasks.retain(|it| has_name(it));
        tasks.extend(catalog.ordinals.at(&key, Kind::UnreachableInstance, index));
        self.latest_task(tasks.into_iter())
    }

    /// Looks up the same names for batch jobs. The oldest one has them, unless a service does.
    fn batch_task(&self, labels: &[&str]) -> Option<Node> {
        let (index, name) = labels.split_first()?;
        let (key, index, ordinals) = (key_of(name), index.parse().ok()?, &self.catalog.ordinals);
        let mut tasks = ordinals.named(&key, Kind::Batch);
        let oldest = tasks.find(|it| it.may_run(self.catalog.registry()))?.job?;
        let has_instances = ordinals.named(&key, Kind::Instance).next().is_some();
        if has_instances || self.catalog.unlisted.is_service(&key) {
            return None;
        }
        self.latest_task(ordinals.of_job((&key, Kind::Batch), oldest, index))
    }

    /// Returns the addresses of the task that has the name of an index, among those with the index.
    fn latest_task<'a>(&self, tasks: impl Iterator<Item = &'a Entry>) -> Option<Node> {
        let tasks = tasks.filter_map(|entry| {
            let JobTaskId { attempt, .. } = JobTaskId::parse(&entry.instance.task_id)?;
            let stays = entry.instance.state != State::Stopping;
            let rank = (stays, entry.is_reachable, entry.job?, attempt);
            entry
                .may_run(self.catalog.registry())
                .then_some((rank, entry))
        });
        let (_, entry) = tasks.max_by_key(|(rank, _)| *rank)?;
        let addresses = entry.addresses.iter().filter(|_| !entry.awaits_address);
        Some(Node::with_hosts(addresses.map(String::as_str)))
    }

    /// Returns an empty node if only the names of single tasks are below a name.
    fn above_unlisted(&self, labels: &[&str]) -> Option<Node> {
        let key = key_of(labels);
        let mut below = self.catalog.unlisted.starting_with(&key);
        let exists = below.any(|it| it.may_run(self.catalog.registry()));
        exists.then(Node::default)
    }

    fn infrastructure(&self, labels: &[&str]) -> Option<Node> {
        let mut masters = self.masters.iter().map(String::as_str);
        let agents = || {
            let agents = self.catalog.registry().agents();
            let reachable = agents.filter(|agent| agent.is_reachable());
            reachable.take(RECORDS_MAX).map(|agent| &*agent.address)
        };
        Some(match *labels {
            [] | [ADDRESSES | "_tcp" | "_udp"] => Node::default(),
            ["leader"] => Node::with_hosts_of(self.leader),
            ["master" | SERVER] => Node::with_hosts_of(masters),
            [AGENTS] => Node::with_hosts_of(agents()),
            ["_leader", "_tcp" | "_udp"] => Node::with_endpoints(self.leader),
            ["_master", "_tcp" | "_udp"] => Node::with_endpoints(masters),
            ["_slave", "_tcp"] => Node::with_endpoints(agents()),
            [address, ADDRESSES] => Node::with_hosts([&*parse_address(address)?.to_string()]),
            [master] => {
                let position = master.strip_prefix("master")?.parse().ok()?;
                Node::with_hosts_of([masters.nth(position)?])
            }
            _ => return None,
        })
    }

    /// Looks up `TASK.FRAMEWORK`, `_TASK._PROTOCOL.FRAMEWORK` or `_PORT._TASK._PROTOCOL.FRAMEWORK`.
    fn tasks(&self, labels: &[&str], on_agents: bool) -> Option<Node> {
        let prefixed = labels.iter().map_while(|label| label.strip_prefix('_'));
        let prefixed: Vec<&str> = prefixed.collect();
        let mut key = key_of(&labels[prefixed.len()..]);
        let (port, task, protocol) = match prefixed[..] {
            [] => return self.hosts(key, on_agents),
            ["tcp" | "udp"] => return self.catalog.has_names_from(&key).then(Node::default),
            [task, protocol] => (None, task, protocol),
            [port, task, protocol] => (Some(port.replace('_', "-")), task, protocol),
            _ => return None,
        };
        key.extend(key_of(&[task]));
        // Without ready instances, the name does not exist. HAProxy takes an empty answer for a
        // failure of the server, and would keep using ports that other tasks get later.
        let mut node = None;
        for entry in self.catalog.in_dns(key) {
            let found = endpoints(entry, on_agents, port.as_deref(), protocol);
            if entry.is_healthy() && !found.is_empty() {
                let node: &mut Node = node.get_or_insert_default();
                node.endpoints.extend(found);
            }
        }
        node
    }

    fn hosts(&self, key: Key, on_agents: bool) -> Option<Node> {
        if !self.catalog.has_names_from(&key) {
            return None;
        }
        let is_service = self.catalog.at(key.clone()).any(|it| it.job.is_some());
        let healthy = self
            .catalog
            .in_dns(key.clone())
            .filter(|it| it.is_healthy());
        let hosts = healthy.flat_map(|entry| match on_agents {
            true => std::slice::from_ref(&entry.agent_address),
            false => &entry.addresses[..],
        });
        // In a team, a framework can have the name of a service.
        let schedulers = self
            .catalog
            .schedulers_at(key)
            .filter(|_| !on_agents && !is_service);
        Some(Node::with_hosts(
            hosts.map(String::as_str).chain(schedulers),
        ))
    }
}

/// Builds the key for these labels. A job's name may contain underscores, although its DNS label
/// has hyphens instead.
fn key_of(labels: &[&str]) -> Key {
    labels.iter().rev().map(|it| it.replace('_', "-")).collect()
}

fn endpoints(
    entry: &Entry,
    on_agents: bool,
    port_name: Option<&str>,
    protocol: &str,
) -> Vec<(String, u16)> {
    let is_generic = matches!(protocol, "tcp" | "udp");
    if on_agents {
        let ports = entry.agent_ports.iter();
        let ports = ports.filter(|_| is_generic && port_name.is_none());
        return ports.map(|n| (entry.agent_address.clone(), *n)).collect();
    }
    let matches = |port: &&Port| {
        // Marathon writes `tcp,udp` for a port that uses both protocols.
        let speaks = |all: &str| all.split(',').any(|one| name::label(one) == protocol);
        let label = port.name.as_deref().map(name::label);
        port.protocol.as_deref().map_or(is_generic, speaks)
            && (port_name.is_none() || label.as_deref() == port_name)
    };
    let instance = &entry.instance;
    let ports = instance.ports.iter().filter(matches);
    ports
        .map(|it| (instance.address.clone(), it.number))
        .collect()
}

/// Returns the label of an address below [`ADDRESSES`]: `10-0-0-1`, or 32 hexadecimal digits.
pub(crate) fn address_label(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => address.to_string().replace('.', "-"),
        IpAddr::V6(address) => format!("{:032x}", address.to_bits()),
    }
}

fn parse_address(label: &str) -> Option<IpAddr> {
    if label.len() == 32 {
        let bits = u128::from_str_radix(label, 16).ok()?;
        return Some(Ipv6Addr::from_bits(bits).into());
    }
    let address: Ipv4Addr = label.replace('-', ".").parse().ok()?;
    Some(address.into())
}
