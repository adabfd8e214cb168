//! The leader's settings, with Mesos' names and defaults (Mesos: src/master/flags.cpp and
//! src/master/constants.hpp).

use std::collections::BTreeSet;

pub use caprock_allocator::{Placement, Sorter};
use caprock_model::role::ANY;
use caprock_model::sizes::SizeLimits;
use caprock_model::{DurationMs, Invalid, Quantities, Role, Scalar, parse_duration};
use caprock_proto::caprock::registry::HistoryLimits;

/// The leader's settings.
#[derive(Debug, Clone)]
pub struct Config {
    /// The ID of this member, which is reported to agents.
    pub member_id: u64,
    /// `--allocation-interval`: the maximum time between full allocation runs.
    pub allocation_interval: DurationMs,
    /// The minimum time between two allocation runs during a burst of events.
    pub batch_delay: DurationMs,
    /// The delay before resources returned by DECLINE, or left unused by ACCEPT, are offered again.
    pub return_delay: DurationMs,
    /// How long resources freed by a task are held so that they can be combined with more, unless
    /// the framework is waiting for them.
    pub gather_delay: DurationMs,
    /// The maximum number of agents per run. Larger clusters are allocated in slices.
    pub agents_per_run: usize,
    /// `--min-allocatable-resources`: an offer contains at least one of these.
    pub min_allocatable_resources: Vec<Quantities>,
    /// `--filter-gpu-resources`: offer agents with GPUs only to frameworks with GPU_RESOURCES.
    pub filter_gpu_resources: bool,
    /// `--offer-timeout`: unanswered offers are rescinded after this time.
    pub offer_timeout: Option<DurationMs>,
    /// `--agent-ping-timeout`: how long an answer to a ping may take.
    pub agent_ping_timeout: DurationMs,
    /// `--max-agent-ping-timeouts`: the number of missed pings after which an agent is unreachable.
    pub max_agent_ping_timeouts: u32,
    /// `--agent-reregister-timeout`: how long an agent has to reregister after an election or a
    /// disconnection.
    pub agent_reregister_timeout: DurationMs,
    /// `--reattach-rate`: the number of agents per second that are asked to attach. 0 means no
    /// limit.
    pub reattach_rate: u32,
    /// How long an agent may be disconnected before the tasks of non-checkpointing frameworks are
    /// marked lost.
    pub agent_disconnect_grace: DurationMs,
    /// `--framework-reconnect-grace`: the minimum time that a framework has to resubscribe after an
    /// election, or after the loss of the master or gateway that held its stream. It applies
    /// regardless of `failover_timeout`, because the failure was not the framework's.
    /// The default far exceeds the five heartbeats after which clients notice a silent master.
    pub reconnect_grace: DurationMs,
    /// The delay before the leader retries one of its own proposals that failed.
    pub retry_delay: DurationMs,
    /// The maximum age at which a launch unknown to its agent is resent. Older launches are
    /// reconciled instead.
    pub relaunch_limit: DurationMs,
    /// `--orphan-task-grace`: how long tasks keep running if their framework is known only from
    /// agent reports. The framework's `failover_timeout` applies if it is longer.
    pub orphan_grace: DurationMs,
    /// `--roles`: the only roles that frameworks may use.
    pub roles: Option<BTreeSet<Role>>,
    /// `--root-submissions`: whether frameworks may run as root.
    pub root_submissions: bool,
    /// `--agent-removal-rate-limit`: the maximum rate at which agents are marked unreachable.
    pub agent_removal_rate_limit: Option<RateLimit>,
    /// `--agent-mass-loss-percent`: no agent is marked unreachable while a larger percentage is
    /// missing.
    pub mass_loss_percent: usize,
    /// The minimum number of missing agents for `mass_loss_percent` to apply.
    pub mass_loss_minimum: usize,
    /// `--recovery-agent-removal-limit`: no agent is marked unreachable while a larger percentage
    /// has not reregistered since the election. A Mesos master exits instead, which would not help
    /// here.
    pub recovery_removal_limit_percent: usize,
    /// Interval of HEARTBEAT events; fixed in Mesos.
    pub heartbeat_interval: DurationMs,
    /// `--role-sorter`: the order in which roles receive offers.
    pub role_sorter: Sorter,
    /// `--framework-sorter`: the order in which the frameworks of a role receive offers.
    pub framework_sorter: Sorter,
    /// `--placement`: which agents are offered first.
    pub placement: Placement,
    /// `--fair-sharing-excluded-resource-names`: the resources that do not count towards shares.
    pub excluded_from_shares: BTreeSet<String>,
    /// The limits in bytes.
    pub sizes: SizeLimits,
    /// The size of the large launches that may be on their way through the log at the same time.
    pub bulk_bytes: usize,
    /// The limits of the history, which this member writes to the log when it is the leader.
    pub history: HistoryLimits,
}

impl Config {
    /// Returns whether `--roles` allows this role.
    pub fn allows_role(&self, role: &str) -> bool {
        let listed = |roles: &BTreeSet<Role>| roles.contains(role);
        role == ANY || self.roles.as_ref().is_none_or(listed)
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            member_id: 1,
            allocation_interval: DurationMs(1_000),
            batch_delay: DurationMs(2),
            return_delay: DurationMs(50),
            gather_delay: DurationMs(5),
            agents_per_run: 1_000,
            min_allocatable_resources: vec![
                [("cpus".into(), Scalar(10))].into_iter().collect(),
                [("mem".into(), Scalar::from_units(32))]
                    .into_iter()
                    .collect(),
            ],
            filter_gpu_resources: true,
            offer_timeout: None,
            agent_ping_timeout: DurationMs(15_000),
            max_agent_ping_timeouts: 5,
            agent_reregister_timeout: DurationMs(600_000),
            reattach_rate: 2_000,
            agent_disconnect_grace: DurationMs(500),
            reconnect_grace: DurationMs(600_000),
            retry_delay: DurationMs(50),
            relaunch_limit: DurationMs(600_000),
            orphan_grace: DurationMs(600_000),
            roles: None,
            root_submissions: true,
            agent_removal_rate_limit: None,
            mass_loss_percent: 50,
            mass_loss_minimum: 3,
            recovery_removal_limit_percent: 100,
            heartbeat_interval: DurationMs(15_000),
            role_sorter: Sorter::Drf,
            framework_sorter: Sorter::Drf,
            placement: Placement::Random,
            excluded_from_shares: BTreeSet::new(),
            sizes: SizeLimits::default(),
            bulk_bytes: 256 << 10,
            history: caprock_registry::DEFAULT_HISTORY,
        }
    }
}

/// Parses `drf` or `random`, the values of `--role-sorter` and `--framework-sorter`.
pub fn parse_sorter(text: &str) -> Result<Sorter, SorterError> {
    match text {
        "drf" => Ok(Sorter::Drf),
        "random" => Ok(Sorter::Random),
        other => Err(SorterError(other.to_owned())),
    }
}

/// The error for an unknown sorter name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown sorter '{0}': expected 'drf' or 'random'")]
pub struct SorterError(pub String);

/// A maximum number of events per period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RateLimit {
    permits: u32,
    period: DurationMs,
}

impl RateLimit {
    /// Returns the minimum time between two events.
    pub fn interval(self) -> DurationMs {
        DurationMs(self.period.0 / i64::from(self.permits.max(1)))
    }
}

impl std::str::FromStr for RateLimit {
    type Err = Invalid;

    /// Parses a rate such as `1/10mins`.
    fn from_str(text: &str) -> Result<Self, Invalid> {
        let error = || format!("invalid rate '{text}': expected N/DURATION, such as 1/10mins");
        let (permits, period) = text.split_once('/').ok_or_else(error)?;
        let permits = permits.trim().parse().map_err(|_| error())?;
        let period = parse_duration(period.trim()).map_err(|_| error())?;
        if permits == 0 || period.0 <= 0 {
            return Err(error().into());
        }
        Ok(Self { permits, period })
    }
}

/// The error for an invalid value of `--min-allocatable-resources`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid resource quantities '{0}': expected a list such as cpus:0.01|mem:32")]
pub struct MinAllocatableError(pub String);

/// Parses `cpus:0.01;disk:1|mem:32`: alternatives separated by `|`, each a list of quantities. An
/// empty string means that there is no minimum.
pub fn parse_min_allocatable(text: &str) -> Result<Vec<Quantities>, MinAllocatableError> {
    if text.trim().is_empty() {
        return Ok(Vec::new());
    }
    let error = || MinAllocatableError(text.to_owned());
    let parse_one = |alternative: &str| {
        let parsed = Quantities::parse(alternative).map_err(|_| error())?;
        if parsed.is_empty() {
            Err(error())
        } else {
            Ok(parsed)
        }
    };
    text.split('|').map(parse_one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorter_names_and_role_allowlist_are_validated() {
        assert_eq!(parse_sorter("random"), Ok(Sorter::Random));
        assert_eq!(parse_sorter("DRF"), Err(SorterError("DRF".to_owned())));
        let config = Config {
            roles: Some([Role::from("eng")].into()),
            ..Config::default()
        };
        assert!(config.allows_role("eng") && config.allows_role("*"));
        assert!(!config.allows_role("ops") && Config::default().allows_role("ops"));
    }

    #[test]
    fn rates_are_parsed_as_intervals() {
        let interval = |text: &str| text.parse().map(RateLimit::interval);
        assert_eq!(interval("1/10mins"), Ok(DurationMs(600_000)));
        assert_eq!(interval("2/1secs"), Ok(DurationMs(500)));
        for text in ["", "1", "0/1secs", "1/0secs", "x/1secs", "1/x"] {
            assert!(interval(text).is_err(), "{text}");
        }
    }

    #[test]
    fn min_allocatable_is_parsed_as_alternative_quantities() {
        let parsed = parse_min_allocatable("cpus:0.01|mem:32").unwrap();
        assert_eq!(parsed, Config::default().min_allocatable_resources);
        assert_eq!(parse_min_allocatable("cpus:1;mem:64").unwrap().len(), 1);
        assert_eq!(parse_min_allocatable(""), Ok(Vec::new()));
        for text in ["cpus", "cpus:x", "cpus:-1", "|", "cpus:NaN"] {
            assert!(parse_min_allocatable(text).is_err(), "{text}");
        }
    }
}
