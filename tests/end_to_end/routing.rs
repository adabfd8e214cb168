//! The recipes in `examples/routing` with the real proxies.

mod edge;
mod failures;
mod protocols;
mod teams;
mod updates;

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use caprock_tests::cluster::free_ports;
use caprock_tests::{Cluster, eventually, wire};
use serde_json::{Value, json};

use crate::jobs::job;

const TRAEFIK: &str = include_str!("../../examples/routing/traefik.yaml");
const HAPROXY: &str = include_str!("../../examples/routing/haproxy.yaml");
/// `free_ports` holds the UDP ports of 127.0.0.1.
const DNS_HOST: &str = "127.0.0.2";

fn submit(cluster: &Cluster, text: &str) -> Result<()> {
    let file = cluster.dir.path().join("job.yaml");
    std::fs::write(&file, text)?;
    job(cluster, &["submit", "--wait", &file.display().to_string()]);
    Ok(())
}

/// Returns a service that responds with its version.
fn web(version: &str, canaries: u32) -> Value {
    json!({"name": "web", "count": 2, "named_ports": {"http": "auto"},
        "command": format!("printf {version} > index.html; exec busybox httpd -f -p $PORT_HTTP"),
        "service": {"health": {"http": "/", "interval": "500ms"}, "min_healthy_time": "1s",
            "parallel": 2, "stop_delay": "5s", "canaries": canaries, "routes": "127.0.0.1"}})
}

/// Returns the path of Traefik, or reports that the test is skipped.
fn traefik() -> Option<String> {
    let path = std::env::var("CAPROCK_TEST_TRAEFIK").ok();
    if path.is_none() {
        caprock_process::prerequisites::skip(
            "CAPROCK_TEST_TRAEFIK is not set; script/test installs Traefik",
        );
    }
    path
}

/// Starts two agents with the attributes `number:0` and `number:1`, and returns their ports. They
/// share the machine, so each needs ports of its own.
async fn start_agents(cluster: &mut Cluster) -> Result<[Vec<u16>; 2]> {
    let ports = [free_ports(24)?, free_ports(24)?];
    for (number, ports) in ports.iter().enumerate() {
        let ports: Vec<String> = ports.iter().map(|it| format!("{it}-{it}")).collect();
        let resources = format!("--resources=cpus:4;mem:4096;ports:[{}]", ports.join(","));
        cluster.start_agent(&[&resources, &format!("--attributes=number:{number}")])?;
    }
    cluster.wait_for_agents(2).await;
    Ok(ports)
}

/// Returns the output of all tasks. `job logs` would omit those on a drained agent.
fn task_logs(cluster: &Cluster) -> String {
    let mut find = std::process::Command::new("find");
    find.arg(cluster.dir.path()).args([
        "-name", "std*", "-size", "+0", "-exec", "tail", "-v", "{}", "+",
    ]);
    String::from_utf8_lossy(&find.output().expect("find is installed").stdout).into_owned()
}

async fn drain(cluster: &Cluster, agent: &Value) -> Result<()> {
    let drain = json!({"type": "DRAIN_AGENT", "drain_agent": {"agent_id": {"value": agent}}});
    cluster
        .operator()
        .post_path("/api/v1", drain.to_string())
        .await?;
    Ok(())
}

async fn wait_until_drained(cluster: &Cluster) {
    eventually("the drain", async || {
        let leader = cluster.masters[cluster.leader().await].address();
        let agents = wire::get(&leader, "/slaves").await?.text();
        ensure!(agents.contains("DRAINED"), "{}", job(cluster, &["list"]));
        Ok(())
    })
    .await;
}

/// Asks the masters for a port of each healthy proxy, as a load balancer in front of them would.
async fn proxies(masters: &str, name: &str, port: &str) -> Result<Vec<String>> {
    let path = format!("/services/{name}?format=text&port={port}");
    for master in masters.split(',') {
        if let Ok(answer) = wire::get(master, &path).await
            && answer.status == 200
        {
            return Ok(answer.text().lines().map(str::to_owned).collect());
        }
    }
    bail!("no master lists a healthy {name}")
}

/// Sends four requests through each proxy, and returns the versions that answered.
async fn versions(masters: &str, name: &str) -> Result<BTreeSet<String>> {
    let mut seen = BTreeSet::new();
    for proxy in proxies(masters, name, "http").await? {
        for _ in 0..4 {
            let answer = wire::get(&proxy, "/")
                .await
                .with_context(|| proxy.clone())?;
            ensure!(
                answer.status == 200,
                "{proxy}: {} {}",
                answer.status,
                answer.text()
            );
            seen.insert(answer.text());
        }
    }
    Ok(seen)
}

async fn wait_for_versions(masters: &str, name: &str, expected: &[&str]) {
    eventually("the versions behind the proxy", async || {
        let seen = versions(masters, name).await?;
        ensure!(seen.iter().eq(expected), "{seen:?} instead of {expected:?}");
        Ok(())
    })
    .await;
}
