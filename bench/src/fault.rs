//! What is done to a leader.

use std::str::FromStr;

use serde::Serialize;

/// A way to take the leader from its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Fault {
    /// SIGKILL; started again when its successor is at work.
    Kill,
    /// SIGSTOP: its connections stay open and silent. It goes on when it has been replaced.
    Pause,
    /// Cut off from the other members, while agents and gateways still reach it.
    Isolate,
    /// SIGTERM, as before maintenance: it hands over and ends. Started again then.
    Stop,
}

impl Fault {
    /// As it is written in `--faults`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Isolate => "isolate",
            Self::Stop => "stop",
        }
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "kill" => Ok(Self::Kill),
            "pause" => Ok(Self::Pause),
            "isolate" => Ok(Self::Isolate),
            "stop" => Ok(Self::Stop),
            _ => Err(format!(
                "unknown fault '{text}': expected kill, pause, isolate or stop"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_read_as_they_are_written() {
        for fault in [Fault::Kill, Fault::Pause, Fault::Isolate, Fault::Stop] {
            assert_eq!(fault.name().parse(), Ok(fault));
        }
        assert!("burn".parse::<Fault>().unwrap_err().contains("burn"));
    }
}
