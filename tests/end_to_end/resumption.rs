//! A leader whose followers hang ends its leadership, and resumes in the same term.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use caprock_local_cluster::scheduler::{accept, launch};
use caprock_local_cluster::{SyncStall, is_leaderless, loopback};
use caprock_proto::caprock::admin::QuorumStatusResponse;
use caprock_proto::mesos::v1::{TaskInfo, TaskState};
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::framework::{CPUS, command_task};
use caprock_tests::process::launcher;
use caprock_tests::{Cluster, Framework, Process, eventually, wire};
use serde_json::json;

use crate::quorum_faults::succeeds;

/// A task of a framework that has disconnected, and so holds no offers.
struct Sleeper {
    framework_id: String,
    task: TaskInfo,
    /// Its directory in `/proc`.
    process: PathBuf,
}

async fn start_sleeper(cluster: &Cluster, name: &str) -> Result<Sleeper> {
    let mut framework = Framework::subscribe(cluster.target(), name).await?;
    let file = cluster.dir.path().join(format!("{name}.pid"));
    let command = format!("echo $$ >{}; exec sleep 600", file.display());
    let task = framework.launch(name, &command).await?;
    framework.wait_for(name, TaskState::TaskRunning).await?;
    let pid = eventually("the task's process ID", async || {
        anyhow::Ok(std::fs::read_to_string(&file)?.trim().parse::<u32>()?)
    });
    let process = Path::new("/proc").join(pid.await.to_string());
    ensure!(process.exists());
    Ok(Sleeper {
        framework_id: framework.id().value,
        task,
        process,
    })
}

async fn status_when(
    cluster: &Cluster,
    address: &str,
    what: &str,
    condition: impl Fn(&QuorumStatusResponse) -> bool,
) -> QuorumStatusResponse {
    eventually(what, async || {
        let status = cluster.admin().status(address).await?;
        ensure!(condition(&status), "{status:?}");
        Ok(status)
    })
    .await
}

/// Starts three masters whose disks can hang, and lets the first lead. Only that one ever starts an
/// election, which the others would usually do after a hang of several seconds.
async fn start_with_one_candidate() -> Result<(Cluster, SyncStall)> {
    let (dir, ports) = (test_dir()?, free_ports(3)?);
    let stall = SyncStall::new(dir.path())?;
    let addresses = Vec::from_iter(ports.iter().copied().map(loopback));
    let specs = launcher(dir.path()).masters(&addresses, &addresses);
    let mut masters = Vec::new();
    for ((spec, port), timeout_s) in specs.into_iter().zip(ports).zip([1, 300, 300]) {
        let mut spec = spec.args([
            "--heartbeat-interval=100ms".to_owned(),
            format!("--election-timeout-min={}ms", timeout_s * 500),
            format!("--election-timeout-max={timeout_s}secs"),
        ]);
        stall.preload(&mut spec);
        masters.push(Process::launch(spec, port)?);
    }
    let cluster = Cluster {
        agents: Vec::new(),
        masters,
        dir,
    };
    if cluster.leader().await != 0 {
        succeeds(&cluster, "quorum transfer-leader --to=1").await;
    }
    Ok((cluster, stall))
}

#[tokio::test]
async fn launch_teardown_and_drain_in_flight_are_carried_out_in_the_same_term() -> Result<()> {
    let (mut cluster, stall) = start_with_one_candidate().await?;
    // The first agent has space for only one task, so the drain cannot affect the others.
    cluster.start_agent(&[&format!("--resources=cpus:{CPUS};mem:1024")])?;
    cluster.wait_for_agents(1).await;
    let drained = start_sleeper(&cluster, "drained").await?;
    cluster.start_agent(&[])?;
    let torn_down = start_sleeper(&cluster, "torn-down").await?;
    let gateway = cluster.start_gateway(&["--hold=1mins"]).await?;
    let mut framework = Framework::subscribe(gateway.address().parse()?, "late").await?;
    let offer = framework.offer(1.0).await?;
    cluster.assert_members_agree().await;

    assert_eq!(cluster.leader().await, 0);
    let (leader, followers) = (cluster.masters[0].address(), [1, 2]);
    for follower in followers {
        stall.begin(&cluster.masters[follower].name)?;
    }
    let before = status_when(&cluster, &leader, "a status", |_| true).await;
    let task = command_task("late", "sleep 600", &offer);
    framework.call_in_background(accept(&offer, vec![launch(vec![task])]));
    let framework_id = json!({"value": torn_down.framework_id});
    let agent_id = json!({"value": drained.task.agent_id.value});
    let mut unanswered = Vec::new();
    for call in [
        json!({"type": "TEARDOWN", "teardown": {"framework_id": framework_id}}),
        json!({"type": "DRAIN_AGENT", "drain_agent": {"agent_id": agent_id}}),
    ] {
        let (headers, body) = ([("Content-Type", "application/json")], call.to_string());
        unanswered.push(wire::ask(&leader, "/api/v1", &headers, body.as_bytes()).await?);
    }
    let are_logged = |it: &QuorumStatusResponse| it.last_log_index >= before.last_log_index + 3;
    status_when(&cluster, &leader, "three entries in flight", are_logged).await;

    followers.iter().for_each(|it| cluster.pause(*it));
    status_when(
        &cluster,
        &leader,
        "the end of the leadership",
        is_leaderless,
    )
    .await;
    followers.iter().for_each(|it| cluster.resume(*it));
    status_when(&cluster, &leader, "the lease", |it| it.has_quorum_lease).await;
    let serves = status_when(&cluster, &leader, "a leadership", |it| it.serving);
    let serves_early = tokio::time::timeout(Duration::from_secs(1), serves).await;
    for follower in followers {
        stall.end(&cluster.masters[follower].name)?;
    }

    framework.wait_for("late", TaskState::TaskRunning).await?;
    for sleeper in [torn_down, drained] {
        eventually(&format!("the kill of {}", sleeper.task.name), async || {
            ensure!(!sleeper.process.exists(), "it is running");
            Ok(())
        })
        .await;
    }
    let after = status_when(&cluster, &leader, "a leadership", |it| it.serving).await;
    assert_eq!(after.term, before.term);
    ensure!(
        serves_early.is_err(),
        "it has served with uncommitted entries"
    );
    Ok(())
}
