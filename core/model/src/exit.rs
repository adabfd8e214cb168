//! What an agent reports about the process of a job's task when it has exited.
//!
//! The report travels in the labels of the terminal status. Every release stores and forwards
//! labels, so it survives failovers and needs no new log revision. Other frameworks receive the
//! same statuses as from Mesos.

use std::str::FromStr;

use caprock_proto::mesos::v1::{Label, TaskStatus};
use serde::{Deserialize, Serialize};

use crate::DurationMs;

const CODE_LABEL: &str = "caprock_exit_code";
const SIGNAL_LABEL: &str = "caprock_exit_signal";
const PROLOGUE_LABEL: &str = "caprock_prologue_failed";
const CRASH_LABEL: &str = "caprock_machine_crashed";
const CPU_LABEL: &str = "caprock_cpu_ms";
const PEAK_LABEL: &str = "caprock_peak_mem_bytes";
const MEM_LABEL: &str = "caprock_mem_mb_ms";
const GPU_LABEL: &str = "caprock_gpu_ms";
const GPU_MEM_LABEL: &str = "caprock_gpu_mem_mb_ms";
const RAN_LABEL: &str = "caprock_ran_ms";
const SIDECAR_LABEL: &str = "caprock_sidecar_failed";
const SIDECAR_NAME_LABEL: &str = "caprock_sidecar_name";
const KILLER_LABEL: &str = "caprock_killed_by";

/// What a task has used from its start to its exit. `None` means that it was not measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumption {
    /// The CPU time, in user and system mode.
    pub cpu_ms: Option<u64>,
    pub peak_mem_bytes: Option<u64>,
    /// The memory in use, integrated over time.
    pub mem_mb_ms: Option<u64>,
    /// The time for which its GPUs were busy, added up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_ms: Option<u64>,
    /// The memory in use on its GPUs, integrated over time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_mem_mb_ms: Option<u64>,
    /// How long the process ran. After a power failure, how long it is known to have run.
    pub ran_ms: Option<u64>,
}

impl Consumption {
    /// Returns how long the process ran.
    pub fn ran_for(&self) -> Option<DurationMs> {
        // A task can forge the value. This bound keeps sums of times from overflowing.
        let ms = self.ran_ms?.min(u64::from(u32::MAX) * 1000);
        ms.try_into().ok().map(DurationMs)
    }
}

/// Why the shell commands that precede a job's command have not started it. The value is the exit
/// code. The command may exit with the same code, so the prologue also leaves [`Self::MARK`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrologueFailure {
    WorkDir = 200,
    Output = 201,
    Input = 202,
}

impl PrologueFailure {
    /// The empty file that a failed prologue creates in the sandbox.
    pub const MARK: &str = ".caprock-not-started";
}

/// How a process exited. It is empty if the process never started, or its agent was lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExitReport {
    /// The exit code, unless a signal terminated the process.
    pub code: Option<u8>,
    /// The number of the signal that terminated the process.
    pub signal: Option<u8>,
    /// Whether the agent has found [`PrologueFailure::MARK`]. It is `None` if the prologue does not
    /// use the exit code, and from agents up to 0.6.0.
    pub prologue_failed: Option<bool>,
    /// Whether the machine went down under the process, without having been shut down.
    pub machine_crashed: bool,
    pub used: Consumption,
}

impl ExitReport {
    /// Decodes a wait(2) status.
    pub fn of_wait_status(wait_status: i32) -> Self {
        let [low, code, ..] = wait_status.to_le_bytes();
        let signal = low & 0x7f;
        Self {
            code: (signal == 0).then_some(code),
            signal: (signal != 0).then_some(signal),
            prologue_failed: None,
            machine_crashed: false,
            used: Consumption::default(),
        }
    }

    /// Returns what the exit code means if the prologue, and not the command, has exited with it.
    pub fn as_prologue_failure(&self) -> Option<PrologueFailure> {
        use PrologueFailure::{Input, Output, WorkDir};
        let mut all = [WorkDir, Output, Input].into_iter();
        all.find(|it| self.code == Some(*it as u8))
    }

    /// Returns whether this signal terminated the process, or the child of its shell.
    pub fn is_from_signal(&self, signal: u8) -> bool {
        self.signal == Some(signal) || self.code.is_some_and(|code| code == signal | 0x80)
    }

    /// Reads the report from a terminal status.
    pub fn read(status: &TaskStatus) -> Self {
        Self {
            code: label(status, CODE_LABEL),
            signal: label(status, SIGNAL_LABEL),
            prologue_failed: label(status, PROLOGUE_LABEL),
            machine_crashed: label(status, CRASH_LABEL) == Some(true),
            used: Consumption {
                cpu_ms: label(status, CPU_LABEL),
                peak_mem_bytes: label(status, PEAK_LABEL),
                mem_mb_ms: label(status, MEM_LABEL),
                gpu_ms: label(status, GPU_LABEL),
                gpu_mem_mb_ms: label(status, GPU_MEM_LABEL),
                ran_ms: label(status, RAN_LABEL),
            },
        }
    }

    /// Adds the report to a terminal status.
    pub fn write(&self, status: &mut TaskStatus) {
        add_label(status, CODE_LABEL, self.code);
        add_label(status, SIGNAL_LABEL, self.signal);
        add_label(status, PROLOGUE_LABEL, self.prologue_failed);
        add_label(status, CRASH_LABEL, self.machine_crashed.then_some(true));
        add_label(status, CPU_LABEL, self.used.cpu_ms);
        add_label(status, PEAK_LABEL, self.used.peak_mem_bytes);
        add_label(status, MEM_LABEL, self.used.mem_mb_ms);
        add_label(status, GPU_LABEL, self.used.gpu_ms);
        add_label(status, GPU_MEM_LABEL, self.used.gpu_mem_mb_ms);
        add_label(status, RAN_LABEL, self.used.ran_ms);
    }
}

/// A cause of an exit that only the agent knows, and for which Mesos has no reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Intervention {
    /// The agent stopped the task because this sidecar had failed. Agents up to 0.6.0 name it only
    /// in the message.
    Sidecar(Option<String>),
    /// This principal sent the fatal signal through the agent's operator API. It is empty without
    /// authentication.
    Signal(String),
}

impl Intervention {
    /// Reads the cause from a terminal status.
    pub fn read(status: &TaskStatus) -> Option<Self> {
        let sidecar = label::<bool>(status, SIDECAR_LABEL);
        let sidecar = sidecar.map(|_| Self::Sidecar(label(status, SIDECAR_NAME_LABEL)));
        sidecar.or_else(|| label(status, KILLER_LABEL).map(Self::Signal))
    }

    /// Adds the cause to a terminal status.
    pub fn write(&self, status: &mut TaskStatus) {
        match self {
            Self::Sidecar(name) => {
                add_label(status, SIDECAR_LABEL, Some(true));
                add_label(status, SIDECAR_NAME_LABEL, name.as_ref());
            }
            Self::Signal(principal) => add_label(status, KILLER_LABEL, Some(principal)),
        }
    }
}

fn label<T: FromStr>(status: &TaskStatus, key: &str) -> Option<T> {
    let mut labels = status.labels.as_ref()?.labels.iter();
    labels.find(|label| label.key == key)?.value().parse().ok()
}

fn add_label(status: &mut TaskStatus, key: &str, value: Option<impl ToString>) {
    if let Some(value) = value {
        status.labels.get_or_insert_default().labels.push(Label {
            key: key.to_owned(),
            value: Some(value.to_string()),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_carries_either_the_code_or_the_signal() {
        let core_dumped = 0x80;
        for (wait_status, expected) in [
            (0, (Some(0), None)),
            (255 << 8, (Some(255), None)),
            (9, (None, Some(9))),
            (11 | core_dumped, (None, Some(11))),
        ] {
            let mut status = TaskStatus::default();
            assert_eq!(ExitReport::read(&status), ExitReport::default());
            ExitReport::of_wait_status(wait_status).write(&mut status);
            let report = ExitReport::read(&status);
            assert_eq!((report.code, report.signal), expected);
        }
    }
}
