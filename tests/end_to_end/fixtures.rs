//! The current binary opens what released versions stored: see `caprock_tests::fixtures`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::free_addresses;
use caprock_process::prerequisites::skip_without_root;
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::{FrameworkInfo, TaskState};
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::fixtures::{self, WORKER, WORKER_PORT, secure};
use caprock_tests::operations::{ROLE, accept, launch, offer_with, volume};
use caprock_tests::process::{binary, launcher};
use caprock_tests::{Cluster, Framework, Process, eventually};
use serde_json::Value;

use crate::quorum_faults::succeeds;

fn compare(release: &Path, what: &str, old: &Value, new: &Value) -> Result<()> {
    let missing = fixtures::missing(old, new).join("\n");
    ensure!(
        missing.is_empty(),
        "{what} of {}:\n{missing}",
        release.display()
    );
    Ok(())
}

#[tokio::test]
async fn registry_of_a_released_version_is_read_exactly() -> Result<()> {
    for release in fixtures::releases()? {
        let expected = fixtures::expected(&release)?;
        let dir = test_dir()?;
        fixtures::unpack(&release.join("masters.tar.gz"), dir.path())?;
        let members = expected["members"].as_array().context("no members")?;
        for member in members {
            let name = format!("master-{}", member["member_id"]);
            let read = fixtures::read_directory(&dir.path().join(&name))?;
            compare(&release, &name, member, &read)?;
        }
        let read = fixtures::read_snapshot(&release.join("snapshot"))?;
        compare(&release, "the snapshot", &expected["snapshot"], &read)?;
    }
    Ok(())
}

#[tokio::test]
async fn cluster_of_a_released_version_resumes_after_an_upgrade() -> Result<()> {
    for release in fixtures::releases()? {
        let expected = fixtures::expected(&release)?;
        let dir = test_dir()?;
        for archive in ["masters.tar.gz", "agent.tar.gz"] {
            fixtures::unpack(&release.join(archive), dir.path())?;
        }
        let members = expected["members"].as_array().context("no members")?;
        let ports = free_ports(members.len())?;
        let mut cluster = Cluster::start_masters(dir, &ports, &[])?;
        cluster.leader().await;
        let answers = Value::Object(fixtures::answers(&cluster.operator()).await?);
        compare(&release, "an answer", &expected["answers"], &answers)?;
        cluster.assert_members_agree().await;

        cluster.start_agent_at(WORKER_PORT, &[&format!("--attributes=name:{WORKER}")])?;
        tasks_reach_their_final_states(&cluster, &answers).await?;
    }
    Ok(())
}

#[tokio::test]
async fn cluster_of_a_released_version_serves_with_one_of_three_masters_down() -> Result<()> {
    for (number, release) in fixtures::releases()?.iter().enumerate() {
        let dir = test_dir()?;
        fixtures::unpack(&release.join("masters.tar.gz"), dir.path())?;
        let addresses = free_addresses(3)?;
        let specs = launcher(dir.path()).masters(&addresses, &addresses);
        let mut masters = Vec::from_iter(specs.into_iter().zip(addresses));
        let (late, late_address) = masters.remove(number % 3);
        let masters = masters
            .into_iter()
            .map(|(spec, address)| Process::launch(spec, address.port()));
        let mut cluster = Cluster {
            agents: Vec::new(),
            masters: masters.collect::<Result<_>>()?,
            dir,
        };
        cluster.leader().await;
        let expected = fixtures::expected(release)?;
        let answers = Value::Object(fixtures::answers(&cluster.operator()).await?);
        compare(release, "an answer", &expected["answers"], &answers)?;
        succeeds(&cluster, "weight set written 2").await;

        let late = Process::launch(late, late_address.port())?;
        cluster.masters.push(late);
        cluster.assert_members_agree().await;
    }
    Ok(())
}

#[test]
fn teams_secrets_volumes_and_images_of_a_release_survive_an_upgrade() -> Result<()> {
    check_scenario("features")
}

#[test]
fn change_of_voters_that_a_release_began_is_finished() -> Result<()> {
    check_scenario("joint")
}

#[test]
fn snapshot_of_a_release_is_restored_with_its_secrets() -> Result<()> {
    check_scenario("snapshot")
}

#[test]
fn files_that_a_release_has_moved_to_a_bucket_are_used() -> Result<()> {
    check_scenario("bucket")
}

#[test]
fn exit_in_the_ledger_of_a_release_is_reported() -> Result<()> {
    check_scenario("ledger")
}

/// Opens every recording of a scenario in `tests/scenarios`.
fn check_scenario(name: &str) -> Result<()> {
    if skip_without_root() {
        return Ok(());
    }
    let dir = test_dir()?;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios/main.py");
    let output = Command::new("python3")
        .arg("-B")
        .arg(script)
        .args(["check", name])
        .arg(dir.path())
        .env("CAPROCK", binary())
        .output()?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{stdout}\n{stderr}");
    Ok(())
}

/// Removes the parts of a release's report that did not come from the stored directory.
fn keep_stored_parts(report: &mut Value, member: &Value) -> Result<()> {
    let audit = report["audit"].as_array_mut().context("no audit trail")?;
    audit.retain(|record| record["index"].as_u64() <= member["last_index"].as_u64());
    for job in report["jobs"].as_array_mut().context("no jobs")? {
        // Releases up to 0.5.0 measured durations by name alone, so the jobs of any user may have
        // contributed. Such an estimate is no longer used.
        if job["spec"]["time_limit"].is_null() && job["spec"]["duration"].is_null() {
            let fields = job.as_object_mut().context("no job")?;
            fields.remove("expected_ms");
        }
        forget_later_ends(job.get_mut("timeline"));
        let runs = job["runs"].as_array_mut().context("no runs")?;
        for run in runs.iter_mut() {
            forget_later_ends(run.get_mut("attempts"));
        }
        // The state of a live task depends on whether its agent is connected.
        let live = runs.iter_mut().filter(|run| run["state"] == "running");
        for run in live.filter_map(Value::as_object_mut) {
            run.retain(|field, _| field != "state" && field != "healthy");
        }
    }
    Ok(())
}

/// The agent was connected until the data was saved. A task that ended as unreachable was therefore
/// ended by the master that opened the data, at that master's time.
fn forget_later_ends(attempts: Option<&mut Value>) {
    let attempts = attempts.and_then(Value::as_array_mut).into_iter().flatten();
    let later = attempts.filter(|it| it["state"] == "TASK_UNREACHABLE");
    for attempt in later.filter_map(Value::as_object_mut) {
        attempt.remove("ended_at");
    }
}

#[tokio::test]
async fn jobs_certificates_and_audit_trail_of_a_release_survive_an_upgrade() -> Result<()> {
    // The first release had no jobs, certificates or audit trail.
    let first = fixtures::release("a58e68a");
    for release in fixtures::releases()?
        .iter()
        .filter(|release| **release != first)
    {
        let expected: Value = serde_json::from_slice(&std::fs::read(release.join("secure.json"))?)?;
        let dir = test_dir()?;
        fixtures::unpack(&release.join("secure.tar.gz"), dir.path())?;
        let member = fixtures::read_directory(&dir.path().join("master-1"))?;
        compare(release, "the member", &expected["member"], &member)?;
        let snapshot = fixtures::read_snapshot(&release.join("secure.snapshot"))?;
        compare(release, "the snapshot", &expected["snapshot"], &snapshot)?;

        let mut cluster = secure::start_master(dir, free_ports(1)?[0])?;
        let (mut old, mut new) = (expected["report"].clone(), secure::report(&cluster).await?);
        let before = old["jobs"][7]["runs"].as_array().context("no service")?;
        let before: Vec<Value> = before.iter().map(|run| run["id"].clone()).collect();
        keep_stored_parts(&mut old, &member)?;
        // The running master may already have appended to these lists.
        for list in ["audit", "certificates"] {
            let old = old[list].as_array().context(list)?;
            let is_kept = |entry: &Value| {
                old.iter()
                    .any(|old| fixtures::missing(old, entry).is_empty())
            };
            new[list].as_array_mut().context(list)?.retain(is_kept);
        }
        compare(release, "the report", &old, &new)?;

        // The agent's certificate and the CA still work, and so do the jobs.
        cluster.start_agent_at(secure::AGENT_PORT, &["--tls=require"])?;
        secure::running_tasks(&cluster, "web", 2, &before).await;
        let token = secure::run(&cluster, &["token", "create", "--role=agent"]).await;
        let token = format!("--join-token={token}");
        cluster.start_agent(&["--tls=require", &token])?;
        eventually("a second agent", async || {
            let agents = secure::query(&cluster, &["agents"]).await?;
            ensure!(
                agents.as_array().is_some_and(|agents| agents.len() == 2),
                "{agents}"
            );
            Ok(())
        })
        .await;
        secure::run(&cluster, &["job", "cancel", "queued"]).await;
        secure::run(&cluster, &["job", "wait", "blocked"]).await;
    }
    Ok(())
}

/// Checks that the frameworks receive each task's final state, and can run new tasks on the same
/// agents.
async fn tasks_reach_their_final_states(cluster: &Cluster, answers: &Value) -> Result<()> {
    let mut away = subscribe_again(cluster, answers, "away").await?;
    away.wait_for("away-ends", TaskState::TaskFinished).await?;
    // Otherwise this framework would hold offers that the other one waits for.
    drop(away);

    let mut present = subscribe_again(cluster, answers, "present").await?;
    let late = "ends-without-agent";
    present.wait_for(late, TaskState::TaskFinished).await?;
    // These processes no longer exist. They are gone if the machine has rebooted since the fixture
    // was made, and have failed otherwise.
    for task in ["runs", "custom", "pod-1", "after-snapshot", "with-volume"] {
        if let Err(error) = present.wait_for(task, TaskState::TaskGone).await {
            let has_failed = present.states(task).ends_with(&[TaskState::TaskFailed]);
            ensure!(has_failed, "{error}");
        }
    }
    let offer = offer_with(&mut present, "kept").await?;
    let command = "grep kept data/file";
    let reader = launch("reader", command, &offer, volume(64, "kept"));
    accept(&present, &offer, vec![reader]).await?;
    present.wait_for("reader", TaskState::TaskFinished).await?;
    Ok(())
}

/// Resubscribes like a scheduler that has stored its framework ID.
async fn subscribe_again(cluster: &Cluster, answers: &Value, name: &str) -> Result<Framework> {
    let frameworks = &answers["GET_FRAMEWORKS"]["get_frameworks"]["frameworks"];
    let infos = frameworks.as_array().context("no frameworks")?.iter();
    let mut infos = infos.map(|framework| &framework["framework_info"]);
    let info = infos
        .find(|info| info["name"] == name)
        .context("it is not there")?;
    let info = FrameworkInfo::from_json_value(info)?;
    ensure!(info.roles == [ROLE], "{info:?}");
    Framework::subscribe_as(cluster.target(), info).await
}
