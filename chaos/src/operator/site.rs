//! The machines of the operator profile. Nothing restarts a process unless the operator does.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{Launcher, Process, Signal, Spec, free_addresses, quorum_flag};
use serde_json::Value;

use super::STEP_TIMEOUT;
use super::cli::{Cli, eventually, flag, joined};
use super::event::{Event, Journal};
use crate::settings::Settings;

/// Time for an agent to kill its tasks.
const SHUTDOWN: Duration = Duration::from_secs(15);

/// A machine for a master.
#[derive(Debug)]
pub struct Master {
    pub id: u64,
    pub address: SocketAddr,
    pub data_dir: PathBuf,
    /// The flag with its join token, if it has one.
    pub token: Option<String>,
    /// The process, from its start until the operator stops it.
    pub process: Option<Process>,
}

impl Master {
    /// Returns whether the process is running.
    pub fn runs(&mut self) -> bool {
        let process = self.process.as_mut();
        process.is_some_and(|it| it.check_runs().is_ok() && it.pid().is_some())
    }
}

#[derive(Debug)]
pub struct Site {
    launcher: Launcher,
    master_flags: Vec<String>,
    cli: Cli,
    journal: Journal,
    /// The masters that the operator considers to be members.
    pub members: Vec<Master>,
    agents: Vec<Process>,
    last_id: u64,
    /// The masters' `--unlock-key-file`, as a flag.
    pub unlock_key: Option<String>,
    pub previous_unlock_key: Option<String>,
}

pub fn free_address() -> Result<SocketAddr> {
    free_addresses(1)?.pop().context("no free address")
}

impl Site {
    pub fn new(settings: &Settings, cli: Cli, journal: Journal) -> Self {
        Self {
            launcher: Launcher::new(settings.caprock.clone(), &settings.dir),
            master_flags: settings.master_flags.clone(),
            cli,
            journal,
            members: Vec::new(),
            agents: Vec::new(),
            last_id: 0,
            unlock_key: None,
            previous_unlock_key: None,
        }
    }

    /// Forms a cluster of three masters that requires TLS, and starts its agents.
    pub async fn install(&mut self, agents: usize) -> Result<()> {
        for _ in 0..3 {
            let master = self.new_machine()?;
            self.members.push(master);
        }
        self.publish();
        let token = self.cli.once(&["token", "create", "--new-cluster"]).await?;
        let token = flag("join-token-file", &self.cli.file("new.token", &token)?);
        for at in 0..3 {
            self.members[at].token = Some(token.clone());
            self.start(at)?;
        }
        eventually("the cluster to form", async || {
            self.log_in().await?;
            let authorities = self.cli.rows(&["cert", "list", "--authorities"]).await?;
            ensure!(authorities.len() == 1, "the first CA is still trusted");
            Ok(())
        })
        .await?;
        self.log_in().await?;
        for number in 1..=agents {
            let name = format!("agent-{number}");
            let token = self.token("agent", &name).await?;
            let masters = joined(&self.addresses());
            let agent = self.launcher.agent(&name, free_address()?, &masters).args([
                "--tls=require",
                "--resources=cpus:4;mem:4096;disk:4096",
                &format!("--hostname={name}"),
                &token,
            ]);
            self.agents.push(agent.start()?);
        }
        self.settle().await.map(drop)
    }

    /// Returns an empty machine with an unused member ID.
    pub fn new_machine(&mut self) -> Result<Master> {
        self.last_id += 1;
        Ok(Master {
            id: self.last_id,
            address: free_address()?,
            data_dir: self.launcher.dir.join(format!("master-{}", self.last_id)),
            token: None,
            process: None,
        })
    }

    /// Creates a join token, and returns the flag that reads it.
    pub async fn token(&self, role: &str, name: &str) -> Result<String> {
        let token = self
            .cli
            .insist(&["token", "create", "--role", role])
            .await?;
        let file = self.cli.file(&format!("{name}.token"), &token)?;
        Ok(flag("join-token-file", &file))
    }

    /// Logs in on the machine of a running member.
    pub async fn log_in(&self) -> Result<()> {
        let mut running = self.members.iter().filter(|it| it.process.is_some());
        let data_dir = flag("data-dir", &running.next().context("no master")?.data_dir);
        let words = ["login", "--name=admin", &data_dir];
        self.cli.insist(&words).await.map(drop)
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|it| it.address).collect()
    }

    /// Gives the current members to the CLI.
    pub fn publish(&self) {
        self.cli.set_masters(&self.addresses());
    }

    /// Returns a master's command line. Its `--quorum` has these others, and itself.
    pub fn spec(&self, master: &Master, others: &[Master]) -> Spec {
        let others = others.iter().filter(|it| it.id != master.id);
        let quorum = quorum_flag(others.chain([master]).map(|it| (it.id, it.address)));
        let name = master.data_dir.file_name().unwrap_or_default();
        self.launcher
            .master_in(
                &name.to_string_lossy(),
                &master.data_dir,
                master.id,
                master.address,
            )
            .args(["--tls=require", &quorum])
            .args(&master.token)
            .args(&self.unlock_key)
            .args(&self.previous_unlock_key)
            .args(&self.master_flags)
    }

    pub fn start(&mut self, at: usize) -> Result<()> {
        let process = self.spec(&self.members[at], &self.members).start()?;
        self.members[at].process = Some(process);
        Ok(())
    }

    /// Stops a member with a signal, and returns its command line.
    pub async fn stop(&mut self, at: usize, signal: Signal) -> Result<Spec> {
        self.note_exits()?;
        let process = self.members[at].process.take();
        let mut process = process.context("the master is not running")?;
        process.signal(signal)?;
        process.wait_for_exit(STEP_TIMEOUT).await?;
        Ok(process.spec.clone())
    }

    /// Records the members that have exited by themselves.
    pub fn note_exits(&mut self) -> Result<()> {
        for master in &mut self.members {
            if let Some(process) = &mut master.process
                && let Err(error) = process.check_runs()
            {
                let (name, detail) = (process.name.clone(), error.to_string());
                self.journal.note(Event::MasterExited { name, detail });
            }
        }
        self.agents.iter_mut().try_for_each(Process::check_runs)
    }

    /// Restarts the agents with the current members in `--masters`. Their tasks keep running.
    pub async fn restart_agents(&mut self) -> Result<()> {
        let masters = format!("--masters={}", joined(&self.addresses()));
        for agent in &mut self.agents {
            agent.signal(Signal::TERM)?;
            agent.wait_for_exit(STEP_TIMEOUT).await?;
            let arguments = agent.spec.arguments.iter_mut();
            for argument in arguments.filter(|it| it.starts_with("--masters=")) {
                argument.clone_from(&masters);
            }
            agent.start_again()?;
        }
        Ok(())
    }

    /// Returns the rows of `quorum status`.
    pub async fn quorum(&self) -> Result<Vec<Value>> {
        self.cli.rows(&["quorum", "status"]).await
    }

    /// Waits until exactly the members are ready voters, and all agents are active. Returns the
    /// position of the leader.
    pub async fn settle(&mut self) -> Result<usize> {
        self.note_exits()?;
        let all_run = self.members.iter_mut().all(Master::runs);
        ensure!(all_run, "a member has exited");
        eventually("a healthy cluster", async || {
            let rows = self.quorum().await?;
            let row_of = |master: &Master| rows.iter().find(|row| row["member_id"] == master.id);
            let is_ready = |row: &Value| row["voter"] == true && row["ready"] == true;
            let all_are_ready = self
                .members
                .iter()
                .all(|it| row_of(it).is_some_and(is_ready));
            ensure!(
                all_are_ready && rows.len() == self.members.len(),
                "the members are {}",
                Value::from(rows.clone())
            );
            let agents = self.cli.rows(&["agent", "list"]).await?;
            let active = agents.iter().filter(|it| it["state"] == "active").count();
            ensure!(active == self.agents.len(), "{active} agents are active");
            let leads = |it: &Master| row_of(it).is_some_and(|row| row["role"] == "leader");
            self.members.iter().position(leads).context("no leader")
        })
        .await
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for agent in &mut self.agents {
            agent.shut_down_agent(SHUTDOWN);
        }
    }
}
