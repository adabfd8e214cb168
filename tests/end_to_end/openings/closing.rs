//! An operator closes a running cluster without losing a task.

use anyhow::Result;
use caprock_local_cluster::loopback;
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::{FrameworkInfo, TaskState};
use caprock_tests::cluster::free_ports;
use caprock_tests::framework::info;
use caprock_tests::wire::WireScheduler;
use caprock_tests::{Framework, Process};

use super::{Closed, answers, launch};

const OPEN: &str = "--open=127.0.0.0/8";

#[tokio::test]
async fn wide_opening_closes_only_when_its_framework_has_another_way_in() -> Result<()> {
    let mut closed = Closed::on(&free_ports(3)?, &[OPEN]).await?;
    let (port, masters) = (free_ports(1)?[0], closed.cluster.addresses());
    // The agent has no join token.
    let agent = (closed.launcher.agent("agent", loopback(port), &masters)).args([
        OPEN,
        "--hostname=localhost",
        "--resources=cpus:4;mem:4096",
    ]);
    closed.cluster.agents.push(Process::launch(agent, port)?);
    closed.add_team().await?;
    let leader = closed.leader().await;
    let follower = closed.cluster.masters[(leader + 1) % 3].address();
    // These frameworks are removed as soon as their streams end.
    let fragile = |name| FrameworkInfo {
        failover_timeout: None,
        ..info(name)
    };
    let mut framework = Framework::subscribe_as(follower.parse()?, fragile("web")).await?;
    launch(&mut framework, "kept").await?;
    let address = closed.cluster.masters[leader].address();
    let quiet = FrameworkInfo {
        roles: Vec::new(),
        ..fragile("quiet")
    };
    let _quiet = WireScheduler::subscribe(&address, MediaType::Json, quiet).await?;
    closed
        .until("caprock cluster openings", "127.0.0.1 (frameworks)")
        .await;

    let close = "caprock cluster close";
    closed
        .fails(close, "open 127.0.0.1 --for frameworks")
        .await?;
    closed.open_loopback("frameworks", "stranger").await?;
    closed
        .fails(close, "'stranger' may not use its roles")
        .await?;
    closed.open_loopback("frameworks", "web").await?;
    closed.until(close, "(wide opening): closed").await;
    for master in &closed.cluster.masters {
        answers(&master.address(), "/state", 403).await;
    }
    launch(&mut framework, "later").await?;
    closed.until("caprock framework list", "quiet").await;

    // A master that restarts with its old flag leaves the cluster closed.
    closed.restart_leader().await?;
    answers(&address, "/state", 403).await;
    closed.until("caprock agent list", " active").await;
    assert_eq!(
        framework.reconcile("kept").await?.state(),
        TaskState::TaskRunning
    );
    closed.until("caprock exec kept echo alive", "alive").await;
    Ok(())
}
