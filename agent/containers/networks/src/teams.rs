//! Closes the unpublished ports of a team's containers in the built-in network to everybody else.
//!
//! Such a container gets an address of the bridge's subnet, but a link of its own to the host.
//! Frames on a bridge would bypass iptables, while on this link every packet is routed. The rules
//! name links and not addresses, which a container could forge, and which are reused. They are in
//! the table `mangle`, so that no rule of the filter table can accept a packet first.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::attachment::Attachment;
use crate::error::Error;
use crate::firewall::{read_mangle_table, write_mangle_table};
use crate::record::Record;
use crate::{Networks, blocking, containers_in};

/// Replies, and connections to a published port.
const OPEN: &str = "-m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j RETURN";

/// Who may connect to the unpublished ports of a container, besides root on the host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peers {
    /// The containers of this team. `None` is the default team.
    pub team: Option<String>,
    /// The processes of this user in the host network.
    pub uid: u32,
}

/// The host's end of a closed container's link.
#[derive(Debug)]
struct Link {
    device: String,
    peers: Peers,
}

impl Link {
    fn of(attachment: &Attachment) -> Option<Self> {
        let peers = attachment.peers.clone()?;
        let mut interfaces = attachment.result.as_ref()?["interfaces"].as_array()?.iter();
        let on_host = interfaces.find(|it| it["sandbox"].as_str().is_none_or(str::is_empty))?;
        let device = on_host["name"].as_str()?.to_owned();
        Some(Self { device, peers })
    }
}

/// Turns off IPv6 on the link of a closed container, whose link-local address the host could reach.
pub(crate) fn disable_ipv6(attachment: &Attachment) -> Result<(), Error> {
    if attachment.peers.is_none() {
        return Ok(());
    }
    let Link { device, .. } = Link::of(attachment).ok_or(Error::NoHostInterface)?;
    match fs::write(
        format!("/proc/sys/net/ipv6/conf/{device}/disable_ipv6"),
        "1",
    ) {
        // The kernel has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(|error| Error::io(format!("turn off IPv6 on {device}"), error)),
    }
}

/// Returns the prefix of this agent's chains, which differs from that of other agents on the host,
/// and the links of its closed containers.
fn read_links(state_dir: &Path) -> io::Result<(String, Vec<Link>)> {
    let dir = fs::metadata(state_dir)?;
    let id = (dir.dev().rotate_left(24) ^ dir.ino()) & 0xff_ffff_ffff;
    let mut links = Vec::new();
    for container in containers_in(state_dir)? {
        match Record::read(&state_dir.join(container)) {
            Ok(record) => {
                let networks = record.iter().flat_map(|it| &it.networks);
                links.extend(networks.filter_map(Link::of));
            }
            // Only a power failure truncates a record, and it has ended the container too.
            Err(error) if error.raw_os_error().is_none() => {}
            Err(error) => return Err(error),
        }
    }
    Ok((format!("CAPROCK-{id:x}-"), links))
}

/// Returns the chains and rules for these links, as `iptables -S` lists them.
fn rules(prefix: &str, bridge: &str, links: &[Link]) -> Vec<String> {
    if links.is_empty() {
        return Vec::new();
    }
    let [routed, local, closed] = ["FORWARD", "OUTPUT", "CLOSED"].map(|it| format!("{prefix}{it}"));
    let mut teams: BTreeMap<_, Vec<&Link>> = BTreeMap::new();
    for link in links {
        teams.entry(&link.peers.team).or_default().push(link);
    }
    let mut chains = vec![routed.clone(), local.clone(), closed.clone()];
    let mut rules = vec![
        format!("FORWARD -j {routed}"),
        format!("OUTPUT -j {local}"),
        format!("{routed} {OPEN}"),
        format!("{local} {OPEN}"),
        format!("{local} -m owner --uid-owner 0 -j RETURN"),
    ];
    for (number, members) in teams.values().enumerate() {
        let team = format!("{prefix}TEAM{number}");
        for Link { device, peers } in members {
            let uid = peers.uid;
            rules.extend([
                format!("{routed} -i {device} -g {team}"),
                format!("{team} -o {device} -j RETURN"),
                format!("{local} -o {device} -m owner --uid-owner {uid} -j RETURN"),
                format!("{closed} -o {device} -j DROP"),
            ]);
        }
        rules.push(format!("{team} -o {bridge} -j DROP"));
        chains.push(team);
    }
    let open = chains.iter().filter(|chain| **chain != closed);
    rules.extend(open.map(|chain| format!("{chain} -j {closed}")));
    let chains = chains.iter().map(|chain| format!("-N {chain}"));
    chains
        .chain(rules.iter().map(|rule| format!("-A {rule}")))
        .collect()
}

/// Returns the commands of `iptables-restore` that replace the present lines with the wanted ones.
fn replacement(prefix: &str, present: &BTreeSet<&str>, wanted: &[String]) -> Vec<String> {
    let all = present
        .iter()
        .copied()
        .chain(wanted.iter().map(String::as_str));
    let chains: BTreeSet<&str> = all.filter_map(|it| it.strip_prefix("-N ")).collect();
    // Declaring a chain creates it or empties it.
    let mut commands: Vec<String> = chains.iter().map(|it| format!(":{it} - [0:0]")).collect();
    let rules = present.iter().filter_map(|it| it.strip_prefix("-A "));
    let jumps = rules.filter(|rule| !rule.starts_with(prefix));
    commands.extend(jumps.map(|jump| format!("-D {jump}")));
    commands.extend(wanted.iter().filter(|it| it.starts_with("-A ")).cloned());
    let unused = chains
        .iter()
        .filter(|it| !wanted.contains(&format!("-N {it}")));
    commands.extend(unused.map(|chain| format!("-X {chain}")));
    commands
}

impl Networks {
    /// Brings the rules in line with the attached containers, in one atomic change. Returns whether
    /// any rule was missing.
    pub(crate) async fn separate_teams(&self) -> Result<bool, Error> {
        let mut has_rules = self.shared.has_team_rules.lock().await;
        let state_dir = self.shared.settings.state_dir.clone();
        let read = blocking(move || read_links(&state_dir)).await?;
        let (prefix, links) = read.map_err(|error| Error::io("list attached containers", error))?;
        if links.is_empty() && !*has_rules {
            return Ok(false);
        }
        let rules = rules(&prefix, &self.shared.settings.bridge.device, &links);
        let wanted: BTreeSet<&str> = rules.iter().map(String::as_str).collect();
        let table = read_mangle_table(&self.shared.plugins).await?;
        let present: BTreeSet<&str> = table.lines().filter(|it| it.contains(&prefix)).collect();
        if present != wanted {
            let commands = replacement(&prefix, &present, &rules);
            write_mangle_table(&self.shared.plugins, &commands).await?;
        }
        *has_rules = !links.is_empty();
        Ok(!wanted.is_subset(&present))
    }
}
