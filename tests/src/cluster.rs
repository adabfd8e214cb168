//! Masters and agents in a temporary directory.

use std::time::Duration;

use anyhow::{Context, Result};
use caprock_client::{Admin, Masters, Operator};
pub use caprock_local_cluster::free_ports;
use caprock_local_cluster::{Launcher, active_agents, loopback, serving_leader};
use caprock_proto::mesos::v1::master::{Response, call};
use rustix::process::Signal;
use tempfile::TempDir;

pub use crate::evidence::test_dir;
use crate::process::{AGENT_SHUTDOWN, Process, launcher};
use crate::wait::eventually;

/// Flags with long election timeouts, so that a busy machine does not cause a leader change.
///
/// Use them only in a test that an unplanned election would break: one that asserts who leads or
/// that no election happens, that relies on a stream or on the memory of one leader, or that must
/// act before the next election. All other tests, and especially those of failover, use the
/// default timers.
///
/// Heartbeats are also rarer, because they take most of the CPU time of an unoptimized quorum.
pub const LASTING_LEADER: [&str; 3] = [
    "--heartbeat-interval=200ms",
    "--election-timeout-min=2secs",
    "--election-timeout-max=4secs",
];
/// The same as [`LASTING_LEADER`], for masters that another process starts.
pub const LASTING_LEADER_VARIABLES: [(&str, &str); 3] = [
    ("CAPROCK_HEARTBEAT_INTERVAL", "200ms"),
    ("CAPROCK_ELECTION_TIMEOUT_MIN", "2secs"),
    ("CAPROCK_ELECTION_TIMEOUT_MAX", "4secs"),
];

const RESOURCES: &str = "--resources=cpus:8;mem:8192;disk:8192;ports:[31000-32000]";

/// A cluster that is stopped when the test ends.
#[derive(Debug)]
pub struct Cluster {
    // The agents come first so that they are dropped, and so killed, before the masters.
    pub agents: Vec<Process>,
    pub masters: Vec<Process>,
    pub dir: TempDir,
}

impl Cluster {
    /// Starts masters and agents and waits until the leader sees all agents.
    pub async fn start(masters: usize, agents: usize) -> Result<Self> {
        Self::start_with(masters, agents, &[]).await
    }

    /// Starts a cluster with extra flags for the masters.
    pub async fn start_with(masters: usize, agents: usize, flags: &[&str]) -> Result<Self> {
        let mut cluster = Self::start_masters(test_dir()?, &free_ports(masters)?, flags)?;
        for _ in 0..agents {
            cluster.start_agent(&[])?;
        }
        cluster.wait_until_up().await;
        if agents > 0 {
            cluster.wait_for_agents(agents).await;
        }
        Ok(cluster)
    }

    /// Starts a master on each port, with the data that it has in this directory, if any.
    pub fn start_masters(dir: TempDir, ports: &[u16], flags: &[&str]) -> Result<Self> {
        let addresses: Vec<_> = ports.iter().copied().map(loopback).collect();
        let masters = launcher(dir.path()).masters(&addresses, &addresses);
        let masters = masters.into_iter().zip(ports);
        let masters = masters.map(|(master, port)| Process::launch(master.args(flags), *port));
        Ok(Cluster {
            agents: Vec::new(),
            masters: masters.collect::<Result<_>>()?,
            dir,
        })
    }

    /// Returns the launcher for further processes in the cluster's directory.
    pub fn launcher(&self) -> Launcher {
        launcher(self.dir.path())
    }

    /// Starts one more agent.
    pub fn start_agent(&mut self, flags: &[&str]) -> Result<&mut Process> {
        self.start_agent_at(free_ports(1)?[0], flags)
    }

    /// Starts an agent on this port, because a restarted agent must keep its port.
    pub fn start_agent_at(&mut self, port: u16, flags: &[&str]) -> Result<&mut Process> {
        let name = format!("agent-{}", self.agents.len() + 1);
        let has_resources = flags.iter().any(|flag| flag.starts_with("--resources="));
        let agent = self
            .launcher()
            .agent(&name, loopback(port), &self.addresses())
            .args([
                "--hostname=localhost",
                "--executor-reregistration-timeout=4secs",
            ])
            .args((!has_resources).then_some(RESOURCES))
            .args(flags);
        self.agents.push(Process::launch(agent, port)?);
        self.agents.last_mut().context("just pushed")
    }

    /// Returns the masters' addresses in the format of `--masters`.
    pub fn addresses(&self) -> String {
        let addresses: Vec<String> = self.masters.iter().map(Process::address).collect();
        addresses.join(",")
    }

    /// Returns the masters' addresses for a client.
    pub fn target(&self) -> Masters {
        self.addresses()
            .parse()
            .expect("addresses made by this cluster are addresses")
    }

    /// Creates a client for operator calls, which finds the leader by itself.
    pub fn operator(&self) -> Operator {
        Operator::new(self.target(), Duration::from_secs(20))
    }

    /// Creates a client of the individual members.
    pub fn admin(&self) -> Admin {
        Admin::new(self.target())
    }

    /// Waits until every master has joined and one is the leader. A master that responds may not be
    /// a voter yet.
    async fn wait_until_up(&self) {
        eventually("all masters to join", async || {
            let mut serves = false;
            for (address, status) in self.admin().status_of_each().await {
                let status = status.map_err(|error| format!("{address}: {error}"))?;
                if status.leader.is_none() {
                    return Err(format!("{address} knows no leader"));
                }
                serves |= status.serving;
            }
            serves
                .then_some(())
                .ok_or("no leader is serving".to_owned())
        })
        .await;
    }

    /// Waits until this many agents are active.
    pub async fn wait_for_agents(&self, count: usize) {
        eventually(
            &format!("{count} active agents"),
            async || match active_agents(&self.operator()).await {
                Ok(active) if active == count => Ok(()),
                Ok(active) => Err(format!("{active} are active")),
                Err(error) => Err(error.to_string()),
            },
        )
        .await;
    }

    /// Returns the full state from the leader.
    pub async fn state(&self) -> Result<Response> {
        Ok(self.operator().get(call::Type::GetState).await?)
    }

    /// Waits for a serving leader and returns its index in `masters`.
    pub async fn leader(&self) -> usize {
        let admin = self.admin();
        eventually("a leader that serves", async || {
            serving_leader(&admin).await.ok_or("no leader is serving")
        })
        .await
    }

    /// Returns the index of a running follower.
    pub async fn follower(&self) -> usize {
        let leader = self.leader().await;
        let runs = |place: &usize| *place != leader && self.masters[*place].pid().is_some();
        (0..self.masters.len())
            .find(runs)
            .expect("a quorum has followers")
    }

    /// Kills several masters as if at the same instant. If they were killed one by one, a later one
    /// could be elected in between, so all are paused first.
    pub fn kill_masters(&mut self, places: impl IntoIterator<Item = usize>) {
        let places = Vec::from_iter(places);
        for &place in &places {
            if self.masters[place].pid().is_some() {
                self.pause(place);
            }
        }
        for place in places {
            self.masters[place].kill();
        }
    }

    /// Sends SIGKILL to the leader, and returns its index.
    pub async fn kill_leader(&mut self) -> usize {
        self.kill_leader_but(None).await
    }

    /// Kills a leader other than `home`, through which the test is connected. If `home` leads, it
    /// first transfers leadership.
    pub async fn kill_leader_but(&mut self, home: Option<usize>) -> usize {
        let leader = eventually("another leader", async || {
            let leader = self.leader().await;
            if home != Some(leader) {
                return Ok(leader);
            }
            // An election may happen before the transfer, or may re-elect this member. The next
            // iteration detects that.
            match self.admin().transfer_leader(None).await {
                Ok(_) => Err("it has handed over".to_owned()),
                Err(error) => Err(error.to_string()),
            }
        })
        .await;
        self.masters[leader].kill();
        leader
    }

    /// Sends SIGTERM to the leader, checks that it transfers leadership before it exits, and
    /// returns its index.
    pub async fn stop_leader(&mut self) -> usize {
        eventually("a leadership transfer", async || {
            let leader = self.leader().await;
            let master = &mut self.masters[leader];
            let before = master.log().len();
            let status = master.stop().await;
            assert!(status.success(), "{status}");
            let log = master.log().split_off(before);
            if log.contains("leadership transferred") {
                return Ok(leader);
            }
            // No transfer was needed if an election happened before the signal.
            let tried = log.contains("transferring leadership");
            assert!(!tried, "leadership was not transferred: {log}");
            let again = master.start_again();
            again.map_err(|error| error.to_string())?;
            Err("leadership was not transferred".to_owned())
        })
        .await
    }

    /// Waits until all running members have applied the same entries, and compares digests.
    pub async fn assert_members_agree(&self) {
        let admin = self.admin();
        eventually("equal registries on all members", async || {
            let mut first: Option<(u64, Vec<u8>)> = None;
            for master in self.masters.iter().filter(|m| m.pid().is_some()) {
                let digest = admin
                    .digest(&master.address())
                    .await
                    .map_err(|e| e.to_string())?;
                let this = (digest.applied_index, digest.digest.to_vec());
                match &first {
                    None => first = Some(this),
                    Some(first) if *first == this => {}
                    Some(first) if first.0 == this.0 => {
                        panic!("members differ at index {}: {}", this.0, master.name)
                    }
                    Some(first) => return Err(format!("at {} and {}", first.0, this.0)),
                }
            }
            Ok(())
        })
        .await;
    }

    /// Starts a gateway beside the cluster and waits until it listens.
    pub async fn start_gateway(&self, flags: &[&str]) -> Result<Process> {
        let (port, launcher) = (free_ports(1)?[0], self.launcher());
        let gateway = launcher
            .gateway("gateway", loopback(port), &self.addresses())
            .args([launcher.data_dir_flag("gateway")]);
        let gateway = Process::launch(gateway.args(flags), port)?;
        eventually("the gateway listens", async || {
            tokio::net::TcpStream::connect(gateway.address()).await
        })
        .await;
        Ok(gateway)
    }

    /// Waits until a restarted member has caught up with the leader's current state.
    pub async fn wait_until_caught_up(&self, place: usize) {
        let admin = self.admin();
        let leader = self.masters[self.leader().await].address();
        let leader = admin.status(&leader).await.expect("the leader answers");
        let address = self.masters[place].address();
        eventually("a member that has caught up", async || {
            let status = admin.status(&address).await.map_err(|e| e.to_string())?;
            if status.leader.is_some() && status.applied_index >= leader.applied_index {
                return Ok(());
            }
            Err(format!(
                "at {} of {}",
                status.applied_index, leader.applied_index
            ))
        })
        .await;
    }

    /// Pauses a master with SIGSTOP.
    pub fn pause(&self, place: usize) {
        self.masters[place].signal(Signal::STOP);
    }

    /// Resumes a master with SIGCONT.
    pub fn resume(&self, place: usize) {
        self.masters[place].signal(Signal::CONT);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for agent in &mut self.agents {
            agent.shut_down_agent(AGENT_SHUTDOWN);
        }
    }
}
