//! Runs `caprock` as the operator would, with a login and a list of masters.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use serde_json::Value;

use super::STEP_TIMEOUT;
use super::event::{Event, Journal};
use crate::settings::Settings;

/// The pause between two attempts. Each starts a process, so it is longer than that of a poll.
const PAUSE: Duration = Duration::from_millis(400);

/// Repeats an attempt until it succeeds, or returns its last error after [`STEP_TIMEOUT`].
pub async fn eventually<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match Box::pin(attempt()).await {
            Err(_) if started.elapsed() < STEP_TIMEOUT => tokio::time::sleep(PAUSE).await,
            result => return result.with_context(|| format!("timed out waiting for {what}")),
        }
    }
}

/// Joins addresses as in `--masters`.
pub fn joined(addresses: &[SocketAddr]) -> String {
    let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    addresses.join(",")
}

/// Formats a flag whose value is a path.
pub fn flag(name: &str, path: &Path) -> String {
    format!("--{name}={}", path.display())
}

#[derive(Debug, Default)]
pub struct Output {
    pub is_ok: bool,
    pub text: String,
    pub errors: String,
}

/// Cheap to clone. All clones share the list of masters.
#[derive(Debug, Clone)]
pub struct Cli {
    program: PathBuf,
    pub dir: PathBuf,
    masters: Arc<Mutex<String>>,
    journal: Journal,
}

impl Cli {
    pub fn new(settings: &Settings, journal: Journal) -> Self {
        Self {
            program: settings.caprock.clone(),
            dir: settings.dir.clone(),
            masters: Arc::default(),
            journal,
        }
    }

    pub fn set_masters(&self, addresses: &[SocketAddr]) {
        *self.masters.lock() = joined(addresses);
    }

    fn masters(&self) -> String {
        let masters = self.masters.lock();
        masters.clone()
    }

    /// Runs a command, and kills it after a time.
    pub async fn run_for(&self, words: &[&str], limit: Duration) -> Result<Output> {
        let mut command = tokio::process::Command::new(&self.program);
        command
            .args(words)
            .current_dir(&self.dir)
            .env("CAPROCK_MASTERS", self.masters())
            .env("CAPROCK_IDENTITY", self.dir.join("login"))
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let (mut output, mut status) = (Output::default(), None);
        if let Ok(ended) = tokio::time::timeout(limit, command.output()).await {
            let ended = ended.with_context(|| format!("cannot run {}", self.program.display()))?;
            status = ended.status.code();
            output = Output {
                is_ok: ended.status.success(),
                text: String::from_utf8_lossy(&ended.stdout).into_owned(),
                errors: String::from_utf8_lossy(&ended.stderr).trim().to_owned(),
            };
        }
        self.journal.note(Event::Command {
            line: words.join(" "),
            status,
            errors: output.errors.clone(),
        });
        Ok(output)
    }

    /// Runs a command that may fail.
    pub async fn run(&self, words: &[&str]) -> Result<Output> {
        Box::pin(self.run_for(words, STEP_TIMEOUT)).await
    }

    /// Runs a command that has to succeed, and returns what it prints.
    pub async fn once(&self, words: &[&str]) -> Result<String> {
        let output = self.run(words).await?;
        let line = words.join(" ");
        ensure!(output.is_ok, "`caprock {line}` failed: {}", output.errors);
        Ok(output.text)
    }

    /// Repeats a command until it succeeds, and returns what it prints.
    pub async fn insist(&self, words: &[&str]) -> Result<String> {
        eventually("a command", async || self.once(words).await).await
    }

    /// Runs a command with `-o json`.
    pub async fn json(&self, words: &[&str]) -> Result<Value> {
        let text = self.once(&[words, &["-o", "json"]].concat()).await?;
        serde_json::from_str(&text).with_context(|| format!("`{}` printed {text}", words.join(" ")))
    }

    /// Returns the rows of a list.
    pub async fn rows(&self, words: &[&str]) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(self.json(words).await?)?)
    }

    /// Writes a file in the run's directory, and returns its path.
    pub fn file(&self, name: &str, contents: &str) -> Result<PathBuf> {
        let path = self.dir.join(name);
        std::fs::write(&path, contents).with_context(|| path.display().to_string())?;
        Ok(path)
    }
}
