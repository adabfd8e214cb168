//! What the CLI tells a new user: hints on slips, and confirmations that match what happens.

use anyhow::{Result, ensure};
use caprock_tests::{Cluster, eventually};
use serde_json::{Value, json};

use crate::command::run;

/// Runs a command, and checks whether it succeeds and that it prints each of these texts.
async fn says(masters: &str, line: &str, succeeds: bool, texts: &[&str]) -> Result<String> {
    let masters = format!("--masters={masters}");
    let words: Vec<&str> = line.split(' ').chain([masters.as_str()]).collect();
    let ended = run(&words).await?;
    let all = format!("{}{}", ended.stdout, ended.stderr);
    // Tables pad their cells.
    let all = all.split_whitespace().collect::<Vec<_>>().join(" ");
    let is_expected = ended.success == succeeds && texts.iter().all(|it| all.contains(it));
    ensure!(is_expected, "{line} should print {texts:?}: {ended:?}");
    Ok(all)
}

async fn until(masters: &str, line: &str, succeeds: bool, text: &str) {
    eventually(line, async || says(masters, line, succeeds, &[text]).await).await;
}

fn job_file(cluster: &Cluster, jobs: &Value) -> Result<String> {
    let path = cluster.dir.path().join("jobs.json");
    std::fs::write(&path, jobs.to_string())?;
    Ok(path.display().to_string())
}

#[tokio::test]
async fn names_that_match_nothing_are_resolved_or_reported() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let (masters, agent) = (cluster.addresses(), cluster.agents[0].address());
    let version = format!("version {}", env!("CARGO_PKG_VERSION"));
    #[rustfmt::skip]
    let cases: [(&str, bool, &[&str]); 14] = [
        ("quota set jobs --limits cpu:1;memory:1024", false, &["'cpus'?", "'mem'?"]),
        ("quota", true, &["no quota"]),
        ("quota set db --limits mem:1Gi -o json", true, &["\"mem\": 1024"]),
        ("quota set db --limits cpus:2 -o json", true, &["\"cpus\": 2", "\"mem\": 1024"]),
        ("quota set db", false, &["nothing to change"]),
        ("quota set jobs --limits licences:1", true, &["no agent has the resource 'licences'"]),
        ("reserve localhost --role db --resources memory:64", false, &["did you mean 'mem'?"]),
        ("simulate --set quota.jobs.cpu=1", true, &["did you mean 'cpus'?"]),
        ("agent status LOCALHOST", true, &[&version]),
        ("agent gone node7 --yes", false, &["there is no agent 'node7'"]),
        ("events --agent node7", true, &["no reachable agent 'node7'"]),
        (&format!("maintenance schedule {agent} --start-in 1hrs"), true, &["localhost scheduled"]),
        ("job run web.yaml", false, &["caprock job submit web.yaml"]),
        ("status", true, &["backup off"]),
    ];
    for (line, succeeds, texts) in cases {
        says(&masters, line, succeeds, texts).await?;
    }
    for line in [
        "agents",
        "tasks",
        "frameworks",
        "job list",
        "status",
        "quorum status",
        "events",
    ] {
        let line = format!("{line} --timeout=0secs");
        says(&agent, &line, false, &["is an agent, not a master"]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn change_reports_every_target_and_acts_on_no_guess() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let masters = cluster.addresses();
    let options = json!({"min_healthy_time": "0s"});
    let service = |name| json!({"name": name, "command": "exec sleep 600", "service": options});
    let file = job_file(&cluster, &json!([service("web-payments"), service("db")]))?;
    says(&masters, &format!("job submit --wait {file}"), true, &[]).await?;
    let similar = "If you mean web-payments.1.0.1";
    #[rustfmt::skip]
    let cases: [(&str, bool, &[&str]); 6] = [
        ("task kill web --yes", false, &[similar]),
        ("framework teardown caprock --yes", false, &["If you mean caprock-jobs"]),
        ("task status web", true, &["using web-payments.1.0.1", "TASK_RUNNING"]),
        ("maintenance cancel a b", false, &["no machine was changed", "'a'", "'b'"]),
        ("task kill nobody db web web-payments.1 --yes", false, &[
            "no task 'nobody'", "db.2.0.1: killed", similar, "web-payments.1.0.1: killed",
        ]),
        ("task kill db.2.0.1 nobody --yes -o json", false, &["already terminal", "\"failed\""]),
    ];
    for (line, succeeds, texts) in cases {
        says(&masters, line, succeeds, texts).await?;
    }
    Ok(())
}

#[tokio::test]
async fn bash_completes_names_and_is_silent_without_a_cluster() -> Result<()> {
    const SCRIPT: &str = r#"
        caprock() { "$BINARY" "$@"; }
        eval "$(caprock completions bash)"
        COMP_POINT=${#COMP_LINE}
        _caprock_with_names caprock && echo "${COMPREPLY[*]}""#;
    let mut cluster = Cluster::start(1, 1).await?;
    let masters = cluster.addresses();
    says(
        &masters,
        "job submit --name report --command true",
        true,
        &[],
    )
    .await?;
    let complete = async |command: &str, prefix: &str| {
        let mut bash = tokio::process::Command::new("bash");
        bash.args(["-c", SCRIPT])
            .env("BINARY", caprock_tests::process::binary());
        bash.env(
            "COMP_LINE",
            format!("caprock {command} --masters {masters} {prefix}"),
        );
        let output = bash.output().await?;
        ensure!(
            output.status.success() && output.stderr.is_empty(),
            "{output:?}"
        );
        Ok(String::from_utf8(output.stdout)?)
    };
    for (command, prefix, name) in [
        ("job logs", "re", "report"),
        ("agent drain", "", "localhost"),
    ] {
        // A busy machine can exceed the short timeout.
        eventually(command, async || {
            let names = complete(command, prefix).await?;
            ensure!(names.trim() == name, "{names}");
            Ok(())
        })
        .await;
    }
    cluster.masters[0].kill();
    assert_eq!(complete("job logs", "").await?.trim(), "");
    Ok(())
}

#[tokio::test]
async fn unreachable_agent_is_found_by_its_host_name() -> Result<()> {
    let timers = ["--agent-ping-timeout=1secs", "--max-agent-ping-timeouts=3"];
    let mut cluster = Cluster::start_with(1, 1, &timers).await?;
    let masters = cluster.addresses();
    cluster.agents[0].kill();
    until(&masters, "agent status localhost", false, "is unreachable").await;
    says(&masters, "agent gone localhost --yes", true, &["gone"]).await?;
    Ok(())
}

#[tokio::test]
async fn confirmations_list_what_happens() -> Result<()> {
    let cluster = Cluster::start(3, 1).await?;
    let masters = cluster.masters[cluster.follower().await].address();
    let service = json!({"min_healthy_time": "0s"});
    let volume = json!({"name": "data", "path": "data", "size": 10});
    let jobs = json!([
        {"name": "db", "command": "exec sleep 600", "volumes": [volume], "service": service},
        {"name": "web", "command": "exec sleep 600", "count": 2, "service": service},
    ]);
    let submit = format!("job submit --wait {}", job_file(&cluster, &jobs)?);
    says(&masters, &submit, true, &[]).await?;
    for (name, id) in [("db", 1), ("web", 2)] {
        let event = format!("submitted job {id} ({name})");
        until(&masters, &format!("events --job {name}"), true, &event).await;
    }
    let drain = [
        "Service db stops 1 instance until you reactivate the agent",
        "Service web has 2 instances that no other agent can take",
        "The drain waits until there is capacity",
        "pass --yes",
    ];
    says(&masters, "agent drain localhost", false, &drain).await?;
    let loss = ["The cluster loses 1 persistent volume"];
    says(&masters, "agent gone localhost", false, &loss).await?;
    let teardown = "framework teardown jobs";
    let said = says(&masters, teardown, false, &["restarts the tasks"]).await?;
    ensure!(!said.contains("permanently"), "{said}");

    says(&masters, "job cancel web", true, &[]).await?;
    says(&masters, "agent drain localhost --yes --wait", true, &[]).await?;
    let remedy = "caprock agent reactivate localhost";
    until(&masters, "job status db", true, remedy).await;
    says(&masters, "agent reactivate localhost", true, &[]).await?;
    until(&masters, "job status db", true, "1 running").await;
    Ok(())
}

#[tokio::test]
async fn memory_limit_is_enforced_by_default_or_reported() -> Result<()> {
    let mut cluster = Cluster::start(1, 0).await?;
    let masters = cluster.addresses();
    cluster.start_agent(&[
        "--isolation=auto",
        "--launcher=posix",
        "--attributes=kind:posix",
    ])?;
    cluster.wait_for_agents(1).await;
    let hungry = |name: &str, constraint: &str| {
        let command = "python3 -c 'data = b\"x\" * (200 << 20)'";
        json!({"name": name, "command": command, "mem": 32, "constraints": [constraint]})
    };
    let file = job_file(&cluster, &hungry("free", "kind == posix"))?;
    let note = ["the memory limit is not enforced on localhost"];
    says(&masters, &format!("job plan {file}"), true, &note).await?;
    says(&masters, &format!("job submit --wait {file}"), true, &[]).await?;
    says(&masters, "job status free", true, &note).await?;
    says(&masters, "doctor agent", false, &["not enforced on 1 of 1"]).await?;

    let doctor = run(&["doctor", "agent", "--offline"]).await?.stdout;
    ensure!(doctor.contains("commands can start"), "{doctor}");
    if !doctor.contains("limits can be enforced") {
        caprock_process::prerequisites::skip("this user cannot create cgroups");
        return Ok(());
    }
    cluster.start_agent(&["--isolation=auto"])?;
    cluster.wait_for_agents(2).await;
    let file = job_file(&cluster, &hungry("limited", "kind != posix"))?;
    says(&masters, &format!("job submit --wait {file}"), false, &[]).await?;
    let status = says(
        &masters,
        "job status limited",
        true,
        &["Memory limit exceeded"],
    )
    .await?;
    ensure!(!status.contains("not enforced"), "{status}");
    Ok(())
}
