//! No request may fail during a rolling update, a canary, a drain or a leader kill.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use caprock_tests::cluster::free_ports;
use caprock_tests::{Cluster, eventually, wire};
use serde_json::json;

use super::{
    DNS_HOST, HAPROXY, TRAEFIK, drain, proxies, start_agents, submit, task_logs, traefik, versions,
    wait_for_versions, wait_until_drained, web,
};
use crate::cli::stderr;
use crate::jobs::{job, try_job};

/// Promotes the canary. After an unplanned election, it must first be healthy for
/// `min_healthy_time` again.
async fn promote(cluster: &Cluster) {
    let output = eventually("a ready canary", async || {
        let output = try_job(cluster, &["promote", "web", "--wait"]);
        let error = stderr(&output);
        ensure!(!error.contains("only 0 of 1 canaries"), "{error}");
        Ok(output)
    })
    .await;
    assert!(output.status.success(), "{}", stderr(&output));
}

async fn change_everything_under_load(cluster: &mut Cluster, name: &'static str) -> Result<()> {
    let masters = cluster.addresses();
    wait_for_versions(&masters, name, &["v1"]).await;
    let is_done = Arc::new(AtomicBool::new(false));
    let client = tokio::spawn({
        let (masters, is_done) = (masters.clone(), Arc::clone(&is_done));
        async move {
            let mut seen = BTreeSet::new();
            while !is_done.load(Ordering::Relaxed) {
                seen.extend(versions(&masters, name).await?);
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            anyhow::Ok(seen)
        }
    });
    submit(cluster, &web("v2", 0).to_string())?;
    wait_for_versions(&masters, name, &["v2"]).await;
    submit(cluster, &web("v3", 1).to_string())?;
    wait_for_versions(&masters, name, &["v2", "v3"]).await;

    // The canary's agent also runs a proxy. The promotion and the drain follow a failover.
    let agent = job(cluster, &["status", "web"])["runs"][0]["agent"]["id"].clone();
    drain(cluster, &agent).await?;
    cluster.kill_leader().await;
    wait_until_drained(cluster).await;
    job(cluster, &["wait", "web"]);
    wait_for_versions(&masters, name, &["v2", "v3"]).await;
    promote(cluster).await;
    wait_for_versions(&masters, name, &["v3"]).await;
    is_done.store(true, Ordering::Relaxed);
    // Only a panic prints the logs of the masters and agents.
    let seen = client
        .await?
        .unwrap_or_else(|error| panic!("a request has failed: {error:#}\n{}", task_logs(cluster)));
    assert!(seen.iter().eq(["v1", "v2", "v3"]), "{seen:?}");
    Ok(())
}

/// Waits until a request through a port of the first Traefik has this result.
async fn expect(masters: &str, port: &str, path: &str, expected: (u16, &str)) {
    eventually(path, async || {
        let proxy = proxies(masters, "traefik", port).await?.remove(0);
        let answer = wire::get(&proxy, path).await?;
        let text = answer.text();
        ensure!(
            answer.status == expected.0 && text.contains(expected.1),
            "{} {text}",
            answer.status
        );
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_through_traefik_fails() -> Result<()> {
    let Some(traefik) = traefik() else {
        return Ok(());
    };
    let mut cluster = Cluster::start(3, 0).await?;
    start_agents(&mut cluster).await?;
    let command = format!(
        "exec {traefik} --entryPoints.tcp-5432.address=:$PORT_DB --api.insecure=true \
         --accessLog.filters.statusCodes=500-599 \
         --entryPoints.traefik.address=127.0.0.1:$PORT_API"
    );
    let recipe = TRAEFIK.replace("exec traefik", &command);
    submit(
        &cluster,
        &recipe.replace("http: 31980", "http: auto, db: auto, api: auto"),
    )?;
    submit(&cluster, &web("v1", 0).to_string())?;
    change_everything_under_load(&mut cluster, "traefik").await?;

    let mut api = web("api", 0);
    api["name"] = "api".into();
    api["service"]["stop_delay"] = "0s".into();
    api["service"]["routes"] =
        json!([{"host": "127.0.0.1", "path": "/api", "strip_path": true}, {"tcp": 5432}]);
    submit(&cluster, &api.to_string())?;
    let masters = cluster.addresses();
    expect(&masters, "http", "/api/index.html", (200, "api")).await;
    expect(&masters, "http", "/index.html", (200, "v3")).await;
    expect(&masters, "db", "/", (200, "api")).await;
    job(&cluster, &["scale", "api", "0"]);
    expect(&masters, "http", "/api/index.html", (503, "")).await;
    expect(&masters, "http", "/apiary", (404, "Not Found")).await;
    // Traefik must also apply the removal of the last route.
    job(&cluster, &["cancel", "api", "web"]);
    expect(&masters, "http", "/", (404, "404 page not found")).await;

    // Polls must succeed while no master is ready, or Traefik would back off and miss changes.
    let killed = cluster.kill_leader().await;
    eventually("Traefik to find no master ready", async || {
        let proxy = proxies(&masters, "traefik", "api").await?.remove(0);
        let service = wire::get(&proxy, "/api/http/services/ready@file")
            .await?
            .text();
        ensure!(
            service.contains("DOWN") && !service.contains("\"UP\""),
            "{service}"
        );
        Ok(())
    })
    .await;
    let poll = "/services?format=traefik";
    expect(&masters, "masters", poll, (200, "caprock-retry")).await;
    cluster.masters[killed].start_again()?;
    job(&cluster, &["cancel", "traefik"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_through_haproxy_fails() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    let mut recipe = HAPROXY.replace("http: 31990", "http: auto");
    for ((master, port), number) in cluster.masters.iter_mut().zip(free_ports(3)?).zip(1..) {
        let address = format!("{DNS_HOST}:{port}");
        master.kill();
        master.set_flag(&format!("--dns-listen={address}"));
        master.start_again()?;
        recipe = recipe.replace(&format!("10.0.0.{number}:8600"), &address);
    }
    assert!(!recipe.contains("10.0.0."), "{recipe}");
    start_agents(&mut cluster).await?;
    submit(&cluster, &recipe)?;
    submit(&cluster, &web("v1", 0).to_string())?;
    change_everything_under_load(&mut cluster, "haproxy").await?;
    job(&cluster, &["cancel", "haproxy", "web"]);
    Ok(())
}
