//! A container's `/etc/hosts`, `/etc/resolv.conf` and `/etc/hostname`. They are bind-mounted from
//! the host, so that the agent can update aliases while the container runs.

use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write as _};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::options::{Dns, HOST_NAME_MAX_BYTES};
use crate::request::Request;
use crate::result::Outcome;

pub(crate) const HOSTS: &str = "hosts";
pub(crate) const RESOLV_CONF: &str = "resolv.conf";
pub(crate) const HOSTNAME: &str = "hostname";

/// These markers enclose the aliases of other containers.
const NAMES_BEGIN: &str = "# Names of other containers, kept up to date by Caprock";
const NAMES_END: &str = "# End of names of other containers";
/// A container can write to its hosts file. A file of this size or more is not updated.
const HOSTS_MAX_BYTES: u64 = 1 << 20;

/// The host's files, on which those of containers are based.
#[derive(Debug, Clone, Default)]
pub(crate) struct Host {
    pub name: String,
    pub hosts: String,
    pub resolv_conf: String,
}

impl Host {
    /// Reads the files; a missing one counts as empty. A container with its own network namespace
    /// cannot reach a loopback resolver, so it gets systemd-resolved's upstream servers.
    pub fn read(is_shared: bool) -> Self {
        let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let mut resolv_conf = text("/etc/resolv.conf");
        if !is_shared && reachable_servers(&resolv_conf).next().is_none() {
            let behind = text("/run/systemd/resolve/resolv.conf");
            if reachable_servers(&behind).next().is_some() {
                resolv_conf = behind;
            }
        }
        let name = rustix::system::uname();
        Self {
            name: name.nodename().to_string_lossy().into_owned(),
            hosts: text("/etc/hosts"),
            resolv_conf,
        }
    }

    /// Returns the name servers that are reachable from another network namespace.
    pub fn name_servers(&self) -> Vec<IpAddr> {
        reachable_servers(&self.resolv_conf).collect()
    }
}

fn reachable_servers(resolv_conf: &str) -> impl Iterator<Item = IpAddr> {
    let lines = resolv_conf.lines();
    let servers = lines.filter_map(|line| line.trim_start().strip_prefix("nameserver"));
    servers
        .filter_map(|server| server.trim().parse::<IpAddr>().ok())
        .filter(|server| !server.is_loopback())
}

/// The contents of the three files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Files {
    pub hosts: String,
    pub resolv_conf: String,
    pub hostname: String,
}

impl Files {
    /// Builds the files. `outcomes` is empty in the host network.
    pub fn of(container: &str, request: &Request, outcomes: &[Outcome], host: &Host) -> Self {
        let hostname = match &request.hostname {
            Some(name) => name.clone(),
            None if !request.needs_namespace() => host.name.clone(),
            None => container.chars().take(HOST_NAME_MAX_BYTES - 1).collect(),
        };
        Self {
            hosts: hosts(&hostname, request, outcomes, host),
            resolv_conf: resolv_conf(request, outcomes, host),
            hostname,
        }
    }

    /// Writes the files into a directory.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        let hostname = format!("{}\n", self.hostname);
        let files = [
            (HOSTS, &self.hosts),
            (RESOLV_CONF, &self.resolv_conf),
            (HOSTNAME, &hostname),
        ];
        for (name, text) in files {
            fs::write(directory.join(name), text)?;
            // Every user of the container must be able to read it, whatever the agent's umask is.
            fs::set_permissions(directory.join(name), fs::Permissions::from_mode(0o644))?;
        }
        Ok(())
    }
}

fn hosts(hostname: &str, request: &Request, outcomes: &[Outcome], host: &Host) -> String {
    let mut text = String::new();
    let is_shared = !request.needs_namespace();
    if is_shared {
        text.push_str(host.hosts.trim_end());
        text.push('\n');
    } else {
        text.push_str("127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n");
    }
    let own = outcomes.iter().flat_map(|outcome| &outcome.addresses);
    let own: Vec<String> = own.map(IpAddr::to_string).collect();
    let loopback = ["127.0.1.1".to_string()];
    // Programs must be able to resolve their own host name. The host's hosts file already contains
    // the name of the host.
    let addresses = match own.is_empty() {
        true if is_shared && hostname == host.name => &[][..],
        true => &loopback[..],
        false => &own[..],
    };
    for address in addresses {
        let _ = writeln!(text, "{address}\t{hostname}");
    }
    let gateway = outcomes.iter().find_map(|outcome| outcome.gateway);
    for extra in &request.extra_hosts {
        let address = extra.address.or(gateway);
        let address = address.map_or("127.0.0.1".to_string(), |address| address.to_string());
        let _ = writeln!(text, "{address}\t{}", extra.name);
    }
    text
}

/// Builds `/etc/resolv.conf`. For each kind of setting, container options override the networks,
/// which override the host.
fn resolv_conf(request: &Request, outcomes: &[Outcome], host: &Host) -> String {
    let Dns {
        servers,
        search,
        options,
    } = &request.dns;
    let of_networks = |field: fn(&Outcome) -> &Vec<String>| -> Vec<String> {
        outcomes.iter().flat_map(field).cloned().collect()
    };
    let given: Vec<IpAddr> = outcomes
        .iter()
        .flat_map(|outcome| outcome.name_servers.clone())
        .collect();
    let servers = if servers.is_empty() { &given } else { servers };
    let search = match search.is_empty() {
        true => of_networks(|outcome| &outcome.search),
        false => search
            .iter()
            .filter(|domain| *domain != ".")
            .cloned()
            .collect(),
    };
    let options = match options.is_empty() {
        true => of_networks(|outcome| &outcome.options),
        false => options.clone(),
    };
    let keeps_search = search.is_empty() && request.dns.search.is_empty();
    let mut text = String::new();
    for line in host.resolv_conf.lines() {
        let kept = match line.split_whitespace().next() {
            Some("nameserver") => {
                servers.is_empty()
                    && (!request.needs_namespace() || reachable_servers(line).next().is_some())
            }
            Some("search" | "domain") => keeps_search,
            Some("options") => options.is_empty(),
            _ => true,
        };
        if kept {
            let _ = writeln!(text, "{line}");
        }
    }
    for server in servers {
        let _ = writeln!(text, "nameserver {server}");
    }
    if !search.is_empty() {
        let _ = writeln!(text, "search {}", search.join(" "));
    }
    if !options.is_empty() {
        let _ = writeln!(text, "options {}", options.join(" "));
    }
    text
}

/// Updates the aliases in a hosts file in place, because a bind mount would not show a new file.
pub(crate) fn write_names(hosts: &Path, names: &[(IpAddr, Vec<String>)]) -> io::Result<()> {
    let mut text = String::new();
    let read = File::open(hosts)?
        .take(HOSTS_MAX_BYTES)
        .read_to_string(&mut text)?;
    if u64::try_from(read).unwrap_or(u64::MAX) >= HOSTS_MAX_BYTES {
        return Err(io::Error::other("the file is larger than 1 MiB"));
    }
    let changed = with_names(&text, names);
    if changed == text {
        return Ok(());
    }
    let mut file = OpenOptions::new().write(true).open(hosts)?;
    file.write_all(changed.as_bytes())?;
    file.set_len(u64::try_from(changed.len()).unwrap_or(u64::MAX))
}

fn with_names(text: &str, names: &[(IpAddr, Vec<String>)]) -> String {
    let (before, after) = match text.split_once(NAMES_BEGIN) {
        Some((before, rest)) => {
            let after = rest.split_once(NAMES_END).map_or("", |(_, after)| after);
            (before, after.trim_start_matches('\n'))
        }
        None => (text, ""),
    };
    let mut changed = before.to_string();
    if !names.is_empty() {
        let _ = writeln!(changed, "{NAMES_BEGIN}");
        for (address, names) in names {
            let _ = writeln!(changed, "{address}\t{}", names.join(" "));
        }
        let _ = writeln!(changed, "{NAMES_END}");
    }
    changed + after
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::ExtraHost;
    use crate::request::{Joined, Network};

    fn host() -> Host {
        Host {
            name: "node1".into(),
            hosts: "127.0.0.1 localhost node1\n".into(),
            resolv_conf: "# by hand\nnameserver 127.0.0.53\nnameserver 10.0.0.53\nsearch lan\n"
                .into(),
        }
    }

    fn joined() -> Request {
        Request {
            network: Network::Joined(vec![Joined::default()]),
            ..Request::default()
        }
    }

    fn outcome() -> Outcome {
        Outcome {
            addresses: vec!["10.1.0.2".parse().unwrap()],
            gateway: Some("10.1.0.1".parse().unwrap()),
            ..Outcome::default()
        }
    }

    #[test]
    fn host_network_uses_the_files_of_the_host() {
        let mut request = Request::default();
        let files = Files::of("c1", &request, &[], &host());
        assert_eq!(files.hosts, host().hosts);
        assert_eq!(files.resolv_conf, host().resolv_conf);
        assert_eq!(files.hostname, "node1");
        request.hostname = Some("web".into());
        request.extra_hosts = vec![ExtraHost {
            name: "docker".into(),
            address: None,
        }];
        let files = Files::of("c1", &request, &[], &host());
        assert!(files.hosts.ends_with("127.0.1.1\tweb\n127.0.0.1\tdocker\n"));
    }

    #[test]
    fn private_network_gets_its_own_host_name_and_resolvers() {
        let mut request = joined();
        request.extra_hosts = vec![ExtraHost {
            name: "docker".into(),
            address: None,
        }];
        let files = Files::of("c1", &request, &[outcome()], &host());
        assert!(files.hosts.contains("10.1.0.2\tc1\n10.1.0.1\tdocker\n"));
        assert!(!files.hosts.contains("node1"));
        // The host's loopback resolver is unreachable.
        assert_eq!(
            files.resolv_conf,
            "# by hand\nnameserver 10.0.0.53\nsearch lan\n"
        );
        let network = Outcome {
            name_servers: vec!["10.1.0.53".parse().unwrap()],
            search: vec!["cluster".into()],
            ..outcome()
        };
        let files = Files::of("c1", &request, std::slice::from_ref(&network), &host());
        assert_eq!(
            files.resolv_conf,
            "# by hand\nnameserver 10.1.0.53\nsearch cluster\n"
        );
        request.dns = Dns {
            servers: vec!["10.9.9.9".parse().unwrap()],
            search: vec![".".into()],
            options: vec!["ndots:2".into()],
        };
        let files = Files::of("c1", &request, &[network], &host());
        assert_eq!(
            files.resolv_conf,
            "# by hand\nnameserver 10.9.9.9\noptions ndots:2\n"
        );
    }

    #[test]
    fn updating_aliases_preserves_other_entries() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(HOSTS);
        fs::write(&path, "127.0.0.1\tlocalhost\n").unwrap();
        let db = ("10.1.0.3".parse().unwrap(), vec!["db".into(), "sql".into()]);
        write_names(&path, std::slice::from_ref(&db)).unwrap();
        // Entrypoint scripts append entries like this.
        let mut file = OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(b"10.0.0.7\tmine\n").unwrap();
        write_names(&path, &[db.clone(), db]).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(text.matches("10.1.0.3\tdb sql\n").count(), 2);
        write_names(&path, &[]).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        assert_eq!(text, "127.0.0.1\tlocalhost\n10.0.0.7\tmine\n");
    }
}
