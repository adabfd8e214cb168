//! Tests a master whose disk is full.

use anyhow::Result;
use caprock_local_cluster::SmallDisk;
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::{Cluster, Framework, eventually};

#[tokio::test]
async fn master_with_a_full_disk_resumes_when_space_is_freed() -> Result<()> {
    let disk = SmallDisk::new(96)?;
    let data_dir = format!("--data-dir={}/master", disk.path().display());
    let mut cluster = Cluster::start(1, 0).await?;
    let master = &mut cluster.masters[0];
    master.kill();
    master.set_flag(&data_dir);
    master.start_again()?;
    cluster.start_agent(&[])?;
    cluster.wait_for_agents(1).await;
    let mut framework = Framework::subscribe(cluster.target(), "full").await?;
    framework.launch("before", "sleep 1000").await?;
    framework.wait_for("before", TaskState::TaskRunning).await?;

    disk.fill()?;
    eventually("the master to suspend itself", async || {
        let log = cluster.masters[0].log();
        let waits = log.contains("this member is suspended until space is freed");
        waits.then_some(()).ok_or(log)
    })
    .await;
    disk.make_room()?;
    // The same process resumes, without a restart.
    cluster.wait_for_agents(1).await;
    framework.connect().await?;
    framework.launch("after", "true").await?;
    framework.wait_for("after", TaskState::TaskFinished).await?;
    Ok(())
}
