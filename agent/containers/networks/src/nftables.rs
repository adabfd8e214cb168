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
use std::time::{Duration, Instant};

use ipnet::Ipv4Net;
use serde::Deserialize;

use crate::error::Error;
use crate::etc::Host;
use crate::firewall::{is_readable, require_success};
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
/// A block list is costly to list and changes all the time. Looking at the elements of sets
/// therefore takes at most one part in this many of the time.
const ELEMENTS_PAUSE_FACTOR: u32 = 200;
const ELEMENTS_PAUSE_MAX: Duration = Duration::from_mins(15);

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
pub struct LastTest(Option<Tested>);

#[derive(Debug)]
struct Tested {
    test: Test,
    /// The rules with the elements of their sets.
    rules: String,
    blockage: Option<Blockage>,
    /// When the elements are listed again, unless something else changes first.
    elements_due: Instant,
}

/// A container whose connections are tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Sample {
    host_port: u16,
    container_port: u16,
    is_closed: bool,
}

/// Everything that the result depends on, except the elements of named sets.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Test {
    /// The chains that filter forwarded packets, as `nft` names them.
    chains: Vec<String>,
    tables: Vec<Table>,
    /// Their rules, without the elements.
    outline: String,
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

/// A table with a chain that filters forwarded packets.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Table {
    family: String,
    name: String,
    /// Whether `iptables` keeps its chains in it. An operator may add others.
    is_shared_with_iptables: bool,
}

impl Table {
    /// Returns whether the agent does not open this chain by itself.
    fn is_foreign(&self, chain: &str) -> bool {
        let is_usual = ["INPUT", "FORWARD", "OUTPUT"].contains(&chain)
            || ["CNI-", "CAPROCK-", "DOCKER"]
                .iter()
                .any(|it| chain.starts_with(it));
        !(self.is_shared_with_iptables && is_usual)
    }

    /// Returns its foreign chains and its sets from a listing, as a table with another name.
    fn copy_from(&self, listing: &str) -> String {
        let mut lines = vec![format!("table {} copy_of_{} {{", self.family, self.name)];
        let mut is_skipped = false;
        for line in lines_of_table(listing, &self.family, &self.name) {
            if let Some(chain) = line.strip_prefix("\tchain ") {
                is_skipped = !self.is_foreign(chain.trim_end_matches(" {"));
            }
            if !is_skipped {
                lines.push(line.to_owned());
            }
            is_skipped &= line != "\t}";
        }
        lines.join("\n") + "\n}\n"
    }
}

/// Returns the lines between the braces of a table in a listing.
pub(crate) fn lines_of_table<'a>(
    listing: &'a str,
    family: &str,
    name: &str,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let head = format!("table {family} {name} {{");
    let lines = listing.lines().skip_while(move |it| !it.starts_with(&head));
    lines.skip(1).take_while(|it| *it != "}")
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
            Some(test) => self.run_test(&test, &self.rules_of(&test).await?).await,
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
        let same = last.0.as_ref().filter(|it| it.test == test);
        let started = Instant::now();
        if let Some(same) = same.filter(|it| started < it.elements_due) {
            return Ok(same.blockage.clone());
        }
        let rules = self.rules_of(&test).await?;
        let listing_time = started.elapsed();
        let result = match same.filter(|it| it.rules == rules) {
            Some(same) => Ok(same.blockage.clone()),
            None => self.run_test(&test, &rules).await,
        };
        // Rules that cannot be copied are reported once, and not tried again and again.
        let blockage = result.as_ref().ok().cloned().flatten();
        // Any other test was caused by an operator, whose next change should be noticed soon.
        let is_routine = same.is_some_and(|it| it.blockage == blockage);
        let cost = if is_routine {
            started.elapsed()
        } else {
            listing_time
        };
        last.0 = Some(Tested {
            test,
            rules,
            blockage,
            elements_due: Instant::now() + ELEMENTS_PAUSE_MAX.min(cost * ELEMENTS_PAUSE_FACTOR),
        });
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
        let (chains, tables) = self.foreign_chains().await?;
        if chains.is_empty() {
            return Ok(None);
        }
        let bridge = &self.shared.settings.bridge;
        let routes = bridge::routes().map_err(Error::Routes)?;
        let Some(uplink) = Uplink::find(&routes, &bridge.device) else {
            return Ok(None);
        };
        // `nft list table` fetches all elements from the kernel, even if it does not print them.
        let listing = self.nft(&["--stateless", "--terse", "list", "ruleset"]);
        let listing = listing.await?;
        Ok(Some(Test {
            chains,
            outline: tables.iter().map(|it| it.copy_from(&listing)).collect(),
            tables,
            uplink,
            subnet: bridge.choose(&routes, &Host::read(false).name_servers())?,
            samples,
            tries_outbound,
        }))
    }

    /// Returns the chains that filter forwarded packets and that the agent does not open, and
    /// their tables.
    async fn foreign_chains(&self) -> Result<(Vec<String>, Vec<Table>), Error> {
        let (mut chains, mut tables) = (Vec::new(), Vec::new());
        let listed = match self.run("nft", &["--json", "list", "chains"]).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((chains, tables)),
            listed => listed.map_err(|error| Error::io("run nft", error))?,
        };
        let listing: Listing = serde_json::from_str(&require_success("nft", &listed)?)
            .map_err(|error| Error::io("read the output of nft", io::Error::from(error)))?;
        for chain in listing.nftables.into_iter().filter_map(|it| it.chain) {
            if chain.hook.as_deref() != Some("forward")
                || !["ip", "inet"].contains(&chain.family.as_str())
                || chain.table == "firewalld"
            {
                continue;
            }
            let table = Table {
                is_shared_with_iptables: self.is_of_iptables(&chain.family, &chain.table).await?,
                family: chain.family,
                name: chain.table,
            };
            if table.is_foreign(&chain.name) {
                chains.push(format!("{} {} {}", table.family, table.name, chain.name));
                if !tables.contains(&table) {
                    tables.push(table);
                }
            }
        }
        Ok((chains, tables))
    }

    /// The name of a table does not decide: `iptables-restore-translate` keeps the names, and
    /// the legacy variant of `iptables` has its tables elsewhere.
    async fn is_of_iptables(&self, family: &str, table: &str) -> Result<bool, Error> {
        if family != "ip" || !["filter", "mangle", "security"].contains(&table) {
            return Ok(false);
        }
        let version = self.run("iptables", &["--version"]).await;
        let version = version.map_err(|error| Error::io("run iptables", error))?;
        Ok(require_success("iptables", &version)?.contains("nf_tables")
            && is_readable(&self.shared.plugins, table).await?)
    }

    /// Returns the tables of a test with the elements of their sets, as input for `nft`.
    async fn rules_of(&self, test: &Test) -> Result<String, Error> {
        let mut rules = String::new();
        for table in &test.tables {
            let list = ["--stateless", "list", "table", &table.family, &table.name];
            rules += &table.copy_from(&self.nft(&list).await?);
        }
        Ok(rules)
    }

    pub(crate) async fn nft(&self, arguments: &[&str]) -> Result<String, Error> {
        let output = self.run("nft", arguments).await;
        require_success("nft", &output.map_err(|error| Error::io("run nft", error))?)
    }

    async fn run_test(&self, test: &Test, rules: &str) -> Result<Option<Blockage>, Error> {
        let (test, rules) = (test.clone(), rules.to_owned());
        let links = links_in(&rules).map_err(failed)?;
        let mut settings = self.shared.settings.clone();
        settings.bridge.subnet = Some(test.subnet);
        Self::apart(settings, async move |networks: Self| {
            test.run(&networks, &rules, &links).await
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
    /// Runs on an empty host, whose thread may block. The rules load only if `links` exist.
    async fn run(
        &self,
        networks: &Networks,
        rules: &str,
        links: &[String],
    ) -> Result<Option<Blockage>, Error> {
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
        self.create_uplink(&neighbour).map_err(failed)?;
        let existing = links_in(rules).map_err(failed)?;
        for link in links.iter().filter(|it| !existing.contains(it)) {
            ip(&["link", "add", "name", link, "type", "bridge"]).map_err(failed)?;
        }
        // The firewall is to blame only for what works without it.
        for connection in &connections {
            connection.attempt(FIRST_TIMEOUT)?.map_err(failed)?;
        }
        let file = networks.shared.settings.state_dir.with_file_name("rules");
        fs::write(&file, rules).map_err(failed)?;
        networks.nft(&["--file", &file.to_string_lossy()]).await?;
        for connection in &connections {
            if connection.attempt(TIMEOUT)?.is_err() {
                return Ok(Some(self.blockage(connection)));
            }
        }
        Ok(None)
    }

    fn create_uplink(&self, neighbour: &Path) -> io::Result<()> {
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
        namespace::enter(neighbour, || raise("uplink", &far, &near))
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
