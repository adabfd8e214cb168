//! Tests that persistent volumes survive changes of their agent's resources and ID.

use std::fs;

use anyhow::{Context, Result};
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::operations::{accept, launch, offer_with};
use caprock_tests::{Cluster, Framework, eventually};
use rustix::process::Signal;

use crate::agent_conditions::wait_for_output;
use crate::reservations::{agent_of, pending};

const DIRECTORY: &str = "agent-1/volumes/roles/test/v1";

/// Starts a cluster whose agent has a volume with a label and a file.
async fn with_volume() -> Result<Cluster> {
    let cluster = Cluster::start(1, 1).await?;
    let reserve = "reserve localhost --role=test --resources=disk:64 --label=app=db";
    wait_for_output(&cluster, reserve, "reserved").await;
    let create = "volume create localhost v1 --role=test --size=64";
    wait_for_output(&cluster, create, "created").await;
    wait_for_operations(&cluster).await;
    fs::write(cluster.dir.path().join(DIRECTORY).join("file"), "kept")?;
    Ok(cluster)
}

pub async fn wait_for_operations(cluster: &Cluster) {
    eventually("the agent has applied the operations", async || {
        anyhow::ensure!(pending(cluster).await? == 0, "some are pending");
        Ok(())
    })
    .await;
}

/// Checks that a framework is offered the volume with its label, and finds the data.
async fn read_volume(cluster: &Cluster) -> Result<()> {
    let mut framework = Framework::subscribe(cluster.target(), "reader").await?;
    let offer = offer_with(&mut framework, "v1").await?;
    let mut resources = offer.resources.iter();
    let volume = resources.find(|it| it.disk.is_some()).context("a volume")?;
    let labels = volume.reservations[0].labels.as_ref().context("labels")?;
    assert_eq!(
        (&*labels.labels[0].key, labels.labels[0].value()),
        ("app", "db")
    );
    let reader = launch("reader", "grep kept data/file", &offer, volume.clone());
    accept(&framework, &offer, vec![reader]).await?;
    framework
        .wait_for("reader", TaskState::TaskFinished)
        .await?;
    Ok(())
}

#[tokio::test]
async fn volume_survives_a_new_agent_id() -> Result<()> {
    let mut cluster = with_volume().await?;
    let before = agent_of(&cluster).await?.agent_info.id;
    let agent = &mut cluster.agents[0];
    agent.signal(Signal::USR1);
    agent.ended().await;
    agent.set_flag("--resources=cpus:2;mem:512;disk:100");
    agent.start_again()?;
    wait_for_output(&cluster, "agent status localhost", "512").await;
    assert_ne!(agent_of(&cluster).await?.agent_info.id, before);
    read_volume(&cluster).await
}

#[tokio::test]
async fn volume_survives_reboots_with_other_resources() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let mut cluster = with_volume().await?;
    let before = agent_of(&cluster).await?.agent_info.id;
    let boot_id = cluster.dir.path().join("boot_id");
    cluster.agents[0].prepare_with(&format!(
        "exec unshare --mount sh -c \
         'mount --bind {} /proc/sys/kernel/random/boot_id && exec \"$0\" \"$@\"' \"$0\" \"$@\"",
        boot_id.display()
    ));
    for (disk, state) in [(32, "unhealthy (resources_missing)"), (100, " active ")] {
        let agent = &mut cluster.agents[0];
        agent.kill();
        fs::write(&boot_id, format!("boot-{disk}\n"))?;
        agent.set_flag(&format!("--resources=cpus:2;mem:512;disk:{disk}"));
        agent.start_again()?;
        wait_for_output(&cluster, "agents", state).await;
        wait_for_output(&cluster, "volume list", "available").await;
    }
    assert_eq!(agent_of(&cluster).await?.agent_info.id, before);
    read_volume(&cluster).await
}

#[tokio::test]
async fn volume_whose_record_is_lost_can_be_adopted() -> Result<()> {
    let mut cluster = with_volume().await?;
    cluster.agents[0].kill();
    fs::remove_dir_all(cluster.dir.path().join("agent-1/meta"))?;
    cluster.agents[0].start_again()?;
    wait_for_output(&cluster, "volume list", "unclaimed").await;
    let adopt = "volume adopt localhost v1 --role=test --size=64 --label=app=db";
    wait_for_output(&cluster, adopt, "adopted").await;
    read_volume(&cluster).await
}
