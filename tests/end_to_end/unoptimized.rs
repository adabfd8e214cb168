//! An unoptimized binary says so wherever its speed could be taken for that of a release.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use caprock_tests::cluster::test_dir;
use caprock_tests::process::binary;
use caprock_tests::{Cluster, eventually};
use serde_json::Value;

const REMEDY: &str = "cargo build --release -p caprock";

/// Returns what the binary reports. If it is still where cargo has put it, that must match the
/// profile.
fn is_optimized() -> Result<bool> {
    let output = Command::new(binary())
        .args(["version", "-o=json"])
        .output()?;
    let version: Value = serde_json::from_slice(&output.stdout)?;
    let reported = version["optimized"].as_bool().context("no field")?;
    match binary().parent().and_then(|dir| dir.file_name()?.to_str()) {
        Some("debug" | "quick") => assert!(!reported),
        Some("release") => assert!(reported),
        _ => {}
    }
    Ok(reported)
}

#[test]
fn unoptimized_benchmark_warns_and_marks_its_results() -> Result<()> {
    let is_optimized = is_optimized()?;
    let output = Command::new(binary())
        .args(["bench", "placement", "--jobs=1", "--agents=100", "-o=json"])
        .output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    assert_eq!(errors.matches(REMEDY).count(), usize::from(!is_optimized));
    let figures: Value = serde_json::from_slice(&output.stdout)?;
    assert_eq!(figures[0]["optimized"], is_optimized);
    Ok(())
}

#[tokio::test]
async fn unoptimized_master_warns_once_it_has_started() -> Result<()> {
    let expected = usize::from(!is_optimized()?);
    let cluster = Cluster::start(1, 0).await?;
    let master = &cluster.masters[0];
    eventually("the warning", async || {
        let log = master.log();
        ensure!(log.matches(REMEDY).count() == expected, "{log}");
        Ok(())
    })
    .await;

    // The port is in use, and the error must not be hidden behind the warning.
    let dir = test_dir()?;
    let refused = Command::new(binary())
        .args(["master", "--listen", &master.address(), "--data-dir"])
        .arg(dir.path())
        .output()?;
    let errors = String::from_utf8_lossy(&refused.stderr);
    assert!(
        errors.contains("cannot listen") && !errors.contains(REMEDY),
        "{errors}"
    );
    Ok(())
}
