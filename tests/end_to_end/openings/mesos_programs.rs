//! The real driver and the real agents of Mesos 1.11.0 pass through narrow openings.

use anyhow::{Context, Result, ensure};
use caprock_tests::cluster::free_ports;
use caprock_tests::eventually;
use serde_json::Value;

use super::Closed;
use crate::libmesos::Driver;
use crate::migration::mesos::Mesos;
use crate::migration::{assert_same_processes, sleeper};
use crate::program::given;

#[tokio::test]
async fn libmesos_driver_outlives_the_leader_behind_a_gateway_with_an_opening() -> Result<()> {
    let Some(libmesos) = given("CAPROCK_TEST_LIBMESOS") else {
        return Ok(());
    };
    let mut closed = Closed::start(3).await?;
    let gateway = closed.start_gateway("old").await?;
    closed.grant_any_role("old").await?;
    let open = "caprock cluster open gateway/old --for frameworks --as old";
    closed.output(open).await?;
    let dir = closed.cluster.dir.path();
    let mut driver = Driver::start_in(&libmesos, dir, &[&gateway.address()])?;
    driver.hears("registered").await;
    driver.runs("before").await?;
    closed.restart_leader().await?;
    driver.runs("after").await
}

#[tokio::test]
async fn mesos_cluster_is_taken_over_through_the_openings_that_the_check_prints() -> Result<()> {
    let Some(mesos) = Mesos::new()? else {
        return Ok(());
    };
    let (dir, ports) = (mesos.dir.path(), free_ports(3)?);
    let address = format!("127.0.0.1:{}", ports[0]);
    let mut mesos_master = mesos.master(ports[0])?;
    let _agent = mesos.agent("a", &address, &[])?;
    let mut driver = Driver::start_in(&mesos.library, dir, &[&address])?;
    let id = format!("id={}", driver.hears("registered").await);
    driver.order(&format!("run kept {}", sleeper(dir, "kept")))?;
    driver.hears("update kept TASK_RUNNING").await;

    // Master 1 cannot start yet, because Mesos has its port. The other two form a quorum.
    let mut closed = Closed::on(&ports, &["--await-import"]).await?;
    ensure!(!closed.cluster.masters[0].ended().await.success());
    let others = format!(
        "CAPROCK_MASTERS=127.0.0.1:{},127.0.0.1:{};",
        ports[1], ports[2]
    );
    let import = format!("{others} caprock migrate import --from {address}");
    closed
        .fails(&import, "open 127.0.0.1 --for mesos-agents")
        .await?;
    let check = format!("caprock migrate check --from {address} -o json");
    let check: Value = serde_json::from_str(&closed.output(&check).await?)?;
    let commands = check["openings"].as_array().context("no openings")?;
    let [of_agent, of_scheduler] = [0, 1].map(|at| commands[at].as_str().unwrap_or_default());
    assert!(of_scheduler.ends_with("127.0.0.1 --for frameworks,read --as old"));
    closed.output(&format!("{others} {of_agent}")).await?;
    closed.output(&import).await?;

    mesos_master.kill()?;
    drop(driver);
    closed.cluster.masters[0].start_again()?;
    closed.until("caprock migrate status", "switched").await;
    let refused = Driver::start_in(&mesos.library, dir, &[&address, &id])?;
    closed
        .until("caprock migrate status", "refused scheduler")
        .await;
    drop(refused);
    closed.grant_any_role("old").await?;
    closed.output(of_scheduler).await?;
    let mut driver = Driver::start_in(&mesos.library, dir, &[&address, &id])?;
    driver.hears("registered").await;
    driver.runs("new").await?;
    closed.until("caprock task logs kept", "kept is up").await;
    let close = "caprock cluster close 127.0.0.1 --for mesos-agents";
    closed.fails(close, "the Mesos agent a").await?;

    // A new leader finds both openings again.
    closed.output("caprock quorum transfer-leader").await?;
    driver.runs("after").await?;
    eventually("the end of the migration", async || {
        closed.output("caprock migrate finish").await
    })
    .await;
    assert_same_processes(dir, &["kept"])
}
