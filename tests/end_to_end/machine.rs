//! An agent's machine: its shutdown, its firewall, and what `caprock doctor` finds on it.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use caprock_process::prerequisites;
use caprock_tests::process::binary;
use caprock_tests::{Cluster, eventually};
use serde_json::{Value, json};

use crate::command::{failure, output};
use crate::own_machines::{shell, with_own_processes};

#[tokio::test]
async fn shutdown_stops_tasks_with_their_grace_and_they_use_no_retry() -> Result<()> {
    let mut cluster = Cluster::start(1, 1).await?;
    let (dir, masters) = (cluster.dir.path().to_owned(), cluster.addresses());
    let log = dir.join("log");
    let note = |text: &str| format!("echo {text} >> {}", log.display());
    // Each command notes its start, and then runs until it is stopped.
    let command = |name: &str, on_signal: &str, signal: &str| {
        let started = note(&format!("started-{name}"));
        format!("trap '{on_signal}' {signal}; {started}; while :; do sleep 1 & wait; done")
    };
    // This takes longer than the grace period of a framework's task, and exits as if it succeeded.
    let save = format!("sleep 4; {}; exit 0", note("saved"));
    let close = format!("{}; exit 0", note("closed"));
    let quit = format!("{}; exit 1", note("quit"));
    let jobs = json!([
        {"name": "saver", "command": command("saver", &save, "TERM"),
            "sidecars": [{"name": "proxy", "command": command("proxy", &close, "TERM")}]},
        {"name": "deaf", "stop_grace": "1s", "command": command("deaf", "", "TERM")},
        {"name": "own", "stop_signal": "SIGUSR1", "command": command("own", &quit, "USR1")},
    ]);
    let file = dir.join("jobs.json").display().to_string();
    fs::write(&file, jobs.to_string())?;
    output(&["job", "submit", &file, "--masters", &masters]).await?;
    let wait_for_starts = async |count: usize| {
        eventually("all commands to start", async || {
            let text = fs::read_to_string(&log)?;
            ensure!(text.matches("started").count() == count, "{text}");
            Ok(())
        })
        .await;
    };
    wait_for_starts(4).await;

    let work_dir = format!("--work-dir={}", dir.join("agent-1").display());
    let stop_tasks = ["agent", &work_dir, "--stop-tasks"];
    let refusal = failure(&stop_tasks).await?;
    ensure!(refusal.contains("cannot stop the tasks"), "{refusal}");
    cluster.agents[0].stop().await;
    ensure!(
        fs::read_to_string(&log)?.lines().count() == 4,
        "a task was signalled"
    );
    output(&stop_tasks).await?;
    let text = fs::read_to_string(&log)?;
    let stopped: Vec<&str> = text.lines().skip(4).filter(|it| *it != "quit").collect();
    ensure!(
        stopped == ["saved", "closed"] && text.contains("quit"),
        "{text}"
    );

    // None of the jobs has retries.
    cluster.agents[0].start_again()?;
    wait_for_starts(8).await;
    Ok(())
}

#[test]
fn firewall_that_blocks_a_service_is_reported_with_a_remedy_that_works() -> Result<()> {
    if prerequisites::skip_without_root() {
        return Ok(());
    }
    let name = "machine::firewall_that_blocks_a_service_is_reported_with_a_remedy_that_works";
    with_own_processes(name, async {
        shell(
            "ip netns add peer; ip link add v0 type veth peer name v1 netns peer
            ip address add 192.0.2.1/24 dev v0; ip link set v0 up
            ip -n peer address add 192.0.2.2/24 dev v1; ip -n peer link set v1 up
            ip route add default via 192.0.2.2
            nft add table inet filter
            nft add chain inet filter forward \
                '{ type filter hook forward priority 0; policy drop; }'",
        )?;
        let mut cluster = Cluster::start(1, 0).await?;
        let resources = "--resources=cpus:2;mem:1024;disk:100;ports:[31000-31000]";
        cluster.start_agent(&[resources, "--condition-recovery-period=0secs"])?;
        let masters = format!("--masters={}", cluster.addresses());
        let job = json!({"name": "web", "service": true, "network": "bridge", "ports": 1,
            "command": "echo hi > index.html; exec busybox httpd -f -p $PORT0"});
        let file = cluster.dir.path().join("job.json").display().to_string();
        fs::write(&file, job.to_string())?;
        output(&["job", "submit", &file, &masters]).await?;

        // The exit status stays 0.
        let status = ["status", &masters];
        let report = eventually("the report of the firewall", async || {
            let text = output(&status).await?;
            ensure!(text.contains("'inet filter forward'"), "{text}");
            Ok(text)
        })
        .await;
        let fetch = "ip netns exec peer curl -sf --noproxy '*' -m 2 192.0.2.1:31000";
        ensure!(shell(fetch).is_err(), "the port is open");
        for rule in report.split('`').filter(|it| it.starts_with("ip ")) {
            shell(&format!("nft insert rule inet filter forward {rule}"))?;
        }
        eventually("the service to answer", async || shell(fetch)).await;
        eventually("the report to disappear", async || {
            let text = output(&status).await?;
            ensure!(!text.contains("nftables"), "{text}");
            Ok(())
        })
        .await;
        output(&["job", "cancel", "web", &masters]).await?;
        Ok(())
    })
}

/// Runs `caprock doctor agent` after a shell command, and returns its checks.
fn doctor(wrapper: &[&str], preparation: &str, config: &str) -> Result<Vec<Value>> {
    let script = format!("{preparation} && exec \"$0\" doctor agent -o json");
    let mut command = Command::new("env");
    command
        .args(wrapper)
        .args(["sh", "-c", &script])
        .arg(binary());
    let output = command.env("CAPROCK_CONFIG", config).output()?;
    let report: Value = serde_json::from_slice(&output.stdout)?;
    Ok(report["checks"].as_array().cloned().unwrap_or_default())
}

#[tokio::test]
async fn doctor_checks_the_masters_and_the_work_directory_of_the_agent() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let (dir, masters) = (cluster.dir.path().display(), cluster.addresses());
    let config = format!("{dir}/agent.toml");
    fs::create_dir(format!("{dir}/var"))?;
    fs::write(
        &config,
        format!("masters = ['{masters}']\nwork-dir = '{dir}/var/agent'"),
    )?;
    let find = |checks: &[Value], name: &str| {
        let found = checks.iter().find(|check| check["name"] == name);
        found.cloned().unwrap_or_default()
    };
    let checks = doctor(&[], "true", &config)?;
    let clock = find(&checks, &format!("clock of {masters}"));
    ensure!(clock["status"] == "ok", "{checks:?}");
    if prerequisites::skip_without_root() {
        return Ok(());
    }
    ensure!(find(&checks, "programs").is_null(), "{checks:?}");

    // This only shows swap to the check, in a mount namespace of its own.
    fs::write(format!("{dir}/swaps"), "Filename\n/swap\n")?;
    let preparation =
        format!("mount -t tmpfs -o noexec none {dir}/var && mount --bind {dir}/swaps /proc/swaps");
    let checks = doctor(&["unshare", "--mount"], &preparation, &config)?;
    let (programs, swap) = (find(&checks, "programs"), find(&checks, "swap"));
    let detail = programs["detail"].to_string();
    ensure!(
        programs["status"] == "ok" && detail.contains("noexec"),
        "{checks:?}"
    );
    let advice = swap["advice"].to_string();
    ensure!(
        swap["status"] == "ok" && advice.contains("cgroups-limit-swap"),
        "{checks:?}"
    );
    Ok(())
}
