//! Tests a TLS-only cluster on separate simulated machines. It needs one more command than a
//! plaintext cluster, and its certificates are rotated, revoked and reissued while tasks run.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::Process;
use caprock_tests::eventually;
use caprock_tests::process::AGENT_SHUTDOWN;
use serde_json::Value;

use crate::own_machines::{Machines, on_own_machines};

const MASTERS: [&str; 3] = ["m1", "m2", "m3"];

/// The machines, and what runs on them.
struct Cluster {
    machines: Machines,
    masters: String,
    /// The certificate that the operator's commands present.
    identity: PathBuf,
    running: Vec<Process>,
}

impl Cluster {
    fn new(machines: Machines) -> Self {
        let addresses = MASTERS.map(|name| format!("{}:5050", machines.ip(name)));
        Self {
            masters: addresses.join(","),
            identity: machines.disk("m1").join("tls"),
            machines,
            running: Vec::new(),
        }
    }

    fn start_masters(&mut self, flags: &[&str]) -> Result<()> {
        for name in MASTERS {
            self.start_master(name, flags)?;
        }
        Ok(())
    }

    fn start_master(&mut self, name: &str, flags: &[&str]) -> Result<()> {
        let quorum = (1..).zip(self.masters.split(','));
        let quorum: Vec<String> = quorum.map(|(id, at)| format!("{id}={at}")).collect();
        let mut arguments = vec![
            "master".to_owned(),
            "--id=0".to_owned(),
            format!("--listen={}:5050", self.machines.ip(name)),
            format!("--data-dir={}", self.machines.disk(name).display()),
            format!("--quorum={}", quorum.join(",")),
        ];
        arguments.extend(flags.iter().map(ToString::to_string));
        self.running.push(self.machines.start(name, &arguments)?);
        Ok(())
    }

    fn start_agent(&mut self, name: &str, token: &Path) -> Result<()> {
        let arguments = [
            "agent".to_owned(),
            format!("--masters={}", self.masters),
            format!("--listen={}:5051", self.machines.ip(name)),
            format!("--work-dir={}", self.machines.disk(name).display()),
            format!("--hostname={name}"),
            "--resources=cpus:4;mem:4096;disk:4096;ports:[31000-32000]".to_owned(),
            "--tls=require".to_owned(),
            format!("--join-token-file={}", token.display()),
        ];
        self.running.push(self.machines.start(name, &arguments)?);
        Ok(())
    }

    /// Runs an operator's command on the machine of the first master.
    async fn ask(&self, arguments: &[&str]) -> Result<String> {
        let masters = format!("--masters={}", self.masters);
        let arguments = [arguments, &[&masters]].concat();
        let ended = self.machines.ask("m1", &self.identity, &arguments).await?;
        ensure!(ended.success, "{arguments:?}: {}", ended.stderr);
        Ok(ended.stdout)
    }

    async fn list(&self, arguments: &[&str]) -> Result<Vec<Value>> {
        let text = self.ask(&[arguments, &["-o", "json"]].concat()).await?;
        Ok(serde_json::from_str(&text)?)
    }

    /// Creates a token and writes it to a file, as an operator would give it to a machine.
    async fn token(&self, role: &str, uses: u32) -> Result<PathBuf> {
        let (role, uses) = (format!("--role={role}"), format!("--uses={uses}"));
        let token = self.ask(&["token", "create", &role, &uses]).await?;
        let name = format!("token-{}", token[token.len().saturating_sub(9)..].trim());
        let file = self.machines.dir.path().join(name);
        std::fs::write(&file, token)?;
        Ok(file)
    }

    /// Waits until this many agents are active, and returns their sorted IDs.
    async fn wait_for_agents(&self, count: usize) -> Vec<String> {
        eventually("the agents", async || {
            let agents = self.list(&["agents"]).await.map_err(|e| format!("{e:#}"))?;
            let active = agents.iter().filter(|agent| agent["state"] == "active");
            let ids = active.filter_map(|agent| Some(agent["id"].as_str()?.to_owned()));
            let mut ids: Vec<String> = ids.collect();
            ids.sort();
            match ids.len() == count {
                true => Ok(ids),
                false => Err(format!("{agents:?}")),
            }
        })
        .await
    }

    async fn running_tasks(&self) -> Result<Vec<String>> {
        let tasks = self.list(&["tasks"]).await?;
        let running = tasks.iter().filter(|task| task["state"] == "TASK_RUNNING");
        let ids = running.filter_map(|task| Some(task["id"].as_str()?.to_owned()));
        Ok(ids.collect())
    }
}

impl Drop for Cluster {
    /// Makes agents kill their tasks, so that the test leaves no process behind.
    fn drop(&mut self) {
        let agents = self.running.iter_mut();
        for agent in agents.filter(|process| process.name.starts_with('a')) {
            agent.shut_down_agent(AGENT_SHUTDOWN);
        }
    }
}

#[test]
fn tls_only_cluster_needs_one_extra_command() -> Result<()> {
    let name = "identities::tls_only_cluster_needs_one_extra_command";
    on_own_machines(name, async {
        let machines = Machines::new(&["m1", "m2", "m3", "a1", "a2", "g"])?;
        let mut cluster = Cluster::new(machines);
        let nowhere = cluster.machines.disk("nobody");
        let made = cluster
            .machines
            .ask("m1", &nowhere, &["token", "create", "--new-cluster"]);
        let new_cluster = cluster.machines.dir.path().join("new-cluster");
        let secret = made.await?.stdout;
        std::fs::write(&new_cluster, &secret)?;
        let token = format!("--join-token-file={}", new_cluster.display());
        cluster.start_masters(&["--tls=require", &token])?;
        let agents = eventually("a token for agents", async || {
            let token = cluster.token("agent", 2).await;
            token.map_err(|error| format!("{error:#}"))
        });
        let agents = agents.await;
        cluster.start_agent("a1", &agents)?;
        cluster.start_agent("a2", &agents)?;
        cluster.wait_for_agents(2).await;

        let token = ["token", "create", "--role=gateway", "--name=g"];
        let gateway = cluster.machines.dir.path().join("gateway.token");
        std::fs::write(&gateway, cluster.ask(&token).await?)?;
        // The gateway vouches for the certificate of this principal.
        let identity = cluster.machines.disk("m1").join("ops");
        let data_dir = format!("--data-dir={}", cluster.machines.disk("m1").display());
        let masters = format!("--masters={}", cluster.masters);
        let login = ["login", "--name=ops", &data_dir, &masters];
        let ended = cluster.machines.ask("m1", &identity, &login).await?;
        ensure!(ended.success, ended.stderr);
        let open = [
            "cluster",
            "open",
            "gateway/g",
            "--for=frameworks,read",
            "--as=ops",
        ];
        cluster.ask(&open).await?;
        let arguments = [
            "gateway".to_owned(),
            format!("--masters={}", cluster.masters),
            format!("--listen={}:5060", cluster.machines.ip("g")),
            format!("--data-dir={}", cluster.machines.disk("g").display()),
            "--tls=require".to_owned(),
            format!("--join-token-file={}", gateway.display()),
        ];
        cluster
            .running
            .push(cluster.machines.start("g", &arguments)?);
        let through = format!("--masters={}:5060", cluster.machines.ip("g"));
        let hello = ["run", "--name=hello", "--command=echo hi", &through];
        eventually("a task behind the gateway", async || {
            let ended = cluster.machines.ask("m1", &identity, &hello).await;
            let ended = ended.map_err(|error| error.to_string())?;
            match ended.success && ended.stdout.contains("hi") {
                true => Ok(()),
                false => Err(ended.stderr),
            }
        })
        .await;

        // Neither a client without a certificate nor the bootstrap token is accepted.
        let masters = format!("--masters={}", cluster.masters);
        let ask = ["agents", "--timeout=1secs", &masters];
        let refused = cluster.machines.ask("a1", &nowhere, &ask).await?;
        ensure!(
            !refused.success,
            "a client without a certificate got a response"
        );
        for name in ["m1", "m2", "m3", "a1", "a2", "g"] {
            let log =
                std::fs::read_to_string(cluster.machines.dir.path().join(format!("{name}.log")))?;
            ensure!(!log.contains(secret.trim()), "{name} has logged the token");
        }
        // A person's certificate would keep the old CA trusted.
        cluster.ask(&["cert", "revoke", "operator/ops"]).await?;
        rotation_and_revocation(&mut cluster).await
    })
}

/// Checks that a task keeps running while all certificates are rotated, and while its agent's is
/// revoked and reissued.
async fn rotation_and_revocation(cluster: &mut Cluster) -> Result<()> {
    let masters = format!("--masters={}", cluster.masters);
    let identity = cluster.identity.clone();
    let long = ["run", "--name=long", "--command=sleep 1000", &masters];
    let mut task = Box::pin(cluster.machines.ask("m1", &identity, &long));
    let work = async {
        eventually("a task that lasts", async || {
            let tasks = cluster
                .running_tasks()
                .await
                .map_err(|e| format!("{e:#}"))?;
            (tasks.len() == 1).then_some(()).ok_or(format!("{tasks:?}"))
        })
        .await;
        let before = cluster.running_tasks().await?;
        cluster.ask(&["cert", "rotate-ca"]).await?;
        eventually("the old authority to leave", async || {
            let all = cluster.list(&["cert", "list", "--authorities"]).await;
            let all = all.map_err(|error| format!("{error:#}"))?;
            (all.len() == 1).then_some(()).ok_or(format!("{all:?}"))
        })
        .await;
        ensure!(
            cluster.running_tasks().await? == before,
            "the task was lost"
        );

        let ids = cluster.wait_for_agents(2).await;
        let tasks = cluster.list(&["tasks"]).await?;
        let agent = tasks.iter().find(|task| task["state"] == "TASK_RUNNING");
        let agent = agent
            .and_then(|task| task["agent_id"].as_str())
            .context("its agent")?;
        ensure!(
            ids.iter().any(|id| id == agent),
            "{agent} is none of {ids:?}"
        );
        cluster
            .ask(&["cert", "revoke", &format!("agent/{agent}")])
            .await?;
        cluster.wait_for_agents(1).await;
        let name = cluster.list(&["agents"]).await?;
        let name = name.iter().find(|it| it["id"] == agent);
        let name = name
            .and_then(|it| it["hostname"].as_str())
            .context("its name")?
            .to_owned();
        let token = cluster.token("agent", 1).await?;
        anyhow::Ok((name, token, before))
    };
    let (name, token, before) = tokio::select! {
        prepared = work => prepared?,
        ended = &mut task => anyhow::bail!("the task ended: {:?}", ended?),
    };
    let place = cluster
        .running
        .iter()
        .position(|process| process.name == name);
    let mut old = cluster.running.remove(place.context("its process")?);
    old.kill()?;
    cluster.start_agent(&name, &token)?;
    cluster.wait_for_agents(2).await;
    ensure!(
        cluster.running_tasks().await? == before,
        "the task was lost"
    );
    Ok(())
}
