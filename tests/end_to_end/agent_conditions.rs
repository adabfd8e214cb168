//! Tests that an agent that cannot start tasks is not offered, says why, and returns by itself.

use std::fs;

use anyhow::{Result, ensure};
use caprock_cgroups::{Hierarchies, Limits};
use caprock_images::testing::{Access, TestImage, TestRegistry};
use caprock_local_cluster::{free_ports, loopback};
use caprock_tests::{Cluster, Framework, eventually};

use crate::command::run;
use crate::jobs::try_job;
use crate::own_machines::{shell, with_own_processes};
use crate::reservations::agent_of;

/// Waits until the output of a command contains a text.
pub async fn wait_for_output(cluster: &Cluster, command: &str, text: &str) {
    let masters = format!("--masters={}", cluster.addresses());
    let arguments: Vec<&str> = command.split(' ').chain([masters.as_str()]).collect();
    eventually(&format!("'{text}' from {command}"), async || {
        let ended = run(&arguments).await?;
        ensure!(ended.stdout.contains(text), "{ended:?}");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn condition_is_shown_and_stops_offers_under_every_leader() -> Result<()> {
    let mut cluster = Cluster::start(3, 0).await?;
    cluster.start_agent(&["--min-free-pids=99.9999%"])?;
    for _ in 0..2 {
        wait_for_output(&cluster, "agents", "unhealthy (pid_pressure)").await;
        for command in [
            "status",
            "agent status localhost",
            "explain agent localhost",
            "events",
        ] {
            wait_for_output(&cluster, command, "process IDs are free").await;
        }
        assert!(!agent_of(&cluster).await?.active);
        let killed = cluster.kill_leader().await;
        cluster.masters[killed].start_again()?;
        cluster.wait_until_caught_up(killed).await;
    }
    let mut framework = Framework::subscribe(cluster.target(), "waiting").await?;
    wait_for_output(&cluster, "explain agent localhost", "not offered").await;
    wait_for_output(&cluster, "offers -o json", "[]").await;

    let agent = &mut cluster.agents[0];
    agent.kill();
    agent.set_flag("--min-free-pids=0");
    agent.set_flag("--condition-recovery-period=1secs");
    agent.start_again()?;
    framework.offer(0.1).await?;
    Ok(())
}

#[tokio::test]
async fn agent_returns_when_its_disk_has_space_and_inodes_again() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let mut cluster = Cluster::start(1, 0).await?;
    let [disk, pid] = ["disk", "pid"].map(|name| cluster.dir.path().join(name));
    fs::create_dir(&disk)?;
    let agent = cluster.start_agent(&[
        "--min-free-disk=90%",
        "--min-free-inodes=1500",
        "--condition-recovery-period=1secs",
    ])?;
    agent.kill();
    agent.set_flag(&format!("--work-dir={}", disk.display()));
    agent.prepare_with(&format!(
        "echo $$ > {} && exec unshare --mount sh -c \
         'mount -t tmpfs -o size=2g,nr_inodes=2000 none {} && exec \"$0\" \"$@\"' \"$0\" \"$@\"",
        pid.display(),
        disk.display()
    ));
    agent.start_again()?;
    wait_for_output(&cluster, "agents", " active ").await;

    let pid = fs::read_to_string(pid)?;
    let junk = format!("/proc/{}/root{}/junk", pid.trim(), disk.display());
    for (files, size, condition) in [(1, 250 << 20, "disk_pressure"), (600, 0, "inode_pressure")] {
        fs::create_dir(&junk)?;
        for file in 0..files {
            fs::write(format!("{junk}/{file}"), vec![0; size])?;
        }
        wait_for_output(&cluster, "agents", &format!("unhealthy ({condition})")).await;
        fs::remove_dir_all(&junk)?;
        wait_for_output(&cluster, "agents", " active ").await;
    }
    Ok(())
}

#[tokio::test]
async fn thresholds_that_are_clearly_mistakes_are_refused() -> Result<()> {
    let mut cluster = Cluster::start(1, 0).await?;
    for (flag, text) in [
        ("--min-free-disk=500", "such as 500MB"),
        ("--min-free-memory=900000GB", "would never be offered"),
    ] {
        let agent = cluster.start_agent(&[flag])?;
        assert!(!agent.ended().await.success());
        assert!(agent.log().contains(text), "{}", agent.log());
    }
    Ok(())
}

#[test]
fn launches_that_fail_raise_a_condition_only_if_the_machine_is_at_fault() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let name =
        "agent_conditions::launches_that_fail_raise_a_condition_only_if_the_machine_is_at_fault";
    with_own_processes(name, async {
        let registry = TestRegistry::start(Access::Everybody);
        let image = format!("--image={}", registry.push("app:1", &TestImage::busybox()));
        let mut cluster = Cluster::start(1, 0).await?;
        let [runtime, fault] = ["crun", "fault"].map(|name| cluster.dir.path().join(name));
        let script = format!(
            "#!/bin/sh\ncase \"$*\" in *--version*) ;; *$(cat {})*) exit 1;;\n\
             esac; exec crun \"$@\"\n",
            fault.display()
        );
        fs::write(&runtime, script)?;
        shell(&format!("chmod +x {}", runtime.display()))?;
        // The runtime fails in the directories of tasks, but not in those of the agent's probes.
        fs::write(&fault, "/containers/")?;
        let flag = format!("--oci-runtime={}", runtime.display());
        cluster.start_agent(&[&flag, "--condition-recovery-period=1secs"])?;
        let submit = |wait: &[&str]| {
            let job = ["submit", "--name=app", "--command=true", &image];
            try_job(&cluster, &[&job, wait].concat()).status.success()
        };
        for _ in 0..7 {
            ensure!(!submit(&["--wait"]));
        }
        ensure!(!cluster.agents[0].log().contains("condition raised"));

        fs::write(&fault, "")?;
        ensure!(submit(&["--count=6"]));
        wait_for_output(&cluster, "status", "cannot start containers").await;
        let plain = ["submit", "--name=plain", "--command=true", "--wait"];
        ensure!(try_job(&cluster, &plain).status.success());

        // A new agent finds the fault without a task.
        cluster.start_agent(&[&flag, "--condition-recovery-period=1secs"])?;
        wait_for_output(&cluster, "status", "2 agents cannot start some tasks").await;
        let held = ["submit", "--name=held", "--command=true", &image];
        ensure!(try_job(&cluster, &held).status.success());
        wait_for_output(&cluster, "job status held", "crun or runc").await;
        fs::write(&fault, "nothing")?;
        ensure!(try_job(&cluster, &["wait", "held"]).status.success());
        Ok(())
    })
}

#[tokio::test]
async fn agent_uses_the_limits_of_its_own_cgroup() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let group = Hierarchies::detect()?.group(format!("caprock-test-own-{}", std::process::id()));
    group.create()?;
    group.set(&Limits {
        memory_bytes: Some(1 << 30),
        pids: Some(500),
        ..Limits::default()
    })?;
    let cluster = Cluster::start(1, 0).await?;
    let mut agent =
        cluster
            .launcher()
            .agent("limited", loopback(free_ports(1)?[0]), &cluster.addresses());
    let path = group.path().display();
    let script = format!(
        "for it in /sys/fs/cgroup/{path} /sys/fs/cgroup/memory/{path} /sys/fs/cgroup/pids/{path}; \
         do test ! -d $it || echo $$ > $it/cgroup.procs; done; exec \"$@\""
    );
    agent.wrap(&["sh", "-c", &script, "sh"]);
    let agent = agent
        .args(["--min-free-pids=499", "--launcher=posix"])
        .start()?;
    wait_for_output(
        &cluster,
        "status",
        "process IDs are free in the agent's cgroup",
    )
    .await;
    let resources = agent_of(&cluster).await?.total_resources;
    let memory = resources.iter().find(|it| it.name == "mem");
    assert_eq!(
        memory.and_then(|it| it.scalar).map(|it| it.value),
        Some(512.0)
    );
    drop(agent);
    Ok(group.remove()?)
}
