//! Runs a short round of `caprock-chaos` on real processes, to check that the cluster survives it
//! and that the tool verifies the history.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

/// The test's timeout. A round takes about a minute, but a busy machine may need more.
const TIMEOUT: Duration = Duration::from_secs(400);
const POLL: Duration = Duration::from_millis(100);

fn round(dir: &Path) -> Result<Child> {
    let log = std::fs::File::create(dir.with_extension("log"))?;
    let child = Command::new(env!("CARGO_BIN_EXE_caprock-chaos"))
        .args(["run", "--minutes=0.4", "--seed=7", "--agents=2", "--rate=2"])
        .args(["--register-rate=10", "--shared-disk", "--stall-limit=30"])
        .arg("--nemesis=kill-leader,isolate-leader,kill-agent,kill-scheduler,reset")
        // Use timeouts that hold while other tests are running.
        .arg("--master-flag=--heartbeat-interval=150ms")
        .arg("--master-flag=--election-timeout-min=750ms")
        .arg("--master-flag=--election-timeout-max=1500ms")
        .arg("--dir")
        .arg(dir)
        .arg("--caprock")
        .arg(caprock_tests::process::binary())
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()?;
    Ok(child)
}

/// Sends SIGTERM, so that the tool stops the processes that it has started.
fn give_up(child: &Child) {
    let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
    if let Some(pid) = pid {
        // The process may have just exited.
        kill_process(pid, Signal::TERM).unwrap_or_default();
    }
}

#[test]
fn short_round_of_faults_violates_no_property() -> Result<()> {
    let temporary = tempfile::Builder::new()
        .prefix("caprock-chaos-")
        .tempdir()?;
    let dir = temporary.path().join("round");
    let mut child = round(&dir)?;
    let started = Instant::now();
    let mut reported = false;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if started.elapsed() > TIMEOUT && !reported {
            reported = true;
            give_up(&child);
        }
        std::thread::sleep(POLL);
    };
    let output = std::fs::read_to_string(dir.with_extension("log"))?;
    if !status.success() {
        // Keep the run's directory for debugging.
        let kept = temporary.keep();
        anyhow::bail!("{status}, kept in {}:\n{output}", kept.display());
    }
    ensure!(output.contains("verdict: clean"), "{output}");
    let report = std::fs::read_to_string(dir.join("report.json"))?;
    let report: serde_json::Value = serde_json::from_str(&report)?;
    let of = |name: &str| report[name].as_u64().with_context(|| name.to_owned());
    ensure!(of("faults_injected")? > 0, "no fault was injected");
    ensure!(of("calls")? > 100, "hardly any call was made");
    let page = std::fs::read_to_string(dir.join("report.html"))?;
    ensure!(page.contains("<svg"), "no timeline");
    Ok(())
}
