//! Commands report why they wait or have no output, in lines that people can read.

use std::process::Command;

use anyhow::Result;
use caprock_tests::process::binary;
use caprock_tests::{Cluster, eventually};

use super::{job, try_job};
use crate::cli::{caprock, stderr};
use crate::program::Program;

/// Runs a command that waits, until it has printed a text.
async fn reports(cluster: &Cluster, arguments: &[&str], expected: &str) -> Result<()> {
    let mut command = Command::new(binary());
    command.args(arguments);
    command.args(["--identity=none", "--masters", &cluster.addresses()]);
    let waiter = Program::start(&mut command, cluster.dir.path().join("waiter.log"))?;
    eventually(expected, async || {
        let output = waiter.output();
        output.contains(expected).then_some(()).ok_or(output)
    })
    .await;
    Ok(())
}

/// Returns both streams of a command that prints tables.
fn printed(cluster: &Cluster, arguments: &[&str]) -> String {
    let masters = format!("--masters={}", cluster.addresses());
    let output = caprock(&[arguments, &[masters.as_str()]].concat());
    String::from_utf8_lossy(&output.stdout).into_owned() + &stderr(&output)
}

#[tokio::test]
async fn waiting_commands_report_the_reason() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let file = cluster.dir.path().join("web.yaml");
    let web = "name: web\ncommand: exec sleep 900\nports: 1\n\
               service: {health: {http: /, interval: 1s, grace: 15m}, progress_deadline: 1h}";
    std::fs::write(&file, web)?;
    let submit = ["job", "submit", "--wait", &file.to_string_lossy()];
    let check = "task 0: starting; its health check fails";
    reports(&cluster, &submit, check).await?;
    reports(&cluster, &["job", "wait", "web"], check).await?;

    let once = "--command=[ -e $MARK ] && exec sleep 900; touch $MARK; exit 3";
    let mark = format!("--env=MARK={}", cluster.dir.path().join("mark").display());
    let flags = ["--name=retried", "--retries=1", "--backoff=1ms"];
    job(&cluster, &[&["submit", once, &mark], &flags[..]].concat());
    reports(&cluster, &["job", "wait", "retried"], "status 3").await?;

    job(&cluster, &["submit", "--command=true", "--after=retried"]);
    reports(&cluster, &["job", "logs", "-f", "true"], "waiting for job").await?;
    let logs = printed(&cluster, &["job", "logs", "true"]);
    assert!(logs.contains("output: waiting for job"), "{logs}");

    let run = ["run", "--command=true", "--cpus=999"];
    reports(&cluster, &run, "offers are too small for cpus:999").await
}

#[tokio::test]
async fn run_reports_why_it_gets_no_offers() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    reports(&cluster, &["run", "--command=true"], "agent").await
}

#[tokio::test]
async fn logs_of_a_task_that_never_started_name_the_cause() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let unknown_user = ["--command=true", "--user=no-such-user"];
    let submitted = try_job(
        &cluster,
        &[&["submit", "--wait"], &unknown_user[..]].concat(),
    );
    assert!(!submitted.status.success());
    let status = job(&cluster, &["status", "true"]);
    let task = status["runs"][0]["id"].as_str().expect("a task");
    for arguments in [
        &["job", "logs", "true"][..],
        &["job", "logs", "true", "-f"],
        &["task", "logs", task],
    ] {
        let text = printed(&cluster, arguments);
        let is_explained = text.contains("never started") && text.contains("no-such-user");
        assert!(is_explained && !text.contains("deleted"), "{text}");
    }
    // Here the sandbox exists, and holds the agent's own output.
    let file = cluster.dir.path().join("fetch.yaml");
    std::fs::write(&file, "name: fetch\ncommand: x\nfetch: [/no/such/file]")?;
    let submitted = try_job(&cluster, &["submit", "--wait", &file.to_string_lossy()]);
    assert!(!submitted.status.success());
    let text = printed(&cluster, &["job", "logs", "fetch"]);
    assert!(text.contains("never started: Failed to launch"), "{text}");
    let text = printed(&cluster, &[&["run"], &unknown_user[..]].concat());
    assert!(
        text.contains("no-such-user") && !text.contains("deleted"),
        "{text}"
    );
    Ok(())
}

#[tokio::test]
async fn job_with_many_dependencies_has_short_lines_and_complete_json() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    let names = Vec::from_iter((0..400).map(|n| format!("part-{n}")));
    let parts = names.iter();
    let parts = String::from_iter(parts.map(|it| format!("- {{name: {it}, command: x}}\n")));
    let after = names.join(", ");
    let merge = format!("- {{name: merge, command: x, time_limit: 90m, after: [{after}]}}");
    let file = cluster.dir.path().join("jobs.yaml");
    std::fs::write(&file, parts + &merge)?;
    job(&cluster, &["submit", &file.to_string_lossy()]);
    let counted = "waiting for job 1, 2, 3, 4, 5 and 395 more";
    for (arguments, expected, longest) in [
        (&["job", "list", "--name=merge"][..], counted, 200),
        (&["job", "status", "merge"], ", 399, 400", 1100),
        (&["job", "wait", "merge", "--deadline=3s"], counted, 200),
    ] {
        let text = printed(&cluster, arguments);
        assert!(text.contains(expected), "{text}");
        assert!(text.lines().all(|line| line.len() < longest), "{text}");
    }
    assert!(printed(&cluster, &["job", "status", "merge"]).contains(" 1h 30m "));
    let reason = job(&cluster, &["status", "merge"])["reason"].to_string();
    assert!(reason.contains(", 200, "), "{reason}");
    Ok(())
}

#[test]
fn port_number_in_the_ports_flag_gets_a_hint() {
    for (ports, is_valid) in [("80", true), ("8080", false), ("8080:80", false)] {
        let output = caprock(&[
            "job",
            "submit",
            "--dry-run",
            "--command=x",
            "--ports",
            ports,
        ]);
        assert_eq!(output.status.success(), is_valid, "{ports}");
        assert!(stderr(&output).contains("named_ports"), "{ports}");
    }
}

#[test]
fn submission_with_json_output_prints_its_warnings_into_a_pipe() {
    let schedule = "--schedule=0 0 3 * * *";
    let output = caprock(&[
        "job",
        "submit",
        "--dry-run",
        "--command=x",
        schedule,
        "-ojson",
    ]);
    assert!(output.status.success(), "{output:?}");
    assert!(stderr(&output).contains("has six fields"), "{output:?}");
}
