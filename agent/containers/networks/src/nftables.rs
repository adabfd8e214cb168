//! Finds out whether a firewall that was written with `nft` blocks the built-in network. A packet
//! must pass every table, so no rule of the agent can override it.
//!
//! Rules cannot be judged by reading them. They are copied to an empty host with the same link and
//! addresses, where real connections are tried through the real plugins.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ipnet::Ipv4Net;
use serde::Deserialize;

use crate::error::Error;
use crate::etc::Host;
use crate::firewall::require_success;
use crate::plugin::program_path;
use crate::record::Record;
use crate::rehearsal::{failed, on_bridge};
use crate::uplink::Uplink;
use crate::{NAMESPACE, Network, Networks, Peers, PortMapping, Protocol, Request};
use crate::{blocking, bridge, containers_in, namespace};

/// A new link may lose the first packets.
const FIRST_TIMEOUT: Duration = Duration::from_secs(15);
/// The kernel completes a handshake by itself, so a busy machine does not need longer.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The first port that an agent offers by default.
const USUAL_PORT: u16 = 31_000;
const HTTPS: u16 = 443;

/// Traffic of the built-in network that the host's firewall does not let through.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blockage {
    pub cause: String,
    pub remedy: String,
    /// Whether published ports work. An operator may forbid outbound connections on purpose.
    pub is_only_outbound: bool,
}

/// The previous result, which is reused until the rules or the ports change.
#[derive(Debug, Default)]
pub struct LastTest(Option<(Test, Option<Blockage>)>);

/// A container whose connections are tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Sample {
    host_port: u16,
    container_port: u16,
    is_closed: bool,
}

/// Everything that the result depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Test {
    /// The chains that filter forwarded packets, as `nft` names them.
    chains: Vec<String>,
    /// Their tables, as input for `nft`.
    rules: String,
    /// The other links that the rules name. They must exist for the rules to load.
    links: Vec<String>,
    uplink: Uplink,
    subnet: Ipv4Net,
    samples: Vec<Sample>,
    tries_outbound: bool,
}

/// The output of `nft --json list chains`.
#[derive(Debug, Deserialize)]
struct Listing {
    nftables: Vec<Entry>,
}

#[derive(Debug, Deserialize)]
struct Entry {
    chain: Option<Chain>,
}

#[derive(Debug, Deserialize)]
struct Chain {
    family: String,
    table: String,
    name: String,
    hook: Option<String>,
}

impl Chain {
    /// Returns whether it filters forwarded packets, and the agent does not open it by itself.
    fn is_foreign(&self) -> bool {
        self.hook.as_deref() == Some("forward")
            && ["ip", "inet"].contains(&self.family.as_str())
            && self.table != "firewalld"
            && !is_of_iptables(&self.family, &self.table, &self.name)
    }
}

/// `iptables` keeps its chains in nftables too, and an operator may add others to its tables.
fn is_of_iptables(family: &str, table: &str, chain: &str) -> bool {
    family == "ip"
        && ["filter", "mangle", "security"].contains(&table)
        && (["INPUT", "FORWARD", "OUTPUT"].contains(&chain)
            || ["CNI-", "CAPROCK-", "DOCKER"]
                .iter()
                .any(|it| chain.starts_with(it)))
}

/// Returns a listed table under another name, and without the chains of `iptables`.
fn copy_of(listed: &str, family: &str, table: &str) -> String {
    let mut lines = vec![format!("table {family} copy_of_{table} {{")];
    let mut is_skipped = false;
    for line in listed
        .lines()
        .skip_while(|it| !it.starts_with("table "))
        .skip(1)
    {
        if let Some(chain) = line.strip_prefix("\tchain ") {
            is_skipped = is_of_iptables(family, table, chain.trim_end_matches(" {"));
        }
        if !is_skipped {
            lines.push(line.to_owned());
        }
        is_skipped &= line != "\t}";
    }
    lines.join("\n") + "\n"
}

impl Networks {
    /// Tries connections in both directions, for a confined and an unconfined container.
    pub async fn test_firewall(&self) -> Result<Option<Blockage>, Error> {
        let sample = |port, is_closed| Sample {
            host_port: port,
            container_port: port,
            is_closed,
        };
        let samples = vec![sample(USUAL_PORT, true), sample(USUAL_PORT + 1, false)];
        match self.prepare_test(samples, true).await? {
            Some(test) => self.run_test(test).await,
            None => Ok(None),
        }
    }

    /// Tries the lowest port that running containers have published, for each kind of link.
    /// Outbound connections are not tried, because an operator may forbid them on purpose.
    pub async fn test_published_ports(
        &self,
        last: &mut LastTest,
    ) -> Result<Option<Blockage>, Error> {
        let this = self.clone();
        let samples = blocking(move || this.samples()).await?;
        let samples = samples.map_err(|error| Error::io("list attached containers", error))?;
        if samples.is_empty() {
            return Ok(None);
        }
        let Some(test) = self.prepare_test(samples, false).await? else {
            return Ok(None);
        };
        if let Some((previous, blockage)) = &last.0
            && *previous == test
        {
            return Ok(blockage.clone());
        }
        let result = self.run_test(test.clone()).await;
        // Rules that cannot be copied are reported once, and not tried again and again.
        last.0 = Some((test, result.as_ref().ok().cloned().flatten()));
        result
    }

    fn samples(&self) -> io::Result<Vec<Sample>> {
        let records = self.attached_records(&containers_in(&self.shared.settings.state_dir)?);
        let all: BTreeSet<Sample> = records
            .iter()
            .filter(|record| self.built_in_subnet(record).is_some())
            .flat_map(published)
            .collect();
        let lowest = |is_closed| all.iter().find(|it| it.is_closed == is_closed).copied();
        Ok([true, false].into_iter().filter_map(lowest).collect())
    }

    /// Returns `None` if the host has no such firewall, or no link to other machines.
    async fn prepare_test(
        &self,
        samples: Vec<Sample>,
        tries_outbound: bool,
    ) -> Result<Option<Test>, Error> {
        let chains = self.foreign_chains().await?;
        if chains.is_empty() {
            return Ok(None);
        }
        let bridge = &self.shared.settings.bridge;
        let routes = bridge::routes().map_err(Error::Routes)?;
        let Some(uplink) = Uplink::find(&routes, &bridge.device) else {
            return Ok(None);
        };
        let tables: BTreeSet<_> = chains.iter().map(|it| (&it.family, &it.table)).collect();
        let mut rules = String::new();
        for (family, table) in tables {
            let listed = self
                .nft(&["--stateless", "list", "table", family, table])
                .await?;
            rules += &copy_of(&listed, family, table);
        }
        let mut links = links_in(&rules).map_err(failed)?;
        links.retain(|it| ![uplink.device.as_str(), "lo"].contains(&it.as_str()));
        let name = |it: &Chain| format!("{} {} {}", it.family, it.table, it.name);
        Ok(Some(Test {
            chains: chains.iter().map(name).collect(),
            rules,
            links,
            uplink,
            subnet: bridge.choose(&routes, &Host::read(false).name_servers())?,
            samples,
            tries_outbound,
        }))
    }

    async fn foreign_chains(&self) -> Result<Vec<Chain>, Error> {
        let listed = match self.run("nft", &["--json", "list", "chains"]).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            listed => listed.map_err(|error| Error::io("run nft", error))?,
        };
        let listing: Listing = serde_json::from_str(&require_success("nft", &listed)?)
            .map_err(|error| Error::io("read the output of nft", io::Error::from(error)))?;
        let chains = listing.nftables.into_iter().filter_map(|it| it.chain);
        Ok(chains.filter(Chain::is_foreign).collect())
    }

    async fn nft(&self, arguments: &[&str]) -> Result<String, Error> {
        let output = self.run("nft", arguments).await;
        require_success("nft", &output.map_err(|error| Error::io("run nft", error))?)
    }

    async fn run_test(&self, test: Test) -> Result<Option<Blockage>, Error> {
        let mut settings = self.shared.settings.clone();
        settings.bridge.subnet = Some(test.subnet);
        Self::apart(settings, async move |networks: Self| {
            test.run(&networks).await
        })
        .await
    }
}

/// Returns the TCP ports that a container has published on all addresses of the host.
fn published(record: &Record) -> Vec<Sample> {
    let plugins = record.networks.iter().flat_map(|it| &it.plugins);
    plugins
        .filter_map(|it| it.get("runtimeConfig")?["portMappings"].as_array())
        .flatten()
        .filter(|it| it["protocol"] == "tcp" && it["hostIP"].as_str().is_none_or(str::is_empty))
        .filter_map(|it| {
            Some(Sample {
                host_port: it["hostPort"].as_u64()?.try_into().ok()?,
                container_port: it["containerPort"].as_u64()?.try_into().ok()?,
                is_closed: record.is_closed(),
            })
        })
        .collect()
}

/// Returns the host's links whose names appear in the rules.
fn links_in(rules: &str) -> io::Result<Vec<String>> {
    let words: BTreeSet<&str> = rules.split([' ', '"', ',', '\n']).collect();
    let all = fs::read_to_string("/proc/thread-self/net/dev")?;
    let names = all
        .lines()
        .filter_map(|it| Some(it.split_once(':')?.0.trim()));
    Ok(names
        .filter(|it| words.contains(it))
        .map(str::to_owned)
        .collect())
}

/// A connection that must succeed.
struct Connection {
    is_outbound: bool,
    /// The namespace of the client.
    from: PathBuf,
    to: SocketAddr,
}

impl Connection {
    /// The outer error is that of the test, and the inner one that of the connection.
    fn attempt(&self, timeout: Duration) -> Result<io::Result<TcpStream>, Error> {
        let connect = || Ok(TcpStream::connect_timeout(&self.to, timeout));
        namespace::enter(&self.from, connect).map_err(failed)
    }
}

impl Test {
    /// Runs on an empty host, whose thread may block.
    async fn run(&self, networks: &Networks) -> Result<Option<Blockage>, Error> {
        let unconnected = Request {
            network: Network::None,
            ..Request::default()
        };
        let neighbour = start(networks, "neighbour", &unconnected).await?;
        let mut listeners = vec![listen(&neighbour, HTTPS)?];
        let mut connections = Vec::new();
        for (index, sample) in self.samples.iter().enumerate() {
            let container = start(networks, &format!("test{index}"), &sample.request()).await?;
            listeners.push(listen(&container, sample.container_port)?);
            connections.push(Connection {
                is_outbound: false,
                from: neighbour.clone(),
                to: SocketAddr::new(self.uplink.address, sample.host_port),
            });
            connections.extend(self.tries_outbound.then(|| Connection {
                is_outbound: true,
                from: container,
                to: SocketAddr::new(IpAddr::V4(self.uplink.neighbour), HTTPS),
            }));
        }
        connections.sort_by_key(|it| it.is_outbound);
        self.create_links(&neighbour).map_err(failed)?;
        // The firewall is to blame only for what works without it.
        for connection in &connections {
            connection.attempt(FIRST_TIMEOUT)?.map_err(failed)?;
        }
        let file = networks.shared.settings.state_dir.with_file_name("rules");
        fs::write(&file, &self.rules).map_err(failed)?;
        networks.nft(&["--file", &file.to_string_lossy()]).await?;
        for connection in &connections {
            if connection.attempt(TIMEOUT)?.is_err() {
                return Ok(Some(self.blockage(connection)));
            }
        }
        Ok(None)
    }

    fn create_links(&self, neighbour: &Path) -> io::Result<()> {
        let device = self.uplink.device.as_str();
        let namespace = neighbour.to_string_lossy();
        let peer = ["peer", "name", "uplink", "netns", &namespace];
        ip(&[
            &["link", "add", "name", device, "type", "veth"][..],
            &peer[..],
        ]
        .concat())?;
        let (near, far) = (
            self.uplink.address.to_string(),
            self.uplink.neighbour.to_string(),
        );
        let raise = |device: &str, own: &str, other: &str| {
            ip(&["address", "add", own, "peer", other, "dev", device])?;
            ip(&["link", "set", "dev", device, "up"])
        };
        raise(device, &near, &far)?;
        namespace::enter(neighbour, || raise("uplink", &far, &near))?;
        let existing = links_in(&self.rules)?;
        for link in self.links.iter().filter(|it| !existing.contains(it)) {
            ip(&["link", "add", "name", link, "type", "bridge"])?;
        }
        Ok(())
    }

    fn blockage(&self, connection: &Connection) -> Blockage {
        let blocked = match connection.is_outbound {
            true => "connections from containers to other machines".to_owned(),
            false => format!("connections to the published port {}", connection.to.port()),
        };
        let (chains, subnet) = (self.chains.join("' or '"), self.subnet);
        Blockage {
            cause: format!("the nftables chain '{chains}' blocks {blocked}"),
            remedy: format!(
                "begin that chain with the rules `ip saddr {subnet} accept` and \
                 `ip daddr {subnet} ct status snat,dnat accept`, usually in /etc/nftables.conf"
            ),
            is_only_outbound: connection.is_outbound,
        }
    }
}

impl Sample {
    fn request(self) -> Request {
        let port = PortMapping {
            host_address: None,
            host_port: self.host_port,
            container_port: self.container_port,
            protocol: Protocol::Tcp,
        };
        let peers = self.is_closed.then_some(Peers { team: None, uid: 0 });
        on_bridge(vec![port], peers)
    }
}

/// Attaches a container without processes, and returns its namespace.
async fn start(networks: &Networks, name: &str, request: &Request) -> Result<PathBuf, Error> {
    networks.attach(name, request).await?;
    Ok(networks.dir(name)?.join(NAMESPACE))
}

fn listen(namespace: &Path, port: u16) -> Result<TcpListener, Error> {
    let bind = || TcpListener::bind((Ipv4Addr::UNSPECIFIED, port));
    namespace::enter(namespace, bind).map_err(failed)
}

fn ip(arguments: &[&str]) -> io::Result<()> {
    let output = Command::new("ip")
        .env("PATH", program_path())
        .args(arguments)
        .output();
    let output = output.map_err(|error| {
        io::Error::other(format!(
            "cannot run ip: {error}; install the package iproute2"
        ))
    })?;
    require_success("ip", &output).map_err(io::Error::other)?;
    Ok(())
}
