//! The thresholds below which an agent takes itself out of service.

use caprock_agent_core::conditions::Threshold;
use caprock_model::units::{parse_bytes, parse_limit};
use caprock_model::{DurationMs, parse_duration};
use clap::Args;

use super::error::ConfigError;

/// Settings of the agent's conditions.
#[derive(Debug, Clone, Args)]
pub struct Health {
    /// Stop offering the agent while less disk space is free, such as 10% or 5GB; 0 disables the
    /// check. Default: 5%, at most 1GB
    #[arg(long, value_name = "SIZE|PERCENT", value_parser = size, help_heading = "Tuning")]
    min_free_disk: Option<Threshold>,
    /// Stop offering the agent while fewer inodes are free. Default: 5%, at most 50000
    #[arg(long, value_name = "COUNT|PERCENT", value_parser = count, help_heading = "Tuning")]
    min_free_inodes: Option<Threshold>,
    /// Stop offering the agent, and evict revocable containers, while less memory is available.
    /// Default: 5%, at most 100MB
    #[arg(long, value_name = "SIZE|PERCENT", value_parser = size, help_heading = "Tuning")]
    min_free_memory: Option<Threshold>,
    /// Stop offering the agent while fewer process IDs are free. Default: 5%, at most 1000
    #[arg(long, value_name = "COUNT|PERCENT", value_parser = count, help_heading = "Tuning")]
    min_free_pids: Option<Threshold>,
    /// How long the cause of a condition must be absent before the agent is offered again; it
    /// doubles after each relapse
    #[arg(long, default_value = "15secs", value_parser = parse_duration)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub condition_recovery_period: DurationMs,
}

impl Health {
    pub fn disk(&self) -> Threshold {
        self.min_free_disk.unwrap_or(usual(1 << 30))
    }

    pub fn inodes(&self) -> Threshold {
        self.min_free_inodes.unwrap_or(usual(50_000))
    }

    pub fn memory(&self) -> Threshold {
        self.min_free_memory.unwrap_or(usual(100 << 20))
    }

    pub fn pids(&self) -> Threshold {
        self.min_free_pids.unwrap_or(usual(1_000))
    }
}

/// A share alone would keep hundreds of gigabytes of a large disk unused.
fn usual(at_most: u64) -> Threshold {
    Threshold {
        percent: 5.0,
        at_most,
    }
}

fn size(text: &str) -> Result<Threshold, ConfigError> {
    let amount = match parse_bytes(text) {
        Ok(_) => Some(parse_limit::<{ 1 << 20 }>(text).map_err(ConfigError::NoUnit)?),
        Err(_) => None,
    };
    threshold(text, amount, "5GB")
}

fn count(text: &str) -> Result<Threshold, ConfigError> {
    threshold(text, text.parse().ok(), "1000")
}

fn threshold(
    text: &str,
    amount: Option<u64>,
    example: &'static str,
) -> Result<Threshold, ConfigError> {
    let percent = text.strip_suffix('%').and_then(|it| it.parse().ok());
    let (percent, at_most) = match (percent, amount) {
        (Some(percent), _) if (0.0..100.0).contains(&percent) => (percent, u64::MAX),
        (None, Some(amount)) => (100.0, amount),
        _ => return Err(ConfigError::Threshold(example)),
    };
    Ok(Threshold { percent, at_most })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threshold_is_an_amount_or_a_percentage() {
        assert_eq!(size("2GB").unwrap().at_most, 2 << 30);
        assert_eq!(size("2.5%").unwrap().percent, 2.5);
        assert_eq!(count("0").unwrap().at_most, 0);
        assert!(size("500").is_err() && size("0").is_ok() && size("1073741824").is_ok());
        for bad in ["", "%", "-1", "100%", "NaN%", "-5%", "lots"] {
            assert!(size(bad).is_err() && count(bad).is_err(), "{bad}");
        }
    }
}
