//! The network between the processes of a run. It consists of either proxies in front of the
//! masters or network namespaces, with the same rules for each pair.

mod kernel;

use std::net::SocketAddr;

use anyhow::Result;

pub use caprock_local_cluster::Rules;
pub use kernel::Kernel;

/// All links. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Net {
    links: caprock_local_cluster::Net,
    /// Set if the run uses network namespaces instead of proxies.
    kernel: Option<Kernel>,
}

impl Net {
    /// Creates a network that uses namespaces and packet filters instead of proxies.
    pub fn of_kernel(kernel: Kernel) -> Self {
        let links = caprock_local_cluster::Net::default();
        let kernel = Some(kernel);
        Self { links, kernel }
    }

    /// Creates proxies that follow no rules. They need not find the process behind a connection,
    /// which on a busy machine takes longer than masters wait for each other.
    pub fn without_faults() -> Self {
        let net = Self::default();
        net.links.postpone_identification(true);
        net
    }

    /// Returns the namespaces, if there are any.
    pub fn kernel(&self) -> Option<&Kernel> {
        self.kernel.as_ref()
    }

    /// Listens on a master's public address, and forwards connections to its real one.
    pub async fn serve(&self, name: &str, front: SocketAddr, real: SocketAddr) -> Result<()> {
        self.links.serve(name, front, real).await
    }

    /// Registers the name of a process.
    pub fn know(&self, pid: u32, name: &str) {
        self.links.know(pid, name);
    }

    /// Forgets a process that has exited.
    pub fn forget(&self, pid: u32) {
        self.links.forget(pid);
    }

    /// Changes the rules of connections that `from` opens to the master `to`.
    pub fn change(&self, from: &str, to: &str, change: impl FnOnce(&mut Rules)) {
        self.links.change(from, to, change);
        self.update_kernel(from, to);
    }

    fn update_kernel(&self, from: &str, to: &str) {
        if let Some(kernel) = &self.kernel {
            let (rules, reverse) = (self.links.rules(from, to), self.links.rules(to, from));
            kernel.change(from, to, &rules, &reverse);
        }
    }

    /// Repairs all links. Held connections resume where they stopped.
    pub fn heal(&self) {
        self.links.heal();
        for (from, to) in self.links.pairs() {
            self.update_kernel(&from, &to);
        }
    }
}
