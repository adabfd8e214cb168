//! Recovers the running containers after an agent restart.

use std::collections::BTreeSet;

use caprock_agent_core::recovery::{ContainerProbe, StoredContainer};
use caprock_model::ContainerId;
use caprock_process::supervise;
use caprock_proto::mesos::v1::NetworkInfo;
use rustix::process::Signal;
use tokio::sync::watch as channel;

use super::exits::ContainerPath;
use super::launch;
use super::state::Containerizer;
use super::state::Live;
use crate::container::run_dir::{Found, RunDir};
use crate::container::watch::Watch;

/// The containers that are still running. They are watched once the state machine knows them. One
/// without a launcher may still run in a Docker engine that does not respond.
#[derive(Debug, Default)]
pub struct Survivors(Vec<(ContainerId, Option<Watch>)>);

impl Containerizer {
    /// Determines the state of each checkpointed container, and kills orphaned containers.
    pub async fn probe(&self, stored: &[StoredContainer]) -> (Vec<ContainerProbe>, Survivors) {
        let mut probes = Vec::new();
        let mut survivors = Survivors::default();
        let checkpointed = stored.iter().map(|it| it.container.clone()).collect();
        let short = self.recover_short(checkpointed).await;
        for known in stored {
            let container = known.container.clone();
            let run = self.run_dir(&container);
            let probe = |alive, pid, wait_status| ContainerProbe {
                container: container.clone(),
                alive,
                pid,
                wait_status,
                was_signalled: run.was_signalled(),
                limitation: launch::limitation_of(&run),
                used: run.consumption(),
                prologue_failed: launch::has_prologue_failed(|| run.directory(), wait_status),
                networks: self.networks_of(known),
            };
            if let Some(entry) = short.get(&container)
                && let Some(exit) = entry.exit
            {
                self.settings().tools.gpus.release(&container);
                let sandbox = || Some(entry.sandbox.clone());
                probes.push(ContainerProbe {
                    used: exit.used,
                    prologue_failed: launch::has_prologue_failed(sandbox, Some(exit.status)),
                    ..probe(false, None, Some(exit.status))
                });
                continue;
            }
            match Watch::open(&run).await {
                Ok(watch) => {
                    let attached = known.parent.as_ref().unwrap_or(&container);
                    self.reopen_network(attached.as_str(), watch.processes.command);
                    probes.push(probe(true, Some(watch.processes.command), None));
                    survivors.0.push((container.clone(), Some(watch)));
                }
                Err(_) if !super::engine::removal::try_remove(&run).await => {
                    probes.push(probe(true, None, None));
                    survivors.0.push((container.clone(), None));
                }
                Err(found) => {
                    self.clean_up(&run).await;
                    self.settings().tools.gpus.release(&container);
                    let wait_status = match found {
                        Found::Exited(status) => Some(status),
                        Found::Alive(_) | Found::Unknown => None,
                    };
                    probes.push(probe(false, None, wait_status));
                }
            }
        }
        // A pod has a run directory but no process.
        let known: BTreeSet<&ContainerId> = stored
            .iter()
            .flat_map(|known| std::iter::once(&known.container).chain(&known.parent))
            .collect();
        self.destroy_unknown(&known).await;
        self.remove_canaries().await;
        self.recover_nested(stored).await;
        self.leave_networks(stored, &probes).await;
        (probes, survivors)
    }

    /// Returns a container's networks. A task in a pod uses the networks of the pod.
    fn networks_of(&self, known: &StoredContainer) -> Vec<NetworkInfo> {
        if let Some(delegated) = self.run_dir(&known.container).engine() {
            return delegated.networks();
        }
        let container = known.parent.as_ref().unwrap_or(&known.container);
        let networks = self.settings().tools.networks.as_ref().ok();
        let attached = networks.and_then(|networks| networks.attached(container.as_str()));
        attached.map(|found| found.networks).unwrap_or_default()
    }

    /// Finds the network namespace of a running container again, through one of its processes.
    fn reopen_network(&self, container: &str, pid: u32) {
        if let Ok(networks) = &self.settings().tools.networks
            && let Err(error) = networks.reopen(container, pid)
        {
            tracing::warn!(%container, %error, "cannot recover the network of a container");
        }
    }

    /// Releases the addresses and ports of containers that did not survive, before any new
    /// container is launched.
    async fn leave_networks(&self, stored: &[StoredContainer], probes: &[ContainerProbe]) {
        let Ok(networks) = &self.settings().tools.networks else {
            return;
        };
        let alive = stored.iter().zip(probes).filter(|(_, probe)| probe.alive);
        let mut alive: BTreeSet<String> = alive
            .flat_map(|(known, _)| std::iter::once(&known.container).chain(&known.parent))
            .map(ToString::to_string)
            .collect();
        for (id, processes) in self.nested_containers() {
            let id = id.join(".");
            self.reopen_network(&id, processes.command);
            alive.insert(id);
        }
        networks.collect(&alive).await;
    }

    /// Starts to report the exits of the survivors, and to watch disks, features and the firewall.
    pub async fn attach(&self, survivors: Survivors) {
        let this = self.clone();
        let disks = move || this.clone().watch_disks();
        tokio::spawn(supervise::restarting("disk usage", disks));
        // The first report precedes the registration.
        self.check_features().await;
        let this = self.clone();
        let features = move || this.clone().watch_features();
        tokio::spawn(supervise::restarting("features", features));
        if let Ok(networks) = &self.settings().tools.networks {
            let networks = networks.clone();
            let firewall = move || networks.clone().maintain_firewall();
            tokio::spawn(supervise::restarting("firewall", firewall));
        }
        for (container, watch) in survivors.0 {
            let live = Live {
                processes: watch.as_ref().map(|it| it.processes),
                pending: channel::Sender::new(None),
                exit: channel::Sender::new(None),
            };
            self.live().insert(container.clone(), live);
            self.resume_identity(&container);
            let this = self.clone();
            tokio::spawn(async move {
                if let Some(watch) = watch
                    && let Err(error) = watch.ended().await
                {
                    tracing::error!(%container, %error, "cannot watch the launcher");
                }
                this.ended(&container).await;
            });
        }
    }

    /// Adopts nested and standalone containers. If a parent is dead, the state machine releases it,
    /// which destroys its children.
    async fn recover_nested(&self, stored: &[StoredContainer]) {
        let mut above: BTreeSet<ContainerPath> = BTreeSet::new();
        for known in stored {
            let parent = known.parent.as_ref().map(ToString::to_string);
            above.extend(parent.clone().map(|pod| vec![pod]));
            above.insert(
                parent
                    .into_iter()
                    .chain([known.container.to_string()])
                    .collect(),
            );
        }
        for id in above {
            let own = ContainerId::from(id.last().map_or("", String::as_str));
            self.recover_below(id, self.run_dir(&own)).await;
        }
        for container in RunDir::list(&self.settings().containers_dir()).unwrap_or_default() {
            let run = self.run_dir(&container);
            if run.is_standalone() {
                let id = vec![container.to_string()];
                self.adopt(id.clone(), &run).await;
                self.recover_below(id, run).await;
            }
        }
    }

    async fn destroy_unknown(&self, known: &BTreeSet<&ContainerId>) {
        let containers_dir = self.settings().containers_dir();
        let found = match RunDir::list(&containers_dir) {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(path = %containers_dir.display(), %error, "cannot list containers");
                return;
            }
        };
        for container in found
            .into_iter()
            .filter(|container| !known.contains(container))
        {
            let run = self.run_dir(&container);
            if run.collect_after().is_some() || run.is_standalone() {
                continue;
            }
            self.recover_below(vec![container.to_string()], run.clone())
                .await;
            if let Ok(watch) = Watch::open(&run).await {
                tracing::warn!(%container, "killing an orphaned container");
                if !crate::container::signal::send(&run, watch.processes, Signal::KILL) {
                    self.shared.counts.destroy_errors.add_one();
                }
                if let Err(error) = watch.ended().await {
                    tracing::error!(%container, %error, "cannot watch the launcher");
                }
            }
            self.collect(&container);
        }
    }
}
