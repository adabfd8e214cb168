//! The event timeline, and the commands that use it or need no leader: `events`, `task kill`,
//! `debug` and `quorum replace`.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use caprock_proto::mesos::v1::TaskState;
use caprock_tests::cluster::LASTING_LEADER;
use caprock_tests::process::binary;
use caprock_tests::{Cluster, Framework, eventually};
use serde_json::Value;

use crate::command::output;
use crate::secure_cluster::SecureCluster;

async fn events(masters: &str) -> Result<Vec<Value>> {
    let text = output(&["events", "--masters", masters, "--after=0", "-o", "json"]).await?;
    Ok(serde_json::from_str(&text)?)
}

fn find<'a>(events: &'a [Value], kind: &str, action: &str) -> Result<&'a Value> {
    let mut newest_first = events.iter().rev();
    let found = newest_first.find(|it| it["kind"] == kind && it["action"] == action);
    found.with_context(|| format!("no {kind} {action} in {events:?}"))
}

#[tokio::test]
async fn followers_see_every_event_once_across_a_failover_and_history_survives() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let gateway = cluster.start_gateway(&[]).await?;
    let leader = cluster.leader().await;
    let leader_first = format!(
        "{},{}",
        cluster.masters[leader].address(),
        cluster.addresses()
    );
    let files = tempfile::tempdir()?;
    let mut followers = Vec::new();
    for (name, masters) in [("direct", leader_first), ("gateway", gateway.address())] {
        let path = files.path().join(name);
        let child = tokio::process::Command::new(binary())
            .args(["events", "-f", "-o", "json", "--masters", &masters])
            .stdout(std::fs::File::create(&path)?)
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        followers.push((child, path));
    }
    let all_have_seen = async |expected: &[Value]| {
        for (_, path) in &followers {
            let text = std::fs::read_to_string(path)?;
            let seen: Result<Vec<Value>, _> = text.lines().map(serde_json::from_str).collect();
            ensure!(seen? == expected, "{text} is not {expected:?}");
        }
        Ok(())
    };

    let masters = cluster.addresses();
    let mut framework = Framework::subscribe(gateway.address().parse()?, "night").await?;
    framework.launch("crash", "exit 3").await?;
    framework.wait_for("crash", TaskState::TaskFailed).await?;
    eventually("the failure is streamed", async || {
        let all = events(&masters).await?;
        let failure = &find(&all, "task", "failed")?["attributes"];
        ensure!(
            failure["cause"] == "Command exited with status 3",
            "{failure}"
        );
        all_have_seen(&all).await
    })
    .await;

    let killed = cluster.kill_leader().await;
    framework
        .launch("stuck", "trap '' TERM; sleep 1000")
        .await?;
    framework.wait_for("stuck", TaskState::TaskRunning).await?;
    let kill = ["task", "kill", "stuck", "--yes", "--grace-period=100ms"];
    output(&[&kill[..], &["--masters", &masters]].concat()).await?;
    framework.wait_for("stuck", TaskState::TaskKilled).await?;
    let before = eventually("the failover is streamed", async || {
        let all = events(&masters).await?;
        find(&all, "task", "killed")?;
        // A busy machine may cause further elections.
        let previous = (killed + 1).to_string();
        let election = all.iter().rfind(|it| {
            it["action"] == "elected" && it["attributes"]["previous_leader"] == previous.as_str()
        });
        let election = &election.with_context(|| format!("no election in {all:?}"))?["attributes"];
        ensure!(election["leaderless_ms"].is_string(), "{election}");
        all_have_seen(&all).await?;
        Ok(all)
    })
    .await;
    assert_eq!(
        before.iter().filter(|it| it["action"] == "failed").count(),
        1
    );

    assert!(find(&before, "framework", "disconnected").is_err());

    cluster.kill_masters((0..3).filter(|place| *place != killed));
    for master in &mut cluster.masters {
        master.start_again()?;
    }
    eventually("the history is back", async || {
        let all = events(&masters).await?;
        ensure!(
            all.len() > before.len() && all.starts_with(&before),
            "{all:?}"
        );
        Ok(())
    })
    .await;
    cluster.assert_members_agree().await;
    Ok(())
}

#[tokio::test]
async fn a_dead_member_is_replaced_and_a_bundle_needs_no_leader() -> Result<()> {
    // An election would interrupt the change of members, which is tried only once.
    let mut cluster = SecureCluster::start("127.0.0.1", &[], &LASTING_LEADER).await?;
    let script = "caprock job submit --name waits --user $ME --command 'echo s3cret' && \
                  caprock token create --role master > master.token && caprock debug whole.tgz && \
                  tar xzOf whole.tgz > text && ! grep s3cret text && tar tzf whole.tgz";
    cluster.prints(script, "jobs.json").await?;

    cluster.masters[2].kill();
    cluster.start_master(4, &LASTING_LEADER)?;
    cluster
        .fails(
            "caprock quorum replace 9 --with $SPARE --yes",
            "not a member",
        )
        .await?;
    cluster
        .fails("caprock quorum replace 3 --with $SPARE", "--yes")
        .await?;
    let script = "caprock quorum replace 3 --with ${MASTERS%%,*} --yes";
    cluster.fails(script, "already has a vote").await?;
    // An interrupted replacement leaves the cluster in this state.
    cluster
        .output("caprock quorum add 4=$SPARE --learner")
        .await?;
    for _repeated in 0..2 {
        let members = cluster
            .output("caprock quorum replace 3 --with $SPARE --yes")
            .await?;
        ensure!(members.matches(" at 127.0.0.1").count() >= 3, "{members}");
        ensure!(
            !members.contains("member 3 at") && !members.contains("no vote"),
            "{members}"
        );
    }
    cluster
        .until(
            "caprock events --kind member $ANN",
            "member 3 was removed (by admin)",
        )
        .await;

    cluster.masters[1].kill();
    cluster.masters[3].kill();
    let script = "caprock debug alone.tgz && tar xzOf alone.tgz caprock-debug/member-1/log.txt \
                  caprock-debug/member-1/state.json caprock-debug/member-1/events.json";
    let text = cluster.output(script).await?;
    for expected in [
        "master started",
        "cluster_id",
        "member 3 was removed",
        "is missing",
    ] {
        ensure!(text.contains(expected), "no {expected} in {text}");
    }
    Ok(())
}
