//! Masters that know each other by name, while name servers fail and names change.

mod name_server;

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{EVERYWHERE, Launcher, Process};
use caprock_tests::cluster::{LASTING_LEADER, test_dir};
use caprock_tests::process::binary;
use caprock_tests::{eventually, wire};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::command::{output, run};
use crate::own_machines::with_own_processes;
use name_server::NameServers;

const NAMES: &str = "m1.site.test:5050,m2.site.test:5050,m3.site.test:5050";
const IPS: &str = "127.0.7.1:5050,127.0.7.2:5050,127.0.7.3:5050";
/// With these options of `resolv.conf`, a lookup that gets no answer outlasts the test.
const HANGING: &str = "timeout:30 attempts:5";

struct Site {
    masters: Vec<Process>,
    dns: NameServers,
    launcher: Launcher,
    dir: TempDir,
}

fn ip(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 7, number)
}

impl Site {
    /// Starts three masters, of which the first leads.
    async fn start(resolver_options: &str) -> Result<Self> {
        let dir = test_dir()?;
        let mut site = Self {
            masters: Vec::new(),
            dns: NameServers::start(dir.path(), resolver_options)?,
            launcher: Launcher::new(binary(), dir.path()).open_to(EVERYWHERE),
            dir,
        };
        for id in 1..=3 {
            site.name(&format!("m{id}"), &[id]);
        }
        for id in 1..=3 {
            site.masters.push(site.start_master(id, id)?);
        }
        lead(IPS, "1").await;
        for id in 1..=3 {
            ready(id).await;
        }
        Ok(site)
    }

    fn name(&self, host: &str, numbers: &[u8]) {
        let addresses = numbers.iter().copied().map(ip).collect();
        let name = format!("{host}.site.test");
        self.dns.zone().records.insert(name, addresses);
    }

    fn start_master(&self, id: u8, number: u8) -> Result<Process> {
        let quorum = "--quorum=1=m1.site.test:5050,2=m2.site.test:5050,3=m3.site.test:5050";
        let master = self.launcher.master(id.into(), (ip(number), 5050).into());
        master.args([quorum]).args(LASTING_LEADER).start()
    }

    /// Starts an agent, and waits until this master lists it.
    async fn start_agent(&self, masters: &str, listed_by: &str) -> Result<Process> {
        let address = SocketAddr::from((ip(11), 5051));
        let agent = self.launcher.agent("agent", address, masters);
        let agent = agent.args(["--launcher=posix"]).start()?;
        eventually("the agent", async || {
            let text = wire::get(listed_by, "/slaves").await?.text();
            ensure!(text.contains(&address.to_string()), "{text}");
            Ok(())
        })
        .await;
        Ok(agent)
    }
}

async fn lead(masters: &str, id: &str) {
    let transfer = ["quorum", "transfer-leader", "--masters", masters];
    let transfer = [&transfer[..], &["--to", id]].concat();
    eventually("the transfer", async || output(&transfer).await).await;
}

async fn ready(number: u8) {
    eventually("a ready master", async || {
        let answer = wire::get(&format!("{}:5050", ip(number)), "/ready").await?;
        ensure!(answer.status == 200, "{}", answer.text());
        Ok(())
    })
    .await;
}

/// Runs a command that must succeed long before a hanging lookup ends.
async fn command(masters: &str, arguments: &[&str]) -> Result<String> {
    let arguments = [arguments, &["--masters", masters]].concat();
    let limit = std::time::Duration::from_secs(100);
    let ended = tokio::time::timeout(limit, output(&arguments)).await;
    ended.with_context(|| format!("{arguments:?} has not exited"))?
}

async fn run_job(masters: &str) -> Result<()> {
    let job = ["job", "submit", "--wait", "--user=root", "--command=true"];
    command(masters, &job).await.map(drop)
}

async fn status_says(masters: &str, text: &str) {
    eventually(text, async || {
        let ended = run(&["status", "--masters", masters]).await?;
        ensure!(ended.stdout.contains(text), "{ended:?}");
        Ok(())
    })
    .await;
}

#[test]
fn failover_needs_no_name_server() -> Result<()> {
    with_own_processes("host_names::failover_needs_no_name_server", async {
        let mut site = Site::start(HANGING).await?;
        let _agent = site.start_agent(NAMES, "127.0.7.1:5050").await?;
        // After a restart, the followers have never connected to each other.
        for id in [2, 3] {
            site.masters[usize::from(id) - 1].kill()?;
            site.masters[usize::from(id) - 1].start_again()?;
            ready(id).await;
        }
        run_job(NAMES).await?;
        site.dns.zone().silent_servers = 2;
        status_says(IPS, "it takes seconds to resolve").await;

        site.masters[0].kill()?;
        run_job(IPS).await?;
        status_says(IPS, "2 of 3 voters up").await;
        let log = site.masters[0].log();
        ensure!(!log.contains("watchdog could not notify"), "{log}");
        Ok(())
    })
}

#[test]
fn new_processes_name_the_lookup_that_fails() -> Result<()> {
    let test = "host_names::new_processes_name_the_lookup_that_fails";
    with_own_processes(test, async {
        let site = Site::start("timeout:5 attempts:1").await?;
        site.dns.zone().silent_servers = 2;
        let address = SocketAddr::from((ip(11), 5051));
        let agent = site.launcher.agent("agent", address, NAMES);
        let agent = agent.args(["--launcher=posix"]).start()?;

        let ended = run(&["quorum", "status", "--masters", "127.0.7.2:5050"]).await?;
        let rows = |name: &str| {
            let lines = ended.stdout.lines();
            Vec::from_iter(lines.filter(|it| it.split_whitespace().nth(1) == Some(name)))
        };
        ensure!(rows("m2.site.test:5050").len() == 1, "{ended:?}");
        let leader = rows("m1.site.test:5050").concat();
        ensure!(leader.contains("cannot resolve m1.site.test"), "{ended:?}");
        eventually("the agent's warning", async || {
            ensure!(agent.log().contains("cannot resolve a master's name"));
            Ok(())
        })
        .await;
        Ok(())
    })
}

#[test]
fn commands_wait_for_a_slow_lookup() -> Result<()> {
    with_own_processes("host_names::commands_wait_for_a_slow_lookup", async {
        let site = Site::start("timeout:3").await?;
        site.dns.zone().silent_servers = 1;
        // Given IP addresses, a command still has to resolve the leader's name.
        for (masters, file) in [(NAMES, "by-name"), (IPS, "by-ip")] {
            let file = site.dir.path().join(file).display().to_string();
            command(masters, &["quorum", "status"]).await?;
            command(masters, &["snapshot", "save", "--no-key", &file]).await?;
        }
        Ok(())
    })
}

#[test]
fn unresolved_names_delay_no_command_and_are_reported() -> Result<()> {
    let test = "host_names::unresolved_names_delay_no_command_and_are_reported";
    with_own_processes(test, async {
        let site = Site::start(HANGING).await?;
        let _agent = site.start_agent(NAMES, "127.0.7.1:5050").await?;
        site.dns.zone().unanswered.insert("lost.test".to_owned());
        run_job(&format!("lost.test:5050,{NAMES}")).await?;

        site.dns.zone().records.remove("m3.site.test");
        status_says(NAMES, "cannot resolve m3.site.test:5050").await;
        // The cluster works as before, so the verdict stays the same.
        eventually("a healthy cluster", async || {
            command(NAMES, &["status"]).await
        })
        .await;
        Ok(())
    })
}

#[test]
fn master_that_moves_is_found() -> Result<()> {
    with_own_processes("host_names::master_that_moves_is_found", async {
        let mut site = Site::start(HANGING).await?;
        let _agent = site.start_agent(NAMES, "127.0.7.1:5050").await?;
        site.masters[2].kill()?;
        site.name("m3", &[33]);
        site.masters[2] = site.start_master(3, 33)?;
        ready(33).await;
        lead(NAMES, "3").await;
        run_job(NAMES).await
    })
}

#[test]
fn each_address_of_a_name_counts_as_a_master() -> Result<()> {
    let test = "host_names::each_address_of_a_name_counts_as_a_master";
    with_own_processes(test, async {
        let site = Site::start(HANGING).await?;
        lead(NAMES, "2").await;
        site.name("all", &[1, 2, 3]);
        site.masters[0].signal(Signal::STOP)?;
        let all = "all.site.test:5050";
        let _agent = site.start_agent(all, "127.0.7.2:5050").await?;
        run_job(all).await?;
        let table = run(&["quorum", "status", "--masters", all]).await?.stdout;
        ensure!(table.contains("leader") && !table.contains(all), "{table}");
        let address = SocketAddr::from((ip(12), 5060));
        let _gateway = site.launcher.gateway("gateway", address, all).start()?;
        eventually("a response through the gateway", async || {
            let answer = wire::get(&address.to_string(), "/slaves").await?;
            ensure!(answer.status == 200, "{}", answer.text());
            Ok(())
        })
        .await;
        let file = site.dir.path().join("saved").display().to_string();
        command(all, &["snapshot", "save", "--no-key", &file]).await?;
        Ok(())
    })
}
