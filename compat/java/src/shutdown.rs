//! The limits that an agent sets for its executor, and their enforcement. The executor enforces
//! them itself, because its agent may be gone (Mesos: src/exec/exec.cpp).

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Signal, kill_current_process_group};

/// The defaults of an agent's flags.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// When an executor is shut down, and when it is killed.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Whether a restarted agent still knows this executor.
    pub checkpoint: bool,
    /// How long the executor waits for its agent.
    pub recovery_timeout: Duration,
    /// The time from the `shutdown` callback until the executor is killed.
    pub grace_period: Duration,
}

impl Limits {
    /// Reads the variables that the agent has set.
    pub fn from_environment() -> Result<Self> {
        Ok(Self {
            checkpoint: std::env::var("MESOS_CHECKPOINT").is_ok_and(|flag| flag == "1"),
            recovery_timeout: duration("MESOS_RECOVERY_TIMEOUT", RECOVERY_TIMEOUT)?,
            grace_period: duration("MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD", GRACE_PERIOD)?,
        })
    }

    /// Kills this process and its process group after the grace period. Stopping the driver does
    /// not cancel that, because other threads may keep the JVM running.
    pub fn kill_after_grace_period(self) {
        let timer = thread::Builder::new().name("caprock-shutdown".to_owned());
        let started = timer.spawn(move || {
            thread::sleep(self.grace_period);
            tracing::warn!("the shutdown grace period has expired; killing the executor");
            if let Err(error) = kill_current_process_group(Signal::KILL) {
                tracing::error!(%error, "cannot kill the executor's process group");
            }
            // The first process of a container is immune to its own signals.
            std::process::exit(1);
        });
        if let Err(error) = started {
            tracing::error!(%error, "cannot start the timer of the shutdown grace period");
        }
    }
}

fn duration(variable: &str, default: Duration) -> Result<Duration> {
    let Ok(text) = std::env::var(variable) else {
        return Ok(default);
    };
    let parsed = caprock_model::parse_duration(&text);
    let parsed = parsed.with_context(|| format!("invalid {variable}"))?;
    Ok(Duration::from_millis(parsed.0.unsigned_abs()))
}
