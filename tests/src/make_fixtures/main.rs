//! Creates the fixtures of a release: drives a cluster of its binary (`CAPROCK`) into as many
//! states as possible, kills everything, and saves the disks. See `caprock_tests::fixtures`.
//!
//! ```text
//!   caprock-make-fixtures DIRECTORY   called by script/release/make-fixtures
//!   caprock-make-fixtures executor    what the agents run
//! ```
//!
//! | Agent | What becomes of it |
//! |---|---|
//! | worker | dies while it runs tasks of every kind; its work directory is kept |
//! | silent | is paused, so its last orders exist only in the log |
//! | lost | is unreachable |
//! | gone | was marked gone |
//! | draining | is drained, and waits for a task |
//! | idle | is deactivated |

mod executor;
mod frameworks;
mod secure;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use caprock_client::Operator;
use caprock_proto::mesos::v1::master::call;
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::fixtures::{self, MASTER_PORTS, WORKER, WORKER_PORT};
use caprock_tests::process::binary;
use caprock_tests::{Cluster, eventually};
use serde_json::{Value, json};

use frameworks::Frameworks;

/// Flags with which an agent becomes unreachable after a few seconds.
const FLAGS: [&str; 2] = ["--agent-ping-timeout=1secs", "--max-agent-ping-timeouts=5"];
const AGENTS: [&str; 6] = [WORKER, "silent", "lost", "gone", "draining", "idle"];
/// A time in the far future, 2100-01-01.
const FAR_NS: i64 = 4_102_444_800_000_000_000;

#[tokio::main]
async fn main() -> Result<()> {
    let argument = std::env::args().nth(1);
    match argument.context("usage: caprock-make-fixtures DIRECTORY")? {
        word if word == "executor" => executor::run().await,
        directory => make_missing(Path::new(&directory)).await,
    }
}

/// Skips each fixture whose expectations exist, because they are the last file of a recording.
async fn make_missing(directory: &Path) -> Result<()> {
    if !directory.join("expected.json").exists() {
        Box::pin(make(directory)).await?;
    }
    if !directory.join("secure.json").exists() {
        Box::pin(secure::make(directory)).await?;
    }
    Ok(())
}

async fn make(directory: &Path) -> Result<()> {
    let mut cluster = Cluster::start_masters(test_dir()?, &MASTER_PORTS, &FLAGS)?;
    cluster.leader().await;
    for name in AGENTS {
        let port = match name {
            WORKER => WORKER_PORT,
            _ => free_ports(1)?[0],
        };
        cluster.start_agent_at(port, &[&format!("--attributes=name:{name}")])?;
    }
    let made = Box::pin(drive(&mut cluster, directory)).await;
    // Restart the killed agents, so that they kill their tasks when the cluster stops.
    for agent in &mut cluster.agents {
        agent.kill();
        agent.start_again()?;
    }
    eventually("the agents to listen", async || {
        let all = cluster.agents.iter().zip(&AGENTS);
        for (agent, _) in all.filter(|(_, name)| **name != "gone") {
            tokio::net::TcpStream::connect(agent.address()).await?;
        }
        Ok::<_, std::io::Error>(())
    })
    .await;
    made
}

async fn drive(cluster: &mut Cluster, directory: &Path) -> Result<()> {
    cluster.wait_for_agents(AGENTS.len()).await;
    set_up_roles_and_machines(&cluster.operator()).await?;

    let mut frameworks = Box::pin(Frameworks::start(cluster)).await?;
    change_leader(cluster).await?;
    change_agents(cluster).await?;
    frameworks.see_agents_go().await?;
    change_leader(cluster).await?;

    std::fs::create_dir_all(directory)?;
    let file = directory.join("snapshot");
    let snapshot = take_snapshots(cluster, &file)?;
    frameworks.make_log_only_changes(cluster).await?;
    cluster.assert_members_agree().await;
    frameworks.end(cluster).await?;

    let members: Vec<String> = (1..=MASTER_PORTS.len())
        .map(|id| format!("master-{id}"))
        .collect();
    let dir = cluster.dir.path().to_owned();
    fixtures::pack(&directory.join("masters.tar.gz"), &dir, &members)?;
    fixtures::pack(
        &directory.join("agent.tar.gz"),
        &dir,
        &["agent-1".to_owned()],
    )?;
    let read = members
        .iter()
        .map(|name| fixtures::read_directory(&dir.join(name)));
    let read: Vec<Value> = read.collect::<Result<_>>()?;

    for master in &mut cluster.masters {
        master.start_again()?;
    }
    cluster.leader().await;
    let answers = fixtures::answers(&cluster.operator()).await?;
    let expected = json!({"members": read, "snapshot": snapshot, "answers": answers});
    let text = expected.to_string() + "\n";
    std::fs::write(directory.join("expected.json"), text)?;
    Ok(())
}

async fn set_up_roles_and_machines(operator: &Operator) -> Result<()> {
    let machine = |name: &str, ip: &str| json!({"hostname": name, "ip": ip});
    let window = |machine: Value| {
        let duration = json!({"nanoseconds": 3_600_000_000_000_i64});
        let unavailability = json!({"start": {"nanoseconds": FAR_NS}, "duration": duration});
        json!({"machine_ids": [machine], "unavailability": unavailability})
    };
    let away = machine("node-9.example", "10.9.9.9");
    let windows = [
        window(machine("node-8.example", "10.9.9.8")),
        window(away.clone()),
    ];
    let quota = json!({"role": "eng", "guarantees": {"cpus": {"value": 1.5}},
        "limits": {"cpus": {"value": 6.0}, "mem": {"value": 4096.0}}});
    for (kind, field, value) in [
        (
            "UPDATE_WEIGHTS",
            "update_weights",
            json!({"weight_infos": [
            {"role": "test", "weight": 2.5}, {"role": "eng", "weight": 0.5}]}),
        ),
        (
            "UPDATE_QUOTA",
            "update_quota",
            json!({"quota_configs": [quota]}),
        ),
        (
            "UPDATE_MAINTENANCE_SCHEDULE",
            "update_maintenance_schedule",
            json!({"schedule": {"windows": windows}}),
        ),
        (
            "START_MAINTENANCE",
            "start_maintenance",
            json!({"machines": [away]}),
        ),
    ] {
        tell(operator, kind, field, value).await?;
    }
    Ok(())
}

async fn tell(operator: &Operator, kind: &str, field: &str, value: Value) -> Result<()> {
    let call = json!({"type": kind, field: value}).to_string();
    let answer = operator.post_path("/api/v1", call).await;
    answer.with_context(|| kind.to_owned()).map(drop)
}

/// Produces several terms, with entries from different leaders.
async fn change_leader(cluster: &mut Cluster) -> Result<()> {
    let old = cluster.kill_leader().await;
    cluster.leader().await;
    cluster.masters[old].start_again()?;
    cluster.wait_until_caught_up(old).await;
    Ok(())
}

async fn change_agents(cluster: &mut Cluster) -> Result<()> {
    let operator = cluster.operator();
    let id = async |name| agent_id(&operator, name).await;
    let draining =
        json!({"agent_id": id("draining").await?, "max_grace_period": {"seconds": 360_000}});
    tell(&operator, "DRAIN_AGENT", "drain_agent", draining).await?;
    let idle = json!({"agent_id": id("idle").await?});
    tell(&operator, "DEACTIVATE_AGENT", "deactivate_agent", idle).await?;
    let gone = json!({"agent_id": id("gone").await?});
    tell(&operator, "MARK_AGENT_GONE", "mark_agent_gone", gone).await?;
    cluster.agents[place_of("lost")].kill();
    Ok(())
}

fn place_of(agent: &str) -> usize {
    let place = AGENTS.iter().position(|name| *name == agent);
    place.expect("one of the agents")
}

async fn agent_id(operator: &Operator, name: &str) -> Result<Value> {
    let answer = operator.get(call::Type::GetAgents).await?;
    let agents = answer.get_agents.unwrap_or_default().agents;
    let named = agents.iter().find(|agent| {
        let attributes = &agent.agent_info.attributes;
        let texts = attributes.iter().filter_map(|one| one.text.as_ref());
        texts.into_iter().any(|text| text.value == name)
    });
    let info = &named
        .with_context(|| format!("no agent {name}"))?
        .agent_info;
    let id = info.id.as_ref().context("an agent without id")?;
    Ok(json!({"value": id.value}))
}

/// Makes each member take a snapshot, and saves the leader's as a file too.
fn take_snapshots(cluster: &Cluster, file: &Path) -> Result<Value> {
    let save = |file: &Path, more: &[&str]| -> Result<()> {
        let mut program = std::process::Command::new(binary());
        let output = program
            .args(["snapshot", "save"])
            .arg(file)
            .args(more)
            .output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "snapshot save: {said}");
        Ok(())
    };
    for master in &cluster.masters {
        let other: PathBuf = cluster.dir.path().join(format!("{}.snapshot", master.name));
        save(&other, &["--stale", "--masters", &master.address()])?;
    }
    if file.exists() {
        std::fs::remove_file(file)?;
    }
    save(file, &["--masters", &cluster.addresses()])?;
    fixtures::read_snapshot(file)
}

/// Waits until the launcher's files show that a container of the worker has exited.
async fn ends_are_recorded(work_dir: &Path, count: usize) {
    eventually("the exit status of a container", async || {
        let found = count_of(work_dir, "status").map_err(|error| error.to_string())?;
        (found >= count)
            .then_some(())
            .ok_or(format!("{found} of {count}"))
    })
    .await;
}

/// Counts the files with this name.
fn count_of(dir: &Path, name: &str) -> std::io::Result<usize> {
    let mut count = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        count += match entry.file_type()?.is_dir() {
            true => count_of(&entry.path(), name)?,
            false => usize::from(entry.file_name() == name),
        };
    }
    Ok(count)
}
