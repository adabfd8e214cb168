//! `caprock job` services on a real cluster: drains, lost agents, actions and the disabled runner.

use anyhow::Result;
use caprock_tests::{Cluster, eventually, wire};
use serde_json::{Value, json};

use crate::cli::{caprock, stderr};
use crate::jobs::{job, try_job};

fn submit(cluster: &Cluster, spec: &Value) -> Result<()> {
    let file = cluster.dir.path().join("job.json");
    std::fs::write(&file, spec.to_string())?;
    job(cluster, &["submit", "--wait", &file.display().to_string()]);
    Ok(())
}

fn web(command: &str) -> Value {
    let service = json!({"min_healthy_time": "2s"});
    json!({"name": "web", "command": command, "service": service})
}

fn instance(cluster: &Cluster) -> Value {
    job(cluster, &["status", "web"])["runs"][0].clone()
}

#[tokio::test]
async fn drain_waits_for_the_replacement_of_a_service_across_a_failover() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let events = cluster.dir.path().join("events");
    let file = events.display();
    let trap = format!("trap 'echo stop >> {file}; exit' TERM");
    let command = format!("{trap}; echo start >> {file}; sleep 900 & wait");
    let mut spec = web(&command);
    // The replacement must write its line within this time, which takes seconds on a busy machine.
    spec["service"]["min_healthy_time"] = json!("7s");
    submit(&cluster, &spec)?;
    let agent = instance(&cluster)["agent"]["id"].clone();
    let drain = json!({"type": "DRAIN_AGENT", "drain_agent": {"agent_id": {"value": agent}}});
    let operator = cluster.operator();
    operator.post_path("/api/v1", drain.to_string()).await?;
    cluster.kill_leader().await;
    cluster.start_agent(&[])?;
    eventually("the drain to finish", async || {
        let leader = cluster.masters[cluster.leader().await].address();
        let agents = wire::get(&leader, "/slaves").await;
        let agents = agents.map_err(|error| error.to_string())?.text();
        agents.contains("DRAINED").then_some(()).ok_or(agents)
    })
    .await;
    assert_eq!(std::fs::read_to_string(events)?, "start\nstart\nstop\n");
    Ok(())
}

#[tokio::test]
async fn forced_update_without_room_keeps_the_place_for_its_rollback() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let mut spec = web("sleep 900");
    spec["cpus"] = json!(0.5);
    submit(&cluster, &spec)?;
    spec["mem"] = json!("900GB");
    let file = cluster.dir.path().join("larger.json");
    std::fs::write(&file, spec.to_string())?;
    job(
        &cluster,
        &["submit", "--force", &file.display().to_string()],
    );

    let masters = format!("--masters={}", cluster.addresses());
    let kept = eventually("the kept resources", async || {
        let output = caprock(&["usage", "--now", "-o=json", &masters]);
        let usage: Value = serde_json::from_slice(&output.stdout).map_err(|_| stderr(&output))?;
        usage["kept"].get(0).cloned().ok_or(usage.to_string())
    })
    .await;
    assert_eq!(kept["name"], "web");
    assert_eq!(kept["amounts"]["cpus"], 0.5);
    job(&cluster, &["rollback", "web", "--wait"]);
    assert_eq!(instance(&cluster)["state"], "running");
    Ok(())
}

#[tokio::test]
async fn maintenance_gives_an_instance_its_grace_across_a_failover() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    let events = cluster.dir.path().join("events");
    let file = events.display();
    // An agent that shuts down gives its tasks five seconds.
    let trap = format!("trap 'trap \"\" TERM; sleep 8; echo clean >> {file}; exit' TERM");
    let mut spec = web(&format!("{trap}; echo start >> {file}; sleep 900 & wait"));
    spec["stop_grace"] = json!("5m");
    submit(&cluster, &spec)?;
    eventually("the trap", async || std::fs::read(&events)).await;
    let machines = json!([{"ip": "127.0.0.1"}]);
    let window = json!({"machine_ids": machines, "unavailability": {"start": {"nanoseconds": 0}}});
    let schedule = json!({"type": "UPDATE_MAINTENANCE_SCHEDULE",
        "update_maintenance_schedule": {"schedule": {"windows": [window]}}});
    let start = json!({"type": "START_MAINTENANCE", "start_maintenance": {"machines": machines}});
    for call in [schedule, start] {
        let operator = cluster.operator();
        operator.post_path("/api/v1", call.to_string()).await?;
    }
    cluster.kill_leader().await;
    eventually("the removal of the agent", async || {
        let leader = cluster.masters[cluster.leader().await].address();
        let agents = wire::get(&leader, "/slaves").await;
        let agents = agents.map_err(|error| error.to_string())?.text();
        (agents.contains(r#""slaves":[]"#) && !agents.contains("hostname"))
            .then_some(())
            .ok_or(agents)
    })
    .await;
    assert_eq!(std::fs::read_to_string(events)?, "start\nclean\n");
    Ok(())
}

#[tokio::test]
async fn drain_reports_its_wait_and_can_be_cancelled_or_forced() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    submit(&cluster, &web("exec sleep 900"))?;
    let before = instance(&cluster);
    let id = before["agent"]["id"].as_str().unwrap_or_default();
    let agent = |arguments: &[&str]| -> Result<Value> {
        let output = std::process::Command::new(caprock_tests::process::binary())
            .args(["agent", arguments[0], id, "-o", "json", "--timeout=30s"])
            .args(["--masters", &cluster.masters[0].address()])
            .args(&arguments[1..])
            .output()?;
        anyhow::ensure!(output.status.success(), "{}", stderr(&output));
        Ok(serde_json::from_slice(&output.stdout)?)
    };
    for report in [agent(&["drain", "--yes"])?, agent(&["status"])?] {
        let wait = &report["drain"]["waiting_for"][0];
        assert_eq!(wait["reason"], "replacement", "{report}");
        assert_eq!(wait["instance"]["service"], "web", "{report}");
    }
    agent(&["reactivate"])?;
    assert_eq!(agent(&["status"])?["drain"], Value::Null);
    let report = agent(&["drain", "--yes", "--wait", "--force-after=1s"])?;
    assert_eq!(report["result"], "drained");
    Ok(())
}

#[tokio::test]
async fn repeated_drain_without_grace_does_not_wait_for_services() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    submit(&cluster, &web("exec sleep 900"))?;
    let agent = json!({"value": instance(&cluster)["agent"]["id"]});
    let drain = json!({"agent_id": agent, "max_grace_period": {"seconds": 0}});
    let drain = json!({"type": "DRAIN_AGENT", "drain_agent": drain});
    for (reason, state) in [("moving instances", "running"), ("draining", "waiting")] {
        let operator = cluster.operator();
        operator.post_path("/api/v1", drain.to_string()).await?;
        eventually(state, async || {
            let web = job(&cluster, &["status", "web"]);
            let text = web["reason"].as_str().unwrap_or_default();
            let matches = text.contains(reason) && web["runs"][0]["state"] == state;
            matches.then_some(()).ok_or(web)
        })
        .await;
    }
    Ok(())
}

#[tokio::test]
async fn instance_on_a_dead_agent_is_replaced_after_lost_after() -> Result<()> {
    let flags = ["--agent-ping-timeout=10mins"];
    let mut cluster = Cluster::start_with(1, 1, &flags).await?;
    let mut spec = web("exec sleep 60");
    spec["lost_after"] = json!("3s");
    submit(&cluster, &spec)?;
    let old = instance(&cluster)["agent"].clone();
    cluster.start_agent(&[])?;
    cluster.agents[0].kill();
    eventually("the replacement", async || {
        let run = instance(&cluster);
        let moved = run["state"] == "running" && run["agent"] != old;
        moved.then_some(()).ok_or(run)
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn submission_waits_neither_for_a_promotion_nor_for_a_failure() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    for (command, states) in [
        ("exec sleep 900", ["succeeded", "cancelled"]),
        ("exec sleep 901", ["blocked", "blocked"]),
    ] {
        let mut service = web(command);
        service["service"]["canaries"] = json!(1);
        let stack = json!([
            {"name": "alert", "command": "true", "after": "smoke:failed"},
            {"name": "smoke", "command": "true", "after": "web"},
            {"name": "nightly", "command": "true", "schedule": "@yearly", "after": "web"},
            service,
        ]);
        submit(&cluster, &stack)?;
        let state = |name| job(&cluster, &["status", name])["state"].clone();
        assert_eq!(["smoke", "alert"].map(state), states);
    }
    job(&cluster, &["promote", "web", "--wait"]);
    job(&cluster, &["wait", "smoke", "alert"]);
    Ok(())
}

#[tokio::test]
async fn services_can_be_updated_rolled_back_and_scaled() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let first = "test -d \"$HOME\" && test -n \"$LOGNAME\" && exec sleep 900";
    submit(&cluster, &web(first))?;
    submit(&cluster, &web("exec sleep 901"))?;
    let bad = [
        "submit",
        "--service",
        "--name=web",
        "--command=exit 1",
        "--wait",
    ];
    let failed = try_job(&cluster, &bad);
    assert_eq!(failed.status.code(), Some(1));
    assert!(
        stderr(&failed).contains("rolled back"),
        "{}",
        stderr(&failed)
    );
    let refused = stderr(&try_job(&cluster, &["rollback", "web"]));
    assert!(refused.contains("already back on version 2"), "{refused}");
    assert!(refused.contains("--to selects one"), "{refused}");
    let answer = job(&cluster, &["rollback", "web", "--to=1", "--wait"]);
    assert_eq!(
        [&answer["id"], &answer["version"], &answer["restores"]],
        [1, 4, 1]
    );
    assert_eq!(job(&cluster, &["status", "web"])["spec"]["command"], first);
    assert_eq!(
        job(&cluster, &["history", "web"])[2]["state"],
        "rolled back"
    );
    job(&cluster, &["scale", "web", "+2"]);
    assert_eq!(job(&cluster, &["status", "web"])["spec"]["count"], 3);
    let refused = stderr(&try_job(&cluster, &["scale", "web", "-4"]));
    assert!(refused.contains("its count is 3"), "{refused}");
    job(&cluster, &["scale", "web", "-3", "--wait"]);
    assert_eq!(job(&cluster, &["status", "web"])["runs"], json!([]));
    assert!(stderr(&try_job(&cluster, &["pause", "web"])).contains("not an active schedule"));
    job(
        &cluster,
        &[
            "submit",
            "--name=cron",
            "--command=true",
            "--schedule=@yearly",
        ],
    );
    job(&cluster, &["run", "cron", "--wait"]);
    assert_eq!(job(&cluster, &["cancel", "cron"]), json!([2]));
    Ok(())
}

#[tokio::test]
async fn wait_reports_on_its_own_submission_and_names_the_versions() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let stack = |web: &str, migration: &str| {
        let service = json!({"min_healthy_time": "0s", "health": {"command": web,
            "interval": "200ms", "grace": "5m"}});
        json!([
            {"name": "db", "command": "exec sleep 900", "service": {"min_healthy_time": "0s"}},
            {"name": "migrate", "command": migration, "after": "db"},
            {"name": "web", "command": "exec sleep 900", "after": "migrate", "service": service},
            {"name": "backup", "command": "true", "after": "web", "schedule": "@yearly"},
        ])
    };
    submit(&cluster, &stack("true", "true"))?;
    let file = cluster.dir.path().join("job.json");
    let path = file.display().to_string();
    let arguments = ["submit", "--wait", "--deadline=1m", &path];
    let assert_fails = |output: &std::process::Output, expected: &str| {
        let text = stderr(output);
        assert_eq!(output.status.code(), Some(1), "{text}");
        for line in [
            expected,
            "now: db is at version 1 (the requested version)",
            "now: web is at version 1 (",
            "now: backup does not have the new definition",
        ] {
            assert!(text.contains(line), "{line}: {text}");
        }
    };

    std::fs::write(&file, stack("false", "exit 3").to_string())?;
    assert_fails(&try_job(&cluster, &arguments), "the update did not start");

    std::fs::write(&file, stack("false", "true").to_string())?;
    let output = std::thread::scope(|scope| {
        let pipeline = scope.spawn(|| try_job(&cluster, &arguments));
        // Each read takes a process, and the pipeline's deadline ends the loop.
        while !pipeline.is_finished() && job(&cluster, &["status", "web"])["version"] != 2 {}
        job(&cluster, &["rollback", "web", "--wait"]);
        pipeline.join().expect("the pipeline does not panic")
    });
    assert_fails(
        &output,
        "was not deployed: version 2 was rolled back on request",
    );
    Ok(())
}

#[tokio::test]
async fn service_keeps_its_user_when_a_colleague_submits_its_file() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let flags = ["--service", "--name=db", "--command=exec sleep 900"];
    for (user, expected) in [
        (Some("--user=daemon"), json!(["daemon", 1])),
        (None, json!(["daemon", 1])),
        (Some("--user=nobody"), json!(["nobody", 2])),
    ] {
        let arguments = Vec::from_iter(["submit"].into_iter().chain(flags).chain(user));
        job(&cluster, &arguments);
        let db = job(&cluster, &["status", "db"]);
        assert_eq!(json!([db["user"], db["version"]]), expected);
    }
    Ok(())
}

#[tokio::test]
async fn disabled_runner_keeps_tasks_and_lets_operators_cancel_jobs() -> Result<()> {
    let mut cluster = Cluster::start(1, 1).await?;
    submit(&cluster, &web("exec sleep 900"))?;
    let task = instance(&cluster)["id"].clone();
    job(
        &cluster,
        &["submit", "--name=bad", "--command=exec sleep 900"],
    );
    let master = &mut cluster.masters[0];
    master.kill();
    master.set_flag("--job-runner=false");
    master.start_again()?;
    job(&cluster, &["cancel", "bad"]);
    let refused = stderr(&try_job(&cluster, &["submit", "--command=true"]));
    assert!(refused.contains("the job runner is disabled"), "{refused}");
    let metrics = wire::get(&cluster.masters[0].address(), "/metrics").await?;
    assert!(metrics.text().contains("caprock_jobs_runner_disabled 1"));
    let master = &mut cluster.masters[0];
    master.kill();
    master.set_flag("--job-runner=true");
    master.start_again()?;
    eventually("the cancellation", async || {
        let bad = job(&cluster, &["status", "bad"]);
        (bad["state"] == "cancelled").then_some(()).ok_or(bad)
    })
    .await;
    assert_eq!(instance(&cluster)["id"], task);
    Ok(())
}
