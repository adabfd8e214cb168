//! Members and agents report their real health, and keep working when addresses change.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::cluster::{LASTING_LEADER, free_ports, test_dir};
use caprock_tests::{Cluster, Framework, Process, eventually, wire};
use serde_json::Value;

use crate::command;

async fn wait_for_status(process: &Process, path: &str, status: u16) {
    eventually(&format!("{status} from {path}"), async || {
        let answer = wire::get(&process.address(), path).await?;
        ensure!(answer.status == status, "{}", answer.text());
        Ok(())
    })
    .await;
}

async fn wait_for_quorum_status(cluster: &Cluster, text: &str) {
    eventually(text, async || {
        let shown = command::run(&["quorum", "status", "--masters", &cluster.addresses()]).await?;
        ensure!(shown.stdout.contains(text), "{shown:?}");
        Ok(())
    })
    .await;
}

/// Waits until a master's route and metrics, and `caprock status`, give the same verdict.
async fn wait_for_problem(master: &Process, status: &str, kind: &str) {
    let address = master.address();
    let number = if status == "warning" { 1 } else { 2 };
    eventually(kind, async || {
        let served = wire::get(&address, "/status").await?.text();
        let arguments = [
            "status",
            "-o=json",
            "--timeout=1secs",
            "--masters",
            &address,
        ];
        let shown = command::run(&arguments).await?;
        for text in [served, shown.stdout] {
            let verdict: Value = serde_json::from_str(&text)?;
            let first = &verdict["checks"][0]["problems"][0];
            ensure!(verdict["status"] == status && first["kind"] == kind, text);
        }
        ensure!(!shown.success);
        let metrics = wire::get(&address, "/metrics").await?.text();
        ensure!(metrics.contains(&format!("caprock_health_status {number}.0\n")));
        ensure!(metrics.contains(&format!("caprock_health_problems{{kind=\"{kind}\"}} 1.0\n")));
        Ok(())
    })
    .await;
}

async fn wait_for_log(process: &Process, text: &str) {
    eventually(text, async || {
        let log = process.log();
        log.contains(text).then_some(()).ok_or(log)
    })
    .await;
}

fn mode(path: &Path) -> Result<u32> {
    Ok(path.metadata()?.permissions().mode() & 0o777)
}

#[tokio::test]
async fn readiness_and_failure_tolerance_follow_the_quorum() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    for master in &cluster.masters {
        wait_for_status(master, "/ready", 200).await;
    }
    wait_for_quorum_status(&cluster, "Failure tolerance: 1").await;
    let leader = cluster.leader().await;
    let (first, last) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.masters[first].kill();
    wait_for_quorum_status(&cluster, "Failure tolerance: 0").await;
    wait_for_problem(&cluster.masters[leader], "warning", "member_down").await;
    let forwarded = wire::get(&cluster.masters[last].address(), "/status").await?;
    assert!(forwarded.text().contains("member_down"));
    cluster.masters[leader].kill();
    let early = wire::get(&cluster.masters[last].address(), "/status").await?;
    assert_eq!(early.status, 200, "{}", early.text());
    wait_for_status(&cluster.masters[last], "/ready", 503).await;
    wait_for_problem(&cluster.masters[last], "critical", "no_leader").await;
    wait_for_status(&cluster.masters[last], "/health", 200).await;
    assert_eq!(
        wire::metric(&cluster.masters[last].address(), "caprock/ready").await?,
        0.0
    );
    cluster.masters[first].start_again()?;
    wait_for_status(&cluster.masters[last], "/ready", 200).await;
    Ok(())
}

#[tokio::test]
async fn rolled_back_member_exits_and_is_shown_in_quorum_status() -> Result<()> {
    // Only the leader that saw the member before its rollback knows how far its log went.
    let mut cluster = Cluster::start_with(3, 0, &LASTING_LEADER).await?;
    cluster.assert_members_agree().await;
    let follower = cluster.follower().await;
    let data = cluster.dir.path().join(format!("master-{}", follower + 1));
    let (raft, image) = (data.join("raft"), data.join("image"));
    cluster.masters[follower].kill();
    std::fs::create_dir(&image)?;
    for file in std::fs::read_dir(&raft)? {
        let file = file?;
        std::fs::copy(file.path(), image.join(file.file_name()))?;
    }
    cluster.masters[follower].start_again()?;
    let mut framework = Framework::subscribe(cluster.target(), "after-the-image").await?;
    framework.disconnect();
    cluster.assert_members_agree().await;
    wait_for_quorum_status(&cluster, "Failure tolerance: 1").await;

    cluster.masters[follower].kill();
    std::fs::remove_dir_all(&raft)?;
    std::fs::rename(&image, &raft)?;
    cluster.masters[follower].start_again()?;
    assert!(!cluster.masters[follower].ended().await.success());
    wait_for_log(&cluster.masters[follower], "rolled back to an older copy").await;
    wait_for_quorum_status(&cluster, "its disk was rolled back").await;
    wait_for_quorum_status(&cluster, "Failure tolerance: 0").await;
    Ok(())
}

#[tokio::test]
async fn agent_keeps_its_id_and_tasks_when_its_address_changes() -> Result<()> {
    let mut cluster = Cluster::start(1, 1).await?;
    let mut framework = Framework::subscribe(cluster.target(), "moving").await?;
    let gate = cluster.dir.path().join("gate");
    let command = format!("until [ -e {} ]; do sleep 0.1; done", gate.display());
    framework.launch("t", &command).await?;
    framework.wait_for("t", TaskState::TaskRunning).await?;

    let meta = cluster.dir.path().join("agent-1/meta");
    cluster.agents[0].stop().await;
    std::fs::set_permissions(&meta, Permissions::from_mode(0o755))?;
    let address = format!("127.0.0.2:{}", cluster.agents[0].port);
    cluster.agents[0].set_flag(&format!("--advertise={address}"));
    cluster.agents[0].start_again()?;
    eventually("the new address", async || {
        let answer = wire::get(&cluster.masters[0].address(), "/slaves").await?;
        let state: Value = serde_json::from_slice(&answer.body)?;
        let agents = state["slaves"].as_array().context("no agents")?;
        let has_moved = |agent: &Value| {
            agent["pid"]
                .as_str()
                .is_some_and(|it| it.ends_with(&address))
        };
        ensure!(agents.len() == 1 && has_moved(&agents[0]), "{state}");
        Ok(())
    })
    .await;
    assert_eq!(mode(&meta)?, 0o700);
    std::fs::write(gate, "")?;
    framework.wait_for("t", TaskState::TaskFinished).await?;
    Ok(())
}

#[tokio::test]
async fn agent_learns_of_a_new_member_without_waiting_for_a_ping() -> Result<()> {
    let cluster = Cluster::start_with(1, 1, &["--agent-ping-timeout=1hrs"]).await?;
    let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
    let (masters, member) = (cluster.addresses(), format!("2={address}"));
    command::output(&["quorum", "add", &member, "--learner", "--masters", &masters]).await?;
    wait_for_log(&cluster.agents[0], &address).await;
    Ok(())
}

#[tokio::test]
async fn scheduled_snapshots_are_private_valid_and_pruned_and_failures_are_counted() -> Result<()> {
    let dir = test_dir()?;
    let backups = dir.path().join("backups");
    // A file in the place of the directory makes every attempt fail, even for root.
    std::fs::write(&backups, "")?;
    let flag = format!("--snapshot-dir={}", backups.display());
    let flags = [&flag, "--snapshot-interval=1secs", "--snapshot-retain=2"];
    let mut cluster = Cluster::start_masters(dir, &free_ports(1)?, &flags)?;
    let master = &mut cluster.masters[0];
    let last_success = "caprock/snapshots/last_success_secs";
    wait_for_log(master, "scheduled snapshot failed").await;
    assert!(wire::metric(&master.address(), "caprock/snapshots/failures").await? >= 1.0);
    assert_eq!(wire::metric(&master.address(), last_success).await?, 0.0);

    std::fs::remove_file(&backups)?;
    let snapshots = || -> Result<Vec<PathBuf>> {
        let files = std::fs::read_dir(&backups)?.map(|file| Ok(file?.path()));
        let mut files = files.collect::<Result<Vec<_>>>()?;
        files.retain(|path| path.extension().is_some_and(|it| it == "snapshot"));
        Ok(files)
    };
    eventually("four snapshots, of which two remain", async || {
        ensure!(master.log().matches("scheduled snapshot written").count() >= 4);
        let files = snapshots()?;
        ensure!(files.len() == 2);
        for file in files {
            ensure!(mode(&file.with_added_extension("key"))? == 0o600);
        }
        ensure!(std::fs::read_dir(&backups)?.count() == 4, "old keys remain");
        Ok(())
    })
    .await;
    master.stop().await;
    let files = snapshots()?;
    for file in &files {
        assert_eq!(mode(file)?, 0o600);
        command::output(&["snapshot", "inspect", &file.display().to_string()]).await?;
    }

    // A restart continues the schedule instead of beginning a new one.
    master.set_flag("--snapshot-interval=1hrs");
    master.start_again()?;
    eventually("the time of the newest file", async || {
        ensure!(wire::metric(&master.address(), last_success).await? > 0.0);
        Ok(())
    })
    .await;
    assert_eq!(snapshots()?, files);
    Ok(())
}
