//! The `caprock` binary that a benchmark measures.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde::Serialize;
use serde_json::Value;

#[derive(Debug)]
pub struct Program {
    pub path: PathBuf,
    /// Whether it was compiled with optimizations. Releases before 0.6.0 do not report that.
    optimized: Option<bool>,
}

/// A result, with a field that tells whether the measured binary was optimized.
#[derive(Debug, Serialize)]
pub struct Marked<T> {
    #[serde(flatten)]
    pub result: T,
    optimized: Option<bool>,
}

impl Program {
    /// Checks that the binary runs, and warns if it is not optimized. Both come before the first
    /// measurement, which can take many minutes.
    pub fn check(path: &Path) -> Result<Self> {
        let path = path.to_owned();
        let output = Command::new(&path).args(["version", "-o=json"]).output();
        let output = output.with_context(|| format!("cannot run {}", path.display()))?;
        let version = serde_json::from_slice::<Value>(&output.stdout).ok();
        let optimized = version.and_then(|version| version["optimized"].as_bool());
        if optimized == Some(false) {
            eprintln!(
                "warning: {} is not optimized, so these results are several times worse than \
                 those of a release; build one with `cargo build --release -p caprock`",
                path.display()
            );
        }
        Ok(Self { path, optimized })
    }

    pub fn mark<T>(&self, result: T) -> Marked<T> {
        Marked {
            result,
            optimized: self.optimized,
        }
    }
}
