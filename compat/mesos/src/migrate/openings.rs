//! Derives the commands that admit the agents and frameworks of a Mesos cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use caprock_model::opening::{self, IpNet};
use caprock_proto::mesos::v1::FrameworkInfo;

use super::check::{Assessment, Level};
use super::{Source, address_in};

const OPEN: &str = "caprock cluster open";

/// Adds the openings. They cover exactly the machines that Mesos knows.
pub(super) fn derive(source: &Source, out: &mut Assessment) {
    let agents = source.agents.agents.iter();
    let agents = agents.filter_map(|it| address_in(it.pid()).parse::<SocketAddr>().ok());
    let networks: Vec<IpNet> = agents.map(|it| it.ip().into()).collect();
    for network in IpNet::aggregate(&networks) {
        let network = opening::Source::Network(network);
        let command = format!("{OPEN} {network} --for mesos-agents");
        out.openings.push(command);
    }
    let mut machines = BTreeMap::<IpAddr, String>::new();
    let mut principals = BTreeSet::new();
    for framework in &source.frameworks.frameworks {
        let info = &framework.framework_info;
        let id = info.id.as_ref().map_or("", |id| &id.value);
        let principal = principal_for(info);
        let Some(address) = source.scheduler_addresses.get(id) else {
            let text = format!(
                "Mesos does not know where {} runs; admit it with `{OPEN} ADDRESS --for \
                 frameworks,read --as {principal}`",
                info.name
            );
            out.note(Level::Warning, "frameworks", text);
            principals.insert(principal);
            continue;
        };
        // The frameworks of one machine share an opening, and therefore their rights.
        machines.entry(*address).or_insert(principal);
    }
    for (address, principal) in machines {
        let command = format!("{OPEN} {address} --for frameworks,read --as {principal}");
        out.openings.push(command);
        principals.insert(principal);
    }
    if !principals.is_empty() {
        let text = format!(
            "the ACLs or a team must let these principals use the roles and the Unix users of \
             their frameworks: {}",
            Vec::from_iter(principals).join(", ")
        );
        out.note(Level::Warning, "openings", text);
    }
}

/// Returns a framework's principal, or else its name. A framework chooses both, and an operator
/// pastes the result into a shell.
fn principal_for(info: &FrameworkInfo) -> String {
    let name = info.principal.as_deref().unwrap_or(&info.name);
    let is_safe = |it: char| it.is_ascii_alphanumeric() || "-_.@".contains(it);
    let words = name.split(|it| !is_safe(it)).filter(|it| !it.is_empty());
    match Vec::from_iter(words).join("-").trim_start_matches('-') {
        "" => "framework".to_owned(),
        name => name.to_owned(),
    }
}
