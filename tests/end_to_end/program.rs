//! Runs third-party programs against a cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use caprock_tests::eventually;

/// Returns a path that `script/test` or `script/suites/spark` provides. Tests that need it are
/// skipped without it.
pub fn given(variable: &str) -> Option<PathBuf> {
    let path = std::env::var_os(variable).map(PathBuf::from);
    if path.is_none() {
        caprock_process::prerequisites::skip(&format!(
            "{variable} is not set (see script/test and script/suites/spark)"
        ));
    }
    path
}

/// A program with its output in a file; killed when dropped.
pub struct Program {
    pub child: Child,
    log: PathBuf,
}

impl Program {
    pub fn start(command: &mut Command, log: PathBuf) -> Result<Self> {
        let file = fs::File::create(&log)?;
        let child = command
            .stdin(Stdio::piped())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("{command:?}"))?;
        Ok(Program { child, log })
    }

    pub fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub async fn finished(&mut self) -> Result<String> {
        let status = eventually("the end of the program", async || {
            let ended = self.child.try_wait().map_err(|e| e.to_string())?;
            let output = self.output();
            let last: Vec<&str> = output.lines().rev().take(5).collect();
            ended.ok_or_else(|| last.join(" | "))
        })
        .await;
        let output = self.output();
        anyhow::ensure!(status.success(), "{status}: {output}");
        Ok(output)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let ended = self.child.kill().and_then(|()| self.child.wait());
        drop(ended);
    }
}

pub fn clients() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients")
}

/// Starts Debian's ZooKeeper with its data in this directory.
pub fn zookeeper(dir: &Path, port: u16) -> Result<Program> {
    let config = dir.join("zoo.cfg");
    let settings = "clientPortAddress=127.0.0.1\nadmin.enableServer=false\ntickTime=2000";
    fs::write(
        &config,
        format!("dataDir={}\nclientPort={port}\n{settings}", dir.display()),
    )?;
    let mut java = Command::new("java");
    java.args([
        "-cp",
        "/usr/share/java/zookeeper.jar",
        "org.apache.zookeeper.server.ZooKeeperServerMain",
    ])
    .arg(config);
    Program::start(&mut java, dir.join("zookeeper.log"))
}
