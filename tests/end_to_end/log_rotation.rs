//! The CLI reads a task's output across log rotations.

use anyhow::Result;
use caprock_tests::Cluster;

use super::cli::{caprock, stderr};

#[tokio::test]
async fn output_is_followed_across_rotations() -> Result<()> {
    let mut cluster = Cluster::start(1, 0).await?;
    cluster.start_agent(&[
        "--container-log-max-size=4KB",
        "--container-log-max-files=10",
    ])?;
    let masters = format!("--masters={}", cluster.addresses());
    let run = |name: &str, command: &str| {
        let (masters, name) = (masters.clone(), format!("--name={name}"));
        let command = format!("--command={command}");
        tokio::task::spawn_blocking(move || {
            caprock(&["run", &masters, &name, &command, "--deadline=120s"])
        })
    };
    let lines = |last: u32| -> String { (1..=last).map(|line| format!("{line}\n")).collect() };

    let kept = run("kept", "seq 2000; sleep 2; seq 2001 5000").await?;
    assert!(kept.status.success(), "{}", stderr(&kept));
    assert!(kept.stdout == lines(5000).as_bytes());

    let flood = run("flood", "seq 200000").await?;
    assert!(
        stderr(&flood).contains("deleted by log rotation"),
        "{}",
        stderr(&flood)
    );
    assert!(flood.stdout.ends_with(b"199999\n200000\n"));
    Ok(())
}
