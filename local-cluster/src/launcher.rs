//! The command lines of masters, agents and gateways.
//!
//! They use only flags that every release knows, because upgrade tests start older binaries.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::Spec;

/// The variable of `--open`. Releases without that flag ignore it, and `--tls require` cancels it.
pub const OPEN: &str = "CAPROCK_OPEN";
/// The sources of a cluster that only this machine uses.
pub const LOOPBACK: &str = "127.0.0.0/8,::1/128";
/// The sources of a cluster in network namespaces.
pub const EVERYWHERE: &str = "0.0.0.0/0,::/0";

/// Describes the processes of one cluster. The process `NAME` logs to `NAME.log` in the cluster's
/// directory, and by default stores its data in `NAME`.
#[derive(Debug, Clone)]
pub struct Launcher {
    pub program: PathBuf,
    pub dir: PathBuf,
    /// Variables that every process receives.
    pub environment: Vec<(String, String)>,
}

impl Launcher {
    /// Creates a launcher for this `caprock` binary.
    pub fn new(program: PathBuf, dir: &Path) -> Self {
        Self {
            program,
            dir: dir.to_owned(),
            environment: Vec::new(),
        }
    }

    /// Sets an environment variable for every process.
    #[must_use]
    pub fn variable(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Lets these sources use every process without TLS or credentials.
    #[must_use]
    pub fn open_to(self, sources: &str) -> Self {
        self.closed().variable(OPEN, sources)
    }

    /// Lets only the current Unix user use every process without TLS or credentials.
    #[must_use]
    pub fn open_to_own_user(self) -> Self {
        let own = rustix::process::geteuid().as_raw();
        self.variable("CAPROCK_OPEN_TO_USERS", &own.to_string())
    }

    /// Undoes [`Launcher::open_to`], so that the processes have the default settings.
    #[must_use]
    pub fn closed(mut self) -> Self {
        self.environment.retain(|(name, _)| name != OPEN);
        self
    }

    /// Describes a process that has no arguments yet.
    pub fn process(&self, name: &str) -> Spec {
        Spec {
            name: name.to_owned(),
            program: self.program.clone(),
            arguments: Vec::new(),
            environment: self.environment.clone(),
            log: self.dir.join(format!("{name}.log")),
            own_group: false,
        }
    }

    /// Describes the masters of a cluster, with the IDs 1, 2, 3 and so on. They listen on
    /// `addresses` and reach each other at `peers`, which differ if there are proxies.
    pub fn masters(&self, addresses: &[SocketAddr], peers: &[SocketAddr]) -> Vec<Spec> {
        let quorum = (peers.len() > 1).then(|| quorum_flag((1..).zip(peers)));
        let master = |(id, address): (u64, &SocketAddr)| self.master(id, *address).args(&quorum);
        (1..).zip(addresses).map(master).collect()
    }

    /// Describes the master `master-ID`, without `--quorum`.
    pub fn master(&self, id: u64, address: SocketAddr) -> Spec {
        let name = format!("master-{id}");
        self.master_in(&name, &self.dir.join(&name), id, address)
    }

    /// Describes a master like [`Launcher::master`], with another name and data directory.
    pub fn master_in(&self, name: &str, data_dir: &Path, id: u64, address: SocketAddr) -> Spec {
        self.server("master", name, address).args([
            format!("--id={id}"),
            format!("--data-dir={}", data_dir.display()),
        ])
    }

    /// Describes an agent. `masters` is the value of `--masters`.
    pub fn agent(&self, name: &str, address: SocketAddr, masters: &str) -> Spec {
        self.server("agent", name, address).args([
            format!("--masters={masters}"),
            format!("--work-dir={}", self.dir.join(name).display()),
        ])
    }

    /// Describes a gateway. It needs [`Launcher::data_dir_flag`] to store a certificate.
    pub fn gateway(&self, name: &str, address: SocketAddr, masters: &str) -> Spec {
        let gateway = self.server("gateway", name, address);
        gateway.args([format!("--masters={masters}")])
    }

    /// Returns the flag `--data-dir` of a gateway.
    pub fn data_dir_flag(&self, name: &str) -> String {
        format!("--data-dir={}", self.dir.join(name).display())
    }

    fn server(&self, command: &str, name: &str, address: SocketAddr) -> Spec {
        self.process(name)
            .args([command, &format!("--listen={address}")])
    }
}

/// Returns the flag `--quorum` for these IDs and addresses.
pub fn quorum_flag(members: impl IntoIterator<Item = (u64, impl Display)>) -> String {
    let members = members.into_iter();
    let members: Vec<_> = members.map(|(id, at)| format!("{id}={at}")).collect();
    format!("--quorum={}", members.join(","))
}
