//! The time scale of a world: either the product's timeouts over hours, or short timeouts with
//! dense activity.

use caprock_agent_core as agent;
use caprock_leader::Config;
use caprock_model::{DurationMs, Resources};
use caprock_proto::mesos::v1::AgentInfo;

/// The scale of all durations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// A few seconds with frequent faults.
    Dense,
    /// Hours at the product's own timeouts.
    Real,
}

impl Pace {
    /// Returns the typical pause between two actions of one party, in milliseconds.
    pub fn tick(self) -> i64 {
        match self {
            Self::Dense => 100,
            Self::Real => 30_000,
        }
    }

    /// Returns how long everything may take to settle after the last fault, in milliseconds.
    pub fn quiet(self) -> i64 {
        match self {
            Self::Dense => 60_000,
            Self::Real => 4 * 3_600_000,
        }
    }

    /// Returns how long a connection may be idle before its ends consider it broken.
    pub fn keepalive(self) -> i64 {
        match self {
            Self::Dense => 1_000,
            Self::Real => 20_000,
        }
    }

    /// Returns the timeout of a call.
    pub fn call_timeout(self) -> i64 {
        match self {
            Self::Dense => 2_000,
            Self::Real => 30_000,
        }
    }

    /// Returns how long a certificate is valid.
    pub fn certificate(self) -> i64 {
        100 * self.tick()
    }

    /// Returns the shortest time without a leader after which an election is held.
    pub fn election(self) -> i64 {
        match self {
            Self::Dense => 150,
            Self::Real => 1_000,
        }
    }

    pub fn leader(self, member: usize) -> Config {
        // Member IDs start at 1.
        let member_id = member as u64 + 1;
        let real = Config {
            member_id,
            ..Config::default()
        };
        match self {
            Self::Real => real,
            Self::Dense => Config {
                agent_ping_timeout: DurationMs(1_000),
                max_agent_ping_timeouts: 3,
                agent_reregister_timeout: DurationMs(8_000),
                agent_disconnect_grace: DurationMs(200),
                reconnect_grace: DurationMs(3_000),
                ..real
            },
        }
    }

    pub fn agent(self, number: usize, cpus: u64, strict: bool) -> agent::Config {
        let text = format!("cpus:{cpus};mem:1024;disk:1024;ports:[1-20]");
        let resources = Resources::parse(&text, "*").expect("a valid list");
        let info = AgentInfo {
            hostname: format!("host{number}"),
            port: Some(5051),
            resources: resources.to_protos(),
            ..AgentInfo::default()
        };
        let address = format!("10.0.0.{}:5051", number + 1);
        let real = agent::Config {
            strict,
            ..agent::Config::new(info, address, "1")
        };
        match self {
            Self::Real => real,
            Self::Dense => agent::Config {
                executor_registration_timeout: DurationMs(3_000),
                executor_reregistration_timeout: DurationMs(400),
                executor_shutdown_grace_period: DurationMs(500),
                registration_backoff_factor: DurationMs(200),
                registration_backoff_max: DurationMs(2_000),
                status_update_retry_min: DurationMs(1_000),
                status_update_retry_max: DurationMs(4_000),
                executor_heartbeat_interval: DurationMs(60_000),
                master_silence: DurationMs(4_000),
                kill_grace_period: DurationMs(300),
                condition_recovery_period: DurationMs(100),
                ..real
            },
        }
    }
}
