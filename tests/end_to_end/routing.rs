//! The recipes in `examples/routing` with the real proxies. No request may fail during a rolling
//! update, a canary, a drain or a leader kill.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use caprock_tests::cluster::free_ports;
use caprock_tests::{Cluster, eventually, wire};
use serde_json::{Value, json};

use crate::cli::stderr;
use crate::jobs::{job, try_job};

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

/// Starts two agents. They share the machine, so each needs ports of its own.
async fn start_agents(cluster: &mut Cluster) -> Result<()> {
    for _ in 0..2 {
        let ports: Vec<String> = free_ports(12)?
            .iter()
            .map(|it| format!("{it}-{it}"))
            .collect();
        let resources = format!("--resources=cpus:4;mem:4096;ports:[{}]", ports.join(","));
        cluster.start_agent(&[&resources])?;
    }
    cluster.wait_for_agents(2).await;
    Ok(())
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
    let drain = json!({"type": "DRAIN_AGENT", "drain_agent": {"agent_id": {"value": agent}}});
    cluster
        .operator()
        .post_path("/api/v1", drain.to_string())
        .await?;
    cluster.kill_leader().await;
    eventually("the drain", async || {
        let leader = cluster.masters[cluster.leader().await].address();
        let agents = wire::get(&leader, "/slaves").await?.text();
        ensure!(agents.contains("DRAINED"), "{}", job(cluster, &["list"]));
        Ok(())
    })
    .await;
    job(cluster, &["wait", "web"]);
    wait_for_versions(&masters, name, &["v2", "v3"]).await;
    promote(cluster).await;
    wait_for_versions(&masters, name, &["v3"]).await;
    is_done.store(true, Ordering::Relaxed);
    // Only a panic prints the logs of the masters and agents.
    let seen = client.await?.unwrap_or_else(|error| {
        // `job logs` would omit the proxy on the drained agent.
        let mut find = std::process::Command::new("find");
        find.arg(cluster.dir.path()).args([
            "-name", "std*", "-size", "+0", "-exec", "tail", "-v", "{}", "+",
        ]);
        let logs = find.output().expect("find is installed").stdout;
        panic!(
            "a request has failed: {error:#}\n{}",
            String::from_utf8_lossy(&logs)
        )
    });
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
    let Ok(traefik) = std::env::var("CAPROCK_TEST_TRAEFIK") else {
        caprock_prerequisites::skip(
            "CAPROCK_TEST_TRAEFIK is not set; script/test installs Traefik",
        );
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

/// The default team has a service of the same name, which the team's clients must not reach.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_and_proxies_of_a_team_reach_its_own_service() -> Result<()> {
    let dns = format!("{DNS_HOST}:{}", free_ports(1)?[0]);
    let mut cluster = Cluster::start_with(1, 0, &[&format!("--dns-listen={dns}")]).await?;
    start_agents(&mut cluster).await?;
    let user = std::process::Command::new("id").arg("-un").output()?.stdout;
    let team = json!({"name": "shop", "users": [String::from_utf8(user)?.trim()]});
    cluster
        .operator()
        .post_path("/teams", team.to_string())
        .await?;
    for team in ["default", "shop"] {
        let mut service = web(team, 0);
        service["team"] = team.into();
        service["service"]["routes"] = if team == "shop" {
            "127.0.0.1"
        } else {
            "a.example"
        }
        .into();
        submit(&cluster, &service.to_string())?;
    }
    let command = r#"for url in $CAPROCK_DISCOVERY; do
        web=$(curl -fs "$url/web?format=text" | head -n 1) && break; done
        test "$(curl -fs "$web")" = shop"#;
    let client = json!({"name": "client", "team": "shop", "command": command});
    submit(&cluster, &client.to_string())?;

    let master = cluster.addresses();
    for (path, teams) in [
        ("/services", json!([null, "shop"])),
        ("/services?team=shop", json!(["shop"])),
        ("/services?team=default", json!([null])),
    ] {
        let list: Value = serde_json::from_slice(&wire::get(&master, path).await?.body)?;
        let rows = list["services"].as_array().context("a list")?.iter();
        assert_eq!(rows.map(|it| it["team"].clone()).collect::<Value>(), teams);
    }

    let recipe = HAPROXY.replace("http: 31990", "http: auto");
    let recipe = (1..=3).fold(recipe, |it, n| {
        it.replace(&format!("10.0.0.{n}:8600"), &dns)
    });
    let recipe = recipe.replace("_tcp.jobs.", "_tcp.shop.jobs.");
    submit(&cluster, &format!("team: shop\n{recipe}"))?;
    wait_for_versions(&master, "haproxy@shop", &["shop"]).await;
    let Ok(traefik) = std::env::var("CAPROCK_TEST_TRAEFIK") else {
        caprock_prerequisites::skip(
            "CAPROCK_TEST_TRAEFIK is not set; script/test installs Traefik",
        );
        return Ok(());
    };
    let recipe = TRAEFIK.replace("exec traefik", &format!("exec {traefik}"));
    let recipe = recipe.replace("http: 31980", "http: auto");
    submit(&cluster, &format!("team: shop\n{recipe}"))?;
    wait_for_versions(&master, "traefik@shop", &["shop"]).await;
    Ok(())
}
