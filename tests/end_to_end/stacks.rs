//! Runs the commands of `examples/stacks/README.md` as they are written, and kills the leader
//! during each update and each rollback.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result, bail};
use caprock_local_cluster::{EVERYWHERE, Launcher, Process};
use caprock_tests::cluster::{LASTING_LEADER, test_dir};
use caprock_tests::eventually;
use caprock_tests::process::binary;
use serde_json::Value;
use tempfile::TempDir;

use crate::own_machines::{shell, with_own_processes};
use crate::terminal::{Desk, Terminal, blocks, repository};

/// Three machines with a master and an agent each. The masters are the only name servers, and use
/// another domain than the default, which a job file therefore cannot assume.
struct Site {
    user: Terminal,
    operator: Terminal,
    _agents: Vec<Process>,
    masters: Vec<(SocketAddr, Process)>,
    _desk: Desk,
    _dir: TempDir,
}

impl Site {
    async fn start() -> Result<Self> {
        let dir = test_dir()?;
        // The tasks do not run as root.
        std::fs::set_permissions(dir.path(), PermissionsExt::from_mode(0o755))?;
        let launcher = Launcher::new(binary(), dir.path())
            .open_to(EVERYWHERE)
            .variable("CAPROCK_HOLD", "30secs");
        let addresses = [11, 12, 13].map(|it| SocketAddr::from(([127, 0, 0, it], 5050)));
        let list = addresses.map(|it| it.to_string()).join(",");
        let servers = addresses.map(|it| format!("nameserver {}\n", it.ip()));
        let resolver = dir.path().join("resolv.conf");
        std::fs::write(&resolver, servers.concat())?;
        // With systemd-resolved, the file is a link into /run, which is empty here.
        shell(&format!(
            r#"file=$(readlink -m /etc/resolv.conf)
            test -e "$file" || install -D /dev/null "$file"
            mount --bind {} "$file""#,
            resolver.display()
        ))?;

        let (mut masters, mut agents) = (Vec::new(), Vec::new());
        let specs = launcher.masters(&addresses, &addresses);
        for (address, master) in addresses.into_iter().zip(specs) {
            let (ip, name) = (address.ip(), format!("agent-{}", agents.len() + 1));
            let dns = [format!("--dns-listen={ip}"), "--dns-domains=site".into()];
            masters.push((address, master.args(dns).args(LASTING_LEADER).start()?));
            let agent = launcher.agent(&name, (ip, 5051).into(), &list).args([
                format!("--hostname={name}"),
                format!("--runtime-dir=/run/{name}"),
                "--launcher=posix".to_owned(),
                "--resources=cpus:8;mem:8192;disk:8192;ports:[2379-6379,31000-32000]".to_owned(),
            ]);
            agents.push(agent.start()?);
        }
        let (mut desk, example) = (Desk::new()?, repository("examples/stacks"));
        let (mut user, mut operator) = (desk.terminal(&example)?, desk.terminal(&example)?);
        for terminal in [&mut user, &mut operator] {
            let export = format!("export CAPROCK_MASTERS={list}");
            terminal.run(&export).await?;
        }
        Ok(Self {
            user,
            operator,
            _agents: agents,
            masters,
            _desk: desk,
            _dir: dir,
        })
    }

    async fn run(&mut self, block: &str) -> Result<String> {
        let mut output = String::new();
        for command in block.lines() {
            output += &self.user.run(command).await?;
        }
        Ok(output)
    }

    /// Runs a command that changes a service, and kills the leader when the change has begun.
    async fn run_across_failover(&mut self, command: &str, service: &str) -> Result<()> {
        let (operator, masters) = (&mut self.operator, &mut self.masters);
        let before = definition(operator, service).await?;
        let fail_over = async {
            eventually("the change to begin", async || {
                let is_changed = definition(operator, service).await? != before;
                is_changed.then_some(()).context("it has not")
            })
            .await;
            let find = r#"caprock quorum status | awk '$3 == "leader" {print $2}'"#;
            let leader: SocketAddr = operator.run(find).await?.trim().parse()?;
            let found = masters.iter_mut().find(|(address, _)| *address == leader);
            let (_, master) = found.context("the leader is unknown")?;
            master.kill()?;
            anyhow::Ok((leader, master))
        };
        let (output, killed) = tokio::join!(self.user.run(command.trim()), fail_over);
        let (address, master) = killed?;
        output?;
        master.start_again()?;
        let ready = format!("curl -fsS http://{address}/ready");
        eventually("the master to return", async || operator.run(&ready).await).await;
        Ok(())
    }

    /// Repeats a command until it prints this text.
    async fn expect(&mut self, command: &str, expected: &str) {
        eventually(expected, async || {
            let output = self.run(command).await?;
            (output == expected).then_some(()).context(output)
        })
        .await;
    }
}

async fn definition(terminal: &mut Terminal, service: &str) -> Result<Value> {
    let status = format!("caprock job status {service} -o json");
    let status: Value = serde_json::from_str(&terminal.run(&status).await?)?;
    Ok(status["spec"].clone())
}

/// Returns the commands that deploy, use, update and roll back the first or the second stack.
fn commands(stack: usize) -> Result<[String; 4]> {
    let blocks = blocks("examples/stacks/README.md")?;
    let blocks: Vec<String> = blocks.into_iter().map(|(_, text)| text).collect();
    let Some([deploy, usage, changes]) = blocks.chunks(3).nth(stack) else {
        bail!("the README has {} code blocks", blocks.len());
    };
    let (update, rollback) = changes.split_once('\n').context("one change")?;
    Ok([deploy.as_str(), usage, update, rollback].map(str::to_owned))
}

#[test]
fn etcd_is_deployed_updated_and_rolled_back_across_leader_kills() -> Result<()> {
    // In a user namespace, the test would have no other user for the tasks.
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name = "stacks::etcd_is_deployed_updated_and_rolled_back_across_leader_kills";
    with_own_processes(name, async {
        let [deploy, usage, update, rollback] = commands(0)?;
        let mut site = Site::start().await?;
        site.run(&deploy).await?;
        let members = site.run(&usage).await?;
        for index in 0..3 {
            let peer = format!("started, member-{index}, http://{index}.etcd.jobs.site:2380");
            assert!(members.contains(&peer), "{members}");
        }
        let quotas = "for it in 0 1 2; do curl -fsS $it.etcd.jobs.site:2379/metrics \
                      | awk '$1 == \"etcd_server_quota_backend_bytes\" {print $2}'; done";
        for (command, quota) in [(update, "4e+08\n"), (rollback, "2e+08\n")] {
            site.run_across_failover(&command, "etcd").await?;
            assert_eq!(site.run(quotas).await?, quota.repeat(3));
            let value = site.run("etcdctl get greeting --print-value-only").await?;
            assert_eq!(value, "hello\n");
        }
        Ok(())
    })
}

#[test]
fn poll_is_deployed_updated_and_rolled_back_across_leader_kills() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name = "stacks::poll_is_deployed_updated_and_rolled_back_across_leader_kills";
    with_own_processes(name, async {
        let [deploy, usage, update, rollback] = commands(1)?;
        let mut site = Site::start().await?;
        site.run(&deploy).await?;
        site.run(&usage).await?;
        let each = "for it in $(caprock service resolve poll); do curl -fsS $it/; done";
        let table = "PGPASSWORD=my-db-password psql -h db.jobs.site -U poll postgres \
                     -Atc 'select count(*) from votes'";
        for (command, question, votes) in [
            (update, "Vim or Emacs?\n", 2),
            (rollback, "Tabs or spaces?\n", 3),
        ] {
            site.run_across_failover(&command, "poll").await?;
            site.expect(each, &question.repeat(2)).await;
            let address = "$(caprock service resolve poll | sed -n 1p)";
            site.run(&format!("curl -fsS -d voter-{votes} {address}"))
                .await?;
            site.expect(table, &format!("{votes}\n")).await;
        }
        // Nothing had to fail or to try again while the jobs before it were starting.
        for service in ["queue", "db", "worker"] {
            let status = format!("caprock job status {service} -o json");
            let status: Value = serde_json::from_str(&site.run(&status).await?)?;
            let task = status["runs"][0]["id"].as_str().unwrap_or_default();
            assert!(task.ends_with(".0.1"), "{status}");
        }
        Ok(())
    })
}
