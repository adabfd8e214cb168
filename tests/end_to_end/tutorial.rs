//! Runs the commands of docs/tutorial.md.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use caprock_tests::Cluster;
use caprock_tests::cluster::LASTING_LEADER;
use caprock_tests::process::binary;

use crate::program::Program;

#[tokio::test]
async fn tutorial_commands_succeed() -> Result<()> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/tutorial.md");
    let page = std::fs::read_to_string(page)?;
    let blocks = page
        .split("```")
        .filter_map(|block| block.strip_prefix("sh\n"));
    let script: String = blocks.collect();

    let cluster = Cluster::start_with(3, 1, &LASTING_LEADER).await?;
    let directory = cluster.dir.path();
    std::os::unix::fs::symlink(binary().canonicalize()?, directory.join("caprock"))?;
    let path = std::env::var("PATH").context("PATH")?;
    let mut shell = Command::new("bash");
    shell
        .args(["-euc", &script])
        .env("PATH", format!("{}:{path}", directory.display()))
        .env("CAPROCK_MASTERS", cluster.addresses());
    let output = Program::start(&mut shell, directory.join("tutorial.log"))?
        .finished()
        .await?;
    for expected in ["hello from /", "4\n", "GET_MASTER"] {
        assert!(output.contains(expected), "no {expected:?} in:\n{output}");
    }
    Ok(())
}
