//! The commands for large arrays and for many jobs.

use std::process::Command;

use anyhow::Result;
use caprock_tests::Cluster;
use caprock_tests::process::binary;
use serde_json::json;

use crate::cli::caprock;
use crate::jobs::{job, try_job};

#[tokio::test]
async fn large_array_is_shortened_only_on_a_terminal() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    job(&cluster, &["submit", "--command=true", "--count=300"]);
    let masters = format!("--masters={}", cluster.addresses());
    let on_terminal = |flags: &str| -> Result<String> {
        let line = format!("{} job status 1 {masters} {flags}", binary().display());
        let output = Command::new("script")
            .args(["--quiet", "--return", "--command", &line, "/dev/null"])
            .output()?;
        Ok(String::from_utf8(output.stdout)?)
    };
    let short = on_terminal("")?;
    assert!(short.contains("50 of 300 tasks are shown"), "{short}");
    assert!(on_terminal("--all")?.lines().count() > 300);
    let piped = String::from_utf8(caprock(&["job", "status", "1", &masters]).stdout)?;
    assert!(piped.lines().count() > 300, "{piped}");
    assert_eq!(job(&cluster, &["status", "1"])["runs"][299]["index"], 299);
    Ok(())
}

#[tokio::test]
async fn cancel_takes_the_filters_of_list_but_not_from_the_environment() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    for (name, user) in [
        ("fit", "ann"),
        ("fit", "ann"),
        ("fit", "ben"),
        ("plot", "ann"),
    ] {
        job(
            &cluster,
            &["submit", "--command=true", "--name", name, "--user", user],
        );
    }
    job(
        &cluster,
        &["submit", "--command=true", "--name=web", "--service"],
    );
    let mut bare = Command::new(binary());
    bare.args(["job", "cancel", "--masters", &cluster.addresses()]);
    assert_eq!(
        bare.env("CAPROCK_USER", "ann").output()?.status.code(),
        Some(2)
    );
    assert!(
        !try_job(&cluster, &["cancel", "1", "--user=ben"])
            .status
            .success()
    );
    for (filters, cancelled) in [
        (["--name=fit", "--state=running"], json!([])),
        (["--name=fit", "--submitter=ann"], json!([])),
        (["--name=fit", "--user=ann"], json!([2, 1])),
        (["--state=queued", "--state=cancelled"], json!([4, 3])),
        (["--state=queued", "--name=web"], json!([5])),
    ] {
        assert_eq!(
            job(&cluster, &["cancel", filters[0], filters[1]]),
            cancelled
        );
    }
    Ok(())
}
