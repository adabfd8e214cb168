//! Both proxies while updates, machines and masters fail.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::Net;
use caprock_tests::process::{Signal, signal_process};
use caprock_tests::{Cluster, Process, eventually, wire};
use serde_json::{Value, json};
use tokio::net::{TcpSocket, TcpStream};

use super::edge::Edge;
use super::{drain, proxies, submit, traefik, wait_until_drained, web};
use crate::jobs::job;

/// Returns a service with one instance on each agent, as long as both are available.
fn spread(version: &str) -> Value {
    let mut service = web(version, 0);
    service["spread"] = "number".into();
    service
}

/// Returns the agent's ID and the port of the instance on the second agent.
fn second_instance(edge: &Edge) -> Result<(Value, u16)> {
    let status = job(&edge.cluster, &["status", "web"]);
    let found = status["runs"]
        .as_array()
        .into_iter()
        .flatten()
        .find_map(|run| {
            let port = edge.ports[1]
                .iter()
                .find(|port| run["ports"][0] == **port)?;
            Some((run["agent"]["id"].clone(), *port))
        });
    found.with_context(|| format!("the second agent has no instance: {status}"))
}

async fn wait_for_instances(cluster: &Cluster, count: usize) {
    eventually(&format!("{count} ready instances"), async || {
        let listed = proxies(&cluster.addresses(), "web", "http").await?;
        ensure!(listed.len() == count, "{listed:?}");
        Ok(())
    })
    .await;
}

/// Waits until a master has not been current for this long.
async fn wait_for_age(master: &Process, seconds: u64) {
    eventually("a stale master", async || {
        let answer = wire::get(&master.address(), "/services").await?;
        let age: u64 = answer.header("caprock-age-ms").context("no age")?.parse()?;
        ensure!(age > seconds * 1000, "{age} ms");
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_during_a_stuck_update_moves_the_proven_version() -> Result<()> {
    let Some(traefik) = traefik() else {
        return Ok(());
    };
    let mut edge = Edge::start(1, &traefik).await?;
    edge.deploy(&[spread("v1")])?;
    edge.expect(200, "v1").await;
    let (agent, _) = second_instance(&edge)?;
    let mut stuck = spread("v2");
    stuck["service"]["health"] = json!({"http": "/missing", "interval": "1s", "grace": "10m"});
    let file = edge.cluster.dir.path().join("stuck.json");
    std::fs::write(&file, stuck.to_string())?;
    let seen = edge.under_load(async |edge| {
        job(&edge.cluster, &["submit", &file.display().to_string()]);
        drain(&edge.cluster, &agent).await?;
        wait_until_drained(&edge.cluster).await;
        wait_for_instances(&edge.cluster, 2).await;
        Ok(())
    });
    let seen = seen.await?;
    assert!(seen.iter().eq(["v1"]), "{seen:?}");
    let status = job(&edge.cluster, &["status", "web"]);
    assert_eq!(status["rollout"]["state"], "progressing", "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_do_not_wait_for_a_machine_that_has_died_silently() -> Result<()> {
    let Some(traefik) = traefik() else {
        return Ok(());
    };
    let mut edge = Edge::start(1, &traefik).await?;
    let mut service = spread("v1");
    let command = service["command"].as_str().context("a command")?;
    service["command"] = format!("printf $$ > pid; {command}").into();
    edge.deploy(&[service])?;
    let address = format!("127.0.0.1:{}", second_instance(&edge)?.1);
    let pid = wire::get(&address, "/pid").await?.text();
    for proxy in &edge.proxies {
        eventually("the second instance behind the proxy", async || {
            ensure!(wire::get(proxy, "/pid").await?.text() == pid);
            Ok(())
        })
        .await;
    }

    // A port whose queue is full ignores further connections, as a machine without power does.
    edge.cluster.agents[1].signal(Signal::STOP);
    signal_process(pid.parse()?, Signal::KILL)?;
    let _hole = eventually("the instance's port", async || {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(address.parse()?)?;
        anyhow::Ok(socket.listen(0)?)
    })
    .await;
    let _filler = TcpStream::connect(&address).await?;
    // The masters still list the instance, so one of two requests tries it first.
    let twice = async |proxy: &str| {
        for _ in 0..2 {
            let answer = tokio::time::timeout(Duration::from_secs(15), wire::get(proxy, "/")).await;
            let answer = answer.with_context(|| format!("{proxy} waits for the machine"))??;
            ensure!(answer.status == 200, "{proxy}: {}", answer.status);
        }
        Ok(())
    };
    tokio::try_join!(twice(&edge.proxies[0]), twice(&edge.proxies[1]))?;
    let removal = edge.under_load(async |edge| {
        eventually("the removal of the instance", async || {
            let listed = proxies(&edge.cluster.addresses(), "web", "http").await?;
            ensure!(!listed.contains(&address), "{listed:?}");
            Ok(())
        })
        .await;
        Ok(())
    });
    removal.await?;
    // A stopped agent could not kill its tasks at the end of the test.
    edge.cluster.agents[1].signal(Signal::CONT);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn master_that_is_cut_off_sends_no_request_to_a_stopped_instance() -> Result<()> {
    let Some(traefik) = traefik() else {
        return Ok(());
    };
    let net = Net::default();
    net.postpone_identification(true);
    let mut edge = Edge::start_behind(Some(&net), 3, &traefik).await?;
    edge.deploy(&[spread("v1")])?;
    edge.expect(200, "v1").await;
    let old = proxies(&edge.cluster.addresses(), "web", "http").await?;
    // From now on, only the proxies ask this master.
    let follower = edge.cluster.follower().await;
    let cut_off = edge.cluster.masters.remove(follower);
    net.postpone_identification(false);
    for other in &edge.cluster.masters {
        net.change(&cut_off.name, &other.name, |rules| rules.cut = true);
        net.change(&other.name, &cut_off.name, |rules| rules.cut = true);
    }
    let seen = edge.under_load(async |edge| {
        eventually("the refusal of outdated routes", async || {
            let answer = wire::get(&cut_off.address(), "/services?format=traefik").await?;
            ensure!(answer.status == 503, "{}", answer.status);
            Ok(())
        })
        .await;
        submit(&edge.cluster, &spread("v2").to_string())?;
        for address in &old {
            eventually("the exit of an old instance", async || {
                ensure!(TcpStream::connect(address).await.is_err());
                Ok(())
            })
            .await;
        }
        // The proxies ask the masters several times in this period.
        let answer = wire::get(&cut_off.address(), "/services").await?;
        let age: u64 = answer.header("caprock-age-ms").context("no age")?.parse()?;
        wait_for_age(&cut_off, age / 1000 + 4).await;
        Ok(())
    });
    let seen = seen.await?;
    assert!(seen.iter().eq(["v1", "v2"]), "{seen:?}");
    Ok(())
}

/// The instances keep listening, like another task that gets their ports.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proxies_forget_unready_instances_and_keep_ready_ones_without_masters() -> Result<()> {
    let Some(traefik) = traefik() else {
        return Ok(());
    };
    let mut edge = Edge::start(3, &traefik).await?;
    let sick = edge.cluster.dir.path().join("sick");
    let mut service = spread("v1");
    service["service"]["health"] = json!({"command": format!("test ! -e {}", sick.display()),
        "interval": "500ms", "restart": false});
    edge.deploy(&[service])?;
    edge.expect(200, "v1").await;
    std::fs::write(&sick, "")?;
    let began = std::time::Instant::now();
    edge.expect(503, "").await;
    // Freed ports rest for a minute.
    assert!(
        began.elapsed() < Duration::from_secs(30),
        "{:?}",
        began.elapsed()
    );
    std::fs::remove_file(&sick)?;
    wait_for_instances(&edge.cluster, 2).await;
    edge.expect(200, "v1").await;

    let outage = edge.under_load(async |edge| {
        edge.cluster.masters[0].kill();
        edge.cluster.masters[1].kill();
        wait_for_age(&edge.cluster.masters[2], 10).await;
        edge.cluster.masters[2].kill();
        edge.expect(200, "v1").await;
        Ok(())
    });
    outage.await?;
    Ok(())
}
