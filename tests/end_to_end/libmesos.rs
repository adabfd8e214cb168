//! Frameworks on the real driver of Mesos 1.11.0.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use caprock_tests::cluster::free_ports;
use caprock_tests::{Cluster, eventually, wire};
use serde_json::Value;

use crate::handover::lead;
use crate::program::{Program, clients, given, zookeeper};

fn libmesos() -> Option<PathBuf> {
    given("CAPROCK_TEST_LIBMESOS")
}

/// A running `clients/libmesos_scheduler.py`.
pub struct Driver(Program);

impl Driver {
    fn start(libmesos: &Path, cluster: &Cluster, arguments: &[&str]) -> Result<Self> {
        Self::start_in(libmesos, cluster.dir.path(), arguments)
    }

    pub fn start_in(libmesos: &Path, dir: &Path, arguments: &[&str]) -> Result<Self> {
        let port = free_ports(1)?[0];
        let mut command = Command::new(libmesos.join("python2"));
        command
            .arg(clients().join("libmesos_scheduler.py"))
            .args(arguments)
            .env("LD_LIBRARY_PATH", libmesos.join("lib"))
            .env("PYTHONPATH", libmesos.join("site"))
            .env("LIBPROCESS_IP", "127.0.0.1")
            .env("LIBPROCESS_PORT", port.to_string());
        Program::start(&mut command, dir.join(format!("driver-{port}.log"))).map(Self)
    }

    pub fn order(&mut self, line: &str) -> Result<()> {
        Ok(writeln!(
            self.0.child.stdin.as_mut().context("no input")?,
            "{line}"
        )?)
    }

    /// Returns the remainder of each callback line with this prefix.
    fn callbacks(&self, start: &str) -> Vec<String> {
        let output = self.0.output();
        let rests = output
            .lines()
            .filter_map(|line| line.strip_prefix("> ")?.strip_prefix(start));
        rests.map(|rest| rest.trim().to_owned()).collect()
    }

    pub async fn hears(&self, start: &str) -> String {
        eventually(start, async || {
            self.callbacks(start).pop().ok_or_else(|| self.0.output())
        })
        .await
    }

    /// Repeats a command that may be lost, as in Mesos, until it takes effect.
    pub async fn insist(&mut self, order: &str, effect: &str) {
        let before = self.callbacks(effect).len();
        eventually(effect, async || {
            self.order(order)?;
            ensure!(self.callbacks(effect).len() > before, self.0.output());
            Ok(())
        })
        .await;
    }

    pub async fn runs(&mut self, task: &str) -> Result<()> {
        self.order(&format!("run {task} true"))?;
        self.hears(&format!("update {task} TASK_FINISHED")).await;
        Ok(())
    }
}

/// Waits until `/state` has this value.
async fn state_has(cluster: &Cluster, pointer: &str, wanted: impl Into<Value>) {
    let wanted = wanted.into();
    eventually(pointer, async || {
        let leader = cluster.masters[cluster.leader().await].address();
        let state: Value = serde_json::from_slice(&wire::get(&leader, "/state").await?.body)?;
        ensure!(
            state.pointer(pointer) == Some(&wanted),
            "{:?}",
            state.pointer(pointer)
        );
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn driver_survives_ten_leaders_and_a_gateway_restart_and_can_fail_over() -> Result<()> {
    let Some(libmesos) = libmesos() else {
        return Ok(());
    };
    let mut cluster = Cluster::start(3, 1).await?;
    let mut gateway = cluster.start_gateway(&[]).await?;
    let mut first = Driver::start(&libmesos, &cluster, &[&gateway.address()])?;
    let id = first.hears("registered").await;
    first.order("run long sleep 1000")?;
    first.hears("update long TASK_RUNNING").await;
    for round in 0..10 {
        let killed = cluster.kill_leader().await;
        first.runs(&format!("short-{round}")).await?;
        cluster.masters[killed].start_again()?;
        cluster.wait_until_caught_up(killed).await;
    }
    gateway.kill();
    gateway.start_again()?;
    // The response to this reconciliation arrives after the event that rescinds the driver's
    // offers.
    first
        .insist("reconcile", "reconciled long TASK_RUNNING")
        .await;
    first.runs("after").await?;
    let healthy = ["offers", "rescinded", "STARTING", "RUNNING", "FINISHED"];
    let mut others = first.callbacks("");
    others.retain(|line| !healthy.iter().any(|end| line.ends_with(end)));
    assert_eq!(others, [format!("registered {id}")]);

    let arguments = [&gateway.address(), &format!("id={id}"), "explicit=1"];
    let mut second = Driver::start(&libmesos, &cluster, &arguments)?;
    assert_eq!(second.hears("registered").await, id);
    assert_eq!(first.hears("error").await, "Framework failed over");
    second.runs("explicit").await?;
    second.order("kill long")?;
    second.hears("update long TASK_KILLED").await;
    second.order("stop")?;
    state_has(&cluster, "/completed_frameworks/0/id", id).await;
    Ok(())
}

#[tokio::test]
async fn driver_at_the_leader_survives_transfers_there_and_back() -> Result<()> {
    let Some(libmesos) = libmesos() else {
        return Ok(());
    };
    let cluster = Cluster::start(3, 1).await?;
    let home = cluster.leader().await;
    let mut driver = Driver::start(&libmesos, &cluster, &[&cluster.masters[home].address()])?;
    let id = driver.hears("registered").await;
    driver.runs("before").await?;
    for (task, next) in [("there", (home + 1) % 3), ("back", home)] {
        lead(&cluster, next).await;
        driver.runs(task).await?;
    }
    let healthy = ["offers", "rescinded", "STARTING", "RUNNING", "FINISHED"];
    let mut others = driver.callbacks("");
    others.retain(|line| !healthy.iter().any(|end| line.ends_with(end)));
    assert_eq!(others, [format!("registered {id}")]);
    Ok(())
}

#[tokio::test]
async fn an_aborted_driver_has_no_offers_and_a_dead_one_is_disconnected() -> Result<()> {
    let Some(libmesos) = libmesos() else {
        return Ok(());
    };
    let cluster = Cluster::start(1, 1).await?;
    let mut driver = Driver::start(&libmesos, &cluster, &[&cluster.addresses()])?;
    driver.hears("offers").await;
    driver.order("abort")?;
    state_has(&cluster, "/frameworks/0/offers", Value::Array(Vec::new())).await;
    state_has(&cluster, "/frameworks/0/connected", true).await;
    drop(driver);
    state_has(&cluster, "/frameworks/0/connected", false).await;
    Ok(())
}

#[tokio::test]
async fn drivers_authenticate_at_a_gateway_behind_nat() -> Result<()> {
    let Some(libmesos) = libmesos() else {
        return Ok(());
    };
    let credentials = r#"--credentials={"credentials":[{"principal":"alice","secret":"a"}]}"#;
    let cluster = Cluster::start_with(1, 1, &[credentials, "--authenticate-frameworks"]).await?;
    let front = format!("127.0.0.1:{}", free_ports(1)?[0]);
    let gateway = cluster
        .start_gateway(&[&format!("--advertise={front}")])
        .await?;
    let nat = caprock_local_cluster::Net::default();
    nat.serve("gateway", front.parse()?, gateway.address().parse()?)
        .await?;
    let nobody = Driver::start(&libmesos, &cluster, &[&front])?;
    assert!(
        nobody
            .hears("error")
            .await
            .ends_with("is not authenticated")
    );
    let wrong = Driver::start(&libmesos, &cluster, &[&front, "secret=b"])?;
    assert_eq!(wrong.hears("error").await, "Master refused authentication");
    let mut right = Driver::start(&libmesos, &cluster, &[&front, "secret=a"])?;
    right.runs("t").await?;
    state_has(&cluster, "/frameworks/0/principal", "alice").await;
    Ok(())
}

#[tokio::test]
async fn driver_follows_zookeeper_and_is_released_by_its_previous_master() -> Result<()> {
    let Some(libmesos) = libmesos() else {
        return Ok(());
    };
    let mut cluster = Cluster::start(3, 1).await?;
    let servers: Vec<_> = free_ports(3)?
        .iter()
        .map(|port| format!("127.0.0.1:{port}"))
        .collect();
    for (master, server) in cluster.masters.iter_mut().zip(&servers) {
        master.kill();
        master.set_flag(&format!("--zk-listen={server}"));
        master.start_again()?;
    }
    cluster.leader().await;
    let mut driver = Driver::start(
        &libmesos,
        &cluster,
        &[&format!("zk://{}/mesos", servers.join(","))],
    )?;
    driver.runs("before").await?;
    let dir = cluster.dir.path().to_owned();
    let knows_it = |place: &usize| {
        let records = dir.join(format!("master-{}/drivers", place + 1)).read_dir();
        records.is_ok_and(|mut records| records.next().is_some())
    };
    let home = (0..3)
        .find(knows_it)
        .context("no master knows the driver")?;
    cluster.masters[home].kill();
    driver.hears("reregistered").await;
    cluster.masters[home].start_again()?;
    eventually("its previous master to forget it", async || {
        (!knows_it(&home)).then_some(()).ok_or("not yet")
    })
    .await;
    driver.runs("after").await?;
    assert_eq!(driver.callbacks("error"), [""; 0]);
    Ok(())
}

#[tokio::test]
async fn the_leader_is_announced_in_a_real_zookeeper() -> Result<()> {
    let Some(libmesos) = libmesos() else {
        return Ok(());
    };
    let (dir, port) = (caprock_tests::cluster::test_dir()?, free_ports(1)?[0]);
    let _zookeeper = zookeeper(dir.path(), port)?;
    let url = format!("zk://127.0.0.1:{port}/mesos");
    let announce = format!("--zk-announce={url}");
    let mut cluster = Cluster::start_with(3, 1, &[&announce]).await?;
    let mut driver = Driver::start(&libmesos, &cluster, &[&url])?;
    driver.hears("registered").await;
    cluster.stop_leader().await;
    driver.hears("reregistered").await;
    driver.runs("t").await
}

#[tokio::test]
async fn an_executor_on_the_old_protocol_outlives_its_agent() -> Result<()> {
    let Some(libmesos) = libmesos() else {
        return Ok(());
    };
    let mut cluster = Cluster::start(1, 1).await?;
    let mut driver = Driver::start(&libmesos, &cluster, &[&cluster.addresses()])?;
    let executor = clients().join("libmesos_executor.py");
    driver.order(&format!(
        "execute e exec /usr/bin/python3 {}",
        executor.display()
    ))?;
    driver.hears("update e TASK_RUNNING").await;
    driver.hears("message acknowledged").await;
    cluster.agents[0].kill();
    cluster.agents[0].start_again()?;
    driver.insist("message e hello", "message echo hello").await;
    driver.order("kill e")?;
    driver.hears("update e TASK_KILLED").await;
    cluster.agents[0].signal(caprock_local_cluster::Signal::USR1);
    driver.hears("agent-lost").await;
    Ok(())
}

#[tokio::test]
async fn driver_receives_the_events_that_it_missed_while_its_gateway_restarted() -> Result<()> {
    let Some(libmesos) = libmesos() else {
        return Ok(());
    };
    let cluster = Cluster::start(1, 1).await?;
    let mut gateway = cluster.start_gateway(&[]).await?;
    let mut driver = Driver::start(&libmesos, &cluster, &[&gateway.address()])?;
    driver.hears("registered").await;
    driver.order("run long sleep 1000")?;
    driver.hears("update long TASK_RUNNING").await;
    gateway.kill();
    let agents = wire::get(&cluster.masters[0].address(), "/slaves").await?;
    let agents: Value = serde_json::from_slice(&agents.body)?;
    let agent = agents["slaves"][0]["id"].as_str().context("no agent")?;
    crate::missed_events::mark_gone(&cluster, &agent.into()).await;
    gateway.start_again()?;
    driver.hears("update long TASK_LOST").await;
    Ok(())
}
