//! Tests what attempts report about their CPU time and memory, and the totals of `caprock usage`.

use std::fs;

use anyhow::{Context, Result, ensure};
use caprock_tests::{Cluster, eventually, wire};
use serde_json::{Value, json};

use crate::cli::{caprock, stderr};
use crate::jobs::{job, try_job};

/// Spins until the kernel has counted 0.3 s for this shell, however busy the machine is.
pub const SPIN: &str = "until read -r _ _ _ _ _ _ _ _ _ _ _ _ _ user system _ < /proc/$$/stat \
                        && [ $((user + system)) -ge 30 ]; do :; done";
/// Holds 64 MB for a second: `dd` fills its buffer, and then waits for the reader.
const HOLD: &str = "dd if=/dev/zero bs=64M count=1 | { head -c 1 > /dev/null; sleep 1; }";

fn submit(cluster: &Cluster, mut spec: Value) -> Result<()> {
    (spec["cpus"], spec["mem"]) = (json!(0.5), json!(256));
    let file = cluster.dir.path().join("job.json");
    fs::write(&file, spec.to_string())?;
    job(cluster, &["submit", &file.display().to_string()]);
    Ok(())
}

/// Waits for a job, whatever its outcome, and returns its CPU milliseconds and peak megabytes.
fn used(cluster: &Cluster, name: &str) -> Result<(u64, u64)> {
    try_job(cluster, &["wait", name]);
    let run = &job(cluster, &["status", name])["runs"][0];
    let figures = run["cpu_ms"].as_u64().zip(run["peak_mem_bytes"].as_u64());
    let (cpu, peak) = figures.with_context(|| format!("{name} is not measured: {run}"))?;
    Ok((cpu, peak >> 20))
}

async fn wait_for_file(cluster: &Cluster, name: &str) {
    eventually(name, async || {
        ensure!(cluster.dir.path().join(name).exists(), "it does not exist");
        Ok(())
    })
    .await;
}

/// Checks tasks that succeed, that are killed, and that exit while their agent is down.
async fn check_attempts(cluster: &mut Cluster) -> Result<()> {
    let (work, dir) = (
        format!("{SPIN}; {HOLD}"),
        cluster.dir.path().display().to_string(),
    );
    let gate = format!("until [ -e {dir}/gate ]; do sleep 0.1; done; touch {dir}/passed");
    for (name, rest) in [
        ("done", "true"),
        ("cancelled", "sleep 999"),
        ("alone", &gate),
    ] {
        let command = format!("{work}; touch {dir}/{name}; {rest}");
        submit(cluster, json!({"name": name, "command": command}))?;
    }
    submit(
        cluster,
        json!({"name": "late", "command": "sleep 999", "time_limit": "2s"}),
    )?;
    wait_for_file(cluster, "cancelled").await;
    job(cluster, &["cancel", "cancelled"]);
    wait_for_file(cluster, "alone").await;
    cluster.agents[0].kill();
    fs::write(cluster.dir.path().join("gate"), "")?;
    wait_for_file(cluster, "passed").await;
    cluster.agents[0].start_again()?;
    for name in ["done", "cancelled", "alone"] {
        let (cpu, peak) = used(cluster, name)?;
        ensure!(
            cpu >= 280 && (60..128).contains(&peak),
            "{name}: {cpu} ms, {peak} MB"
        );
    }
    let (cpu, peak) = used(cluster, "late")?;
    ensure!(cpu < 280 && peak < 32, "late: {cpu} ms, {peak} MB");
    Ok(())
}

#[tokio::test]
async fn attempts_are_measured_without_cgroups() -> Result<()> {
    let mut cluster = Cluster::start(1, 0).await?;
    cluster.start_agent(&["--launcher=posix"])?;
    check_attempts(&mut cluster).await
}

#[tokio::test]
async fn cgroups_measure_attempts_with_their_sidecars_and_without_the_file_cache() -> Result<()> {
    if caprock_process::prerequisites::skip_without_root() {
        return Ok(());
    }
    let mut cluster = Cluster::start(1, 0).await?;
    cluster.start_agent(&["--launcher=linux"])?;
    check_attempts(&mut cluster).await?;
    let sidecar = json!({"name": "prepare", "init": true, "command": SPIN});
    submit(
        &cluster,
        json!({"name": "group", "command": "true", "sidecars": [sidecar]}),
    )?;
    // Reading a sparse file fills the cache without using the disk.
    let command = "truncate -s 128M file; cat file > /dev/null";
    submit(&cluster, json!({"name": "reader", "command": command}))?;
    let (group, reader) = (used(&cluster, "group")?, used(&cluster, "reader")?);
    ensure!(group.0 >= 280 && reader.1 < 32, "{group:?}, {reader:?}");
    Ok(())
}

fn usage(cluster: &Cluster, format: &str) -> Result<String> {
    let masters = format!("--masters={}", cluster.addresses());
    let output = caprock(&[
        "usage",
        "--by=team",
        "-o",
        format,
        &masters,
        "--timeout=60s",
    ]);
    ensure!(output.status.success(), stderr(&output));
    Ok(String::from_utf8(output.stdout)?)
}

fn totals(cluster: &Cluster) -> Result<Value> {
    let report: Value = serde_json::from_str(&usage(cluster, "json")?)?;
    // There is no row until a task has started.
    Ok(report["rows"][0].clone())
}

#[tokio::test]
async fn totals_include_running_services_and_survive_a_failover() -> Result<()> {
    let mut cluster = Cluster::start(3, 1).await?;
    submit(
        &cluster,
        json!({"name": "web", "command": "sleep 999", "service": {}}),
    )?;
    let running = eventually("the service to count", async || {
        let row = totals(&cluster)?;
        ensure!(row["cpu_hours_allocated"].as_f64() > Some(0.0), "{row}");
        Ok(row)
    })
    .await;
    ensure!(running["cpu_hours_used"].is_null() && usage(&cluster, "table")?.contains("unknown"));

    submit(
        &cluster,
        json!({"name": "array", "command": SPIN, "count": 3}),
    )?;
    cluster.kill_leader().await;
    job(&cluster, &["wait", "array"]);
    let detail = job(&cluster, &["status", "array"]);
    let runs = detail["runs"].as_array().context("runs")?;
    let cpu_ms: f64 = runs.iter().filter_map(|run| run["cpu_ms"].as_f64()).sum();
    let row = totals(&cluster)?;
    let counted = row["cpu_hours_used"].as_f64().context("CPU hours")? * 3_600_000.0;
    ensure!(
        cpu_ms >= 840.0 && (counted - cpu_ms).abs() < 0.5,
        "{row}, {detail}"
    );
    ensure!(
        row["attempts"] == 3 && row["cpu_hours_unmeasured"].as_f64() > Some(0.0),
        "{row}"
    );
    ensure!(usage(&cluster, "csv")?.contains("\r\ndefault,3,"));

    let leader = cluster.masters[cluster.leader().await].address();
    for query in [
        "from=yesterday",
        "by=role",
        "day=2030-01-01",
        "from=1980-01-01",
    ] {
        let answer = wire::send(&leader, &format!("GET /usage?{query}"), &[], b"").await?;
        ensure!(answer.status == 400, "{query}: {}", answer.text());
    }
    Ok(())
}
