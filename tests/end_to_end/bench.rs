//! Runs small benchmarks. `caprock bench failover` also checks that the cluster loses nothing.

use std::process::Command;

use anyhow::{Context, Result};
use caprock_tests::process::binary;
use serde_json::Value;

#[test]
fn small_failover_bench_reports_no_losses_or_duplicates() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let svg = dir.path().join("failover.svg");
    let html = dir.path().join("failover.html");
    let output = Command::new(binary())
        .args(["bench", "failover", "--kills=3", "--agents=8", "--tasks=40"])
        .args(["--frameworks=3", "--away=1s", "-o=json", "--svg"])
        .arg(&svg)
        .arg("--html")
        .arg(&html)
        .output()?;
    let reported = String::from_utf8_lossy(&output.stderr);
    let report: Value =
        serde_json::from_slice(&output.stdout).with_context(|| format!("no report: {reported}"))?;
    assert!(output.status.success(), "{reported}");
    let counts = &report["counts"];
    for what in ["lost", "doubled", "streams_broken", "rounds_incomplete"] {
        assert_eq!(counts[what], 0, "{what}: {reported}");
    }
    assert!(counts["tasks_accepted"].as_u64() >= Some(40), "{counts}");
    let rounds = report["rounds"].as_array().context("no rounds")?;
    let faults: Vec<&Value> = rounds.iter().map(|round| &round["fault"]).collect();
    assert_eq!(faults, ["kill", "pause", "isolate"]);
    for round in rounds {
        for what in [
            "leader_ms",
            "offer_ms",
            "launch_ms",
            "reconcile_ms",
            "attached_ms",
        ] {
            assert!(round[what].as_f64() > Some(0.0), "{what}: {round}");
        }
    }
    // Skip the step "death reported", because it depends on the machine whether the watchdog
    // reports before the lease expires.
    let steps = report["steps"].as_array().context("no steps")?;
    let sure = steps.iter().filter(|step| step["name"] != "death reported");
    let seen: Vec<&Value> = sure.map(|step| &step["rounds"]).collect();
    assert_eq!(seen, [1, 1, 1, 1], "{steps:?}");
    let plot = std::fs::read_to_string(&svg)?;
    assert!(plot.starts_with("<svg") && plot.ends_with("</svg>\n"));
    let page = std::fs::read_to_string(&html)?;
    assert!(page.contains(&plot) && page.contains("no task is lost<td>ok"));
    Ok(())
}

#[test]
fn failover_bench_runs_five_masters_that_require_tls() -> Result<()> {
    let output = Command::new(binary())
        .args(["bench", "failover", "--masters=5", "--tls=require"])
        .args(["--kills=1", "--faults=kill", "--agents=2", "--tasks=2"])
        .args(["--frameworks=1", "--gateways=1", "--launches=2", "-o=json"])
        .output()?;
    let progress = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{progress}");
    let report: Value = serde_json::from_slice(&output.stdout)?;
    assert_eq!(report["options"]["masters"], 5);
    assert!(report["rounds"][0]["launch_ms"].as_f64() > Some(0.0));
    Ok(())
}

#[test]
fn scale_bench_compares_sizes_with_shared_connections() -> Result<()> {
    let output = Command::new(binary())
        .args([
            "bench",
            "scale",
            "--agents=4,7",
            "--agents-per-connection=3",
        ])
        .args(["--tasks-per-agent=2", "--kills=1", "-o=json"])
        .output()?;
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let sizes: Vec<Value> = serde_json::from_slice(&output.stdout)?;
    let tasks: Vec<&Value> = sizes.iter().map(|size| &size["tasks"]).collect();
    assert_eq!(tasks, [8, 14]);
    assert!(sizes[0]["figures"][11].as_f64() > Some(0.0), "{}", sizes[0]);
    Ok(())
}

#[test]
fn scale_bench_measures_jobs() -> Result<()> {
    let output = Command::new(binary())
        .args(["bench", "scale", "--agents=5", "--jobs=100"])
        .args(["--kills=1", "-o=json"])
        .output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let sizes: Vec<Value> = serde_json::from_slice(&output.stdout)?;
    assert_eq!(sizes[0]["tasks"], 100);
    for figure in ["start_ms", "start_after_kill_ms", "tasks_per_second"] {
        assert!(sizes[0][figure].as_f64() > Some(0.0), "{}", sizes[0]);
    }
    Ok(())
}

#[test]
fn scale_bench_compares_a_full_cluster_with_an_empty_one() -> Result<()> {
    let output = Command::new(binary())
        .args(["bench", "scale", "--agents=12", "--queued=60", "--teams=3"])
        .args(["--services=4", "--history=20", "--kills=1", "-o=json"])
        .output()?;
    let progress = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{progress}");
    let figures: Vec<Value> = serde_json::from_slice(&output.stdout)?;
    for stage in ["empty: kill", "60 queued: kill", "60 queued: silence"] {
        let what = format!("12 agents, {stage} to the first started job");
        let figure = figures.iter().find(|it| it["what"] == what.as_str());
        assert!(figure.context(what)?["value"].as_f64() > Some(0.0));
    }
    Ok(())
}

#[test]
fn throughput_bench_launches_on_real_agents_that_require_tls() -> Result<()> {
    let output = Command::new(binary())
        .args(["bench", "throughput", "--masters=1", "--tls=require"])
        .args(["--seconds=1", "-o=json"])
        // This variable is meant for other commands, whose `--masters` are addresses.
        .env("CAPROCK_MASTERS", "127.0.0.1:1")
        .output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let figures: Value = serde_json::from_slice(&output.stdout)?;
    assert_eq!(figures[0]["unit"], "/s");
    assert!(figures[0]["value"].as_f64() > Some(0.0), "{figures}");
    Ok(())
}
