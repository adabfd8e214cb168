//! Tries the built-in network without changing the host. The first real attachment creates the
//! bridge, fixes its subnet and turns on forwarding, which a host may never need.

use std::io;
use std::path::Path;

use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::thread::UnshareFlags;
use tokio::sync::oneshot;

use crate::error::Error;
use crate::etc::Host;
use crate::{BRIDGE, Joined, Network, Networks, Peers, PortMapping, Protocol, Request};
use crate::{Settings, blocking};

impl Networks {
    /// Attaches a container to the bridge, in namespaces that are discarded afterwards.
    pub async fn rehearse_bridge(&self) -> Result<(), Error> {
        self.rehearse(Vec::new(), None).await
    }

    /// Does the same for a team's container with a published port, which needs more plugins.
    pub async fn rehearse_teams_and_ports(&self) -> Result<(), Error> {
        let port = PortMapping {
            host_address: None,
            host_port: 80,
            container_port: 80,
            protocol: Protocol::Tcp,
        };
        let peers = Peers { team: None, uid: 0 };
        self.rehearse(vec![port], Some(peers)).await
    }

    async fn rehearse(&self, ports: Vec<PortMapping>, peers: Option<Peers>) -> Result<(), Error> {
        let request = on_bridge(ports, peers);
        let (this, mut planned) = (self.clone(), request.clone());
        // Only the host's own routes show whether a subnet is free, and likewise its tables.
        let mut plans = blocking(move || this.plan(&mut planned, &Host::read(false))).await??;
        self.fit_to_iptables(&mut plans).await?;
        let attach = async move |networks: Self| networks.attach("rehearsal", &request).await;
        Self::apart(self.shared.settings.clone(), attach).await?;
        Ok(())
    }

    /// Does work with the networks of an empty host, which is discarded afterwards.
    pub(crate) async fn apart<T: Send + 'static>(
        settings: Settings,
        work: impl AsyncFnOnce(Self) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (sender, result) = oneshot::channel();
        // Namespaces belong to a thread, and disappear with it. The caller may have gone by then.
        let run = move || drop(sender.send(Self::on_empty_host(settings, work)));
        let thread = std::thread::Builder::new().name("rehearsal".into());
        thread.spawn(run).map_err(failed)?;
        result.await.map_err(io::Error::other).map_err(failed)?
    }

    fn on_empty_host<T>(
        mut settings: Settings,
        work: impl AsyncFnOnce(Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        leave_host(&settings.state_dir).map_err(failed)?;
        settings.bridge.leases_dir = settings.state_dir.join("leases");
        settings.state_dir.push("containers");
        settings.config_dirs.clear();
        settings.plugin_tracker = None;
        let networks = Self::open(settings).map_err(failed)?;
        // The threads of a new runtime inherit the namespaces.
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().map_err(failed)?;
        runtime.block_on(work(networks))
    }
}

/// Returns the request of a container in the built-in network.
pub(crate) fn on_bridge(ports: Vec<PortMapping>, peers: Option<Peers>) -> Request {
    let joined = Joined {
        name: BRIDGE.into(),
        ports,
        ..Joined::default()
    };
    Request {
        network: Network::Joined(vec![joined]),
        peers,
        ..Request::default()
    }
}

pub(crate) fn failed(error: io::Error) -> Error {
    Error::io("prepare a test of the bridge", error)
}

/// Gives this thread an empty network, and an empty directory in place of `dir`.
fn leave_host(dir: &Path) -> io::Result<()> {
    #[expect(
        deprecated,
        reason = "it is unsafe for file descriptors, not for networks and mounts"
    )]
    rustix::thread::unshare(UnshareFlags::NEWNET | UnshareFlags::NEWNS)?;
    mount_change(
        "/",
        MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC,
    )?;
    Ok(mount("tmpfs", dir, "tmpfs", MountFlags::empty(), None)?)
}
