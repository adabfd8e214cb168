//! Runs command lines as the documentation shows them, `MACHINE$ caprock ...`, on one host.
//!
//! Addresses become loopback ports, each machine has its own `/var/lib/caprock` and login, and all
//! machines share `/backup` and `/etc/caprock`, as if the operator had copied those files.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{Launcher, Process};
use caprock_tests::cluster::{free_ports, test_dir};
use caprock_tests::eventually;
use caprock_tests::process::{AGENT_SHUTDOWN, binary};
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;

/// Masters are at 10.0.0.N:5050 and agents at 10.0.1.N:5051, with N from 1 to this number.
const HOSTS: usize = 6;

/// The machines of one test.
pub struct Site {
    running: BTreeMap<String, Process>,
    dir: TempDir,
    ports: Vec<u16>,
    environment: Vec<(String, String)>,
}

impl Site {
    pub fn new() -> Result<Self> {
        let dir = test_dir()?;
        std::fs::create_dir(dir.path().join("backup"))?;
        Ok(Self {
            running: BTreeMap::new(),
            dir,
            ports: free_ports(2 * HOSTS)?,
            environment: Vec::new(),
        })
    }

    /// Moves the wall clock, by an offset such as `+40d`. Only processes that were started after
    /// the first call follow it.
    pub fn set_clock(&mut self, offset: &str) -> Result<()> {
        let file = self.path("clock");
        std::fs::write(self.path("clock.new"), format!("{offset}\n"))?;
        std::fs::rename(self.path("clock.new"), &file)?;
        let libraries = std::fs::read_dir("/usr/lib")?.flatten();
        let mut libraries = libraries.map(|it| it.path().join("faketime/libfaketimeMT.so.1"));
        let library = libraries.find(|path| path.exists());
        let library = library.context("install the package faketime")?;
        let variables = [
            ("LD_PRELOAD", library.display().to_string()),
            ("FAKETIME_TIMESTAMP_FILE", file.display().to_string()),
            ("FAKETIME_CACHE_DURATION", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("FAKETIME_FORCE_MONOTONIC_FIX", "0".to_owned()),
            ("NO_FAKE_STAT", "1".to_owned()),
        ];
        self.environment = variables
            .map(|(name, value)| (name.to_owned(), value))
            .to_vec();
        Ok(())
    }

    /// Returns a path in the test's directory, such as `m1/master/tls` or `backup/nightly`.
    pub fn path(&self, relative: &str) -> PathBuf {
        self.dir.path().join(relative)
    }

    /// Replaces the documentation's addresses and directories with those of this test.
    pub fn translate(&self, machine: &str, text: &str) -> String {
        let root = self.dir.path().display().to_string();
        let mut text = text
            .replace("/backup", &format!("{root}/backup"))
            .replace("/etc/caprock", &root)
            .replace("/var/lib/caprock", &format!("{root}/{machine}"));
        for (host, ports) in (1..).zip(self.ports.chunks(2)) {
            text = text
                .replace(
                    &format!("10.0.0.{host}:5050"),
                    &format!("127.0.0.1:{}", ports[0]),
                )
                .replace(
                    &format!("10.0.1.{host}:5051"),
                    &format!("127.0.0.1:{}", ports[1]),
                );
        }
        text
    }

    /// Runs a command line. A master or agent replaces the machine's previous process. Any other
    /// command is retried until it succeeds.
    pub async fn run(&mut self, line: &str) -> Result<String> {
        let (machine, command) = line.split_once("$ ").context("no prompt")?;
        let extra: &[&str] = match command.split_whitespace().nth(1) {
            Some("master") => &[],
            Some("agent") => &["--resources=cpus:2;mem:1024;disk:1024"],
            _ => return Ok(eventually(line, async || self.attempt(line).await).await),
        };
        self.kill(machine)?;
        let command = self.translate(machine, command);
        let words = command.split_whitespace().skip(1);
        let mut launcher = Launcher::new(binary(), self.dir.path());
        launcher.environment.clone_from(&self.environment);
        let process = launcher.process(machine).args(words).args(extra).start()?;
        self.running.insert(machine.to_owned(), process);
        Ok(String::new())
    }

    /// Runs a line in a shell once. The error contains its standard error.
    pub async fn attempt(&self, line: &str) -> Result<String> {
        let (machine, command) = line.split_once("$ ").context("no prompt")?;
        let command = self.translate(machine, command);
        let output = Command::new("sh")
            .arg("-c")
            .arg(format!("caprock() {{ \"$0\" \"$@\"; }}; {command}"))
            .arg(binary())
            .envs(self.environment.clone())
            .env("CAPROCK_IDENTITY", self.path(&format!("login-{machine}")))
            .env("XDG_CONFIG_HOME", self.path(&format!("config-{machine}")))
            .output()
            .await?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Checks that a line fails with this text in its error.
    pub async fn refused(&self, line: &str, expected: &str) -> Result<()> {
        let error = self.attempt(line).await.err();
        let error = error.with_context(|| format!("succeeded: {line}"))?;
        ensure!(error.to_string().contains(expected), "{line}: {error}");
        Ok(())
    }

    /// Waits until a list has this many rows that match, and returns them.
    pub async fn rows(
        &self,
        line: &str,
        count: usize,
        matches: impl Fn(&Value) -> bool,
    ) -> Vec<Value> {
        eventually(line, async || {
            let text = self.attempt(&format!("{line} -o json")).await?;
            let mut rows: Vec<Value> = serde_json::from_str(&text)?;
            rows.retain(&matches);
            ensure!(
                rows.len() == count,
                "expected {count} matching rows: {text}"
            );
            Ok(rows)
        })
        .await
    }

    /// Waits until this many agents are active at the master `mN`, where an operator is logged in.
    pub async fn active_agents(&self, n: usize, count: usize) -> Vec<Value> {
        let line = format!("m{n}$ caprock agents --masters 10.0.0.{n}:5050");
        self.rows(&line, count, |agent| agent["state"] == "active")
            .await
    }

    /// Waits for this text in the log of a machine.
    pub async fn logs(&self, machine: &str, text: &str) {
        eventually(text, async || {
            let log = std::fs::read_to_string(self.path(&format!("{machine}.log")))?;
            ensure!(log.contains(text), "not in the log of {machine}");
            Ok(())
        })
        .await;
    }

    /// Kills the process of a machine, if it has one. Tasks keep running.
    pub fn kill(&mut self, machine: &str) -> Result<()> {
        self.running
            .remove(machine)
            .map_or(Ok(()), |mut process| process.kill())
    }

    /// Starts the masters `m1` to `mCOUNT`, and logs in on `m1`.
    pub async fn start_masters(&mut self, count: usize, flags: &str) -> Result<()> {
        if !self.path("new.token").exists() {
            self.run("m1$ caprock token create --new-cluster > /etc/caprock/new.token")
                .await?;
        }
        let quorum: Vec<_> = (1..=count)
            .map(|n| format!("{n}=10.0.0.{n}:5050"))
            .collect();
        for n in 1..=count {
            self.run(&format!(
                "m{n}$ caprock master --id {n} --listen 10.0.0.{n}:5050 --quorum {} \
                 --data-dir /var/lib/caprock/master --join-token-file /etc/caprock/new.token \
                 {flags}",
                quorum.join(",")
            ))
            .await?;
        }
        self.log_in(1).await
    }

    /// Logs in as `admin` on the master `mN`.
    pub async fn log_in(&mut self, n: usize) -> Result<()> {
        let line = format!(
            "m{n}$ caprock login --data-dir /var/lib/caprock/master --name admin --masters \
             10.0.0.{n}:5050"
        );
        self.run(&line).await.map(drop)
    }

    /// Writes a token to the token file of the agent `aN`.
    pub async fn agent_token(&mut self, n: usize) -> Result<String> {
        let line = format!(
            "m1$ caprock token create --role agent --masters 10.0.0.1:5050 > \
             /etc/caprock/a{n}.token && cat /etc/caprock/a{n}.token"
        );
        Ok(self.run(&line).await?.trim().to_owned())
    }

    /// Starts or restarts the agent `aN` with the master `mMASTER` in `--masters`.
    pub async fn start_agent(&mut self, n: usize, master: usize) -> Result<()> {
        let line = format!(
            "a{n}$ caprock agent --masters 10.0.0.{master}:5050 --listen 10.0.1.{n}:5051 \
             --work-dir /var/lib/caprock/agent --join-token-file \
             /etc/caprock/a{n}.token"
        );
        self.run(&line).await.map(drop)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for (machine, process) in &mut self.running {
            if machine.starts_with('a') {
                process.shut_down_agent(AGENT_SHUTDOWN);
            }
        }
    }
}
