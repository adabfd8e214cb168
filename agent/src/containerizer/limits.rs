//! Converts a container's resources to cgroup limits (Mesos:
//! src/slave/containerizer/mesos/isolators/cgroups/subsystems/{cpu,memory}.cpp).

use caprock_agent_core::ContainerResources;
use caprock_cgroups::{Limits, UNLIMITED, UNPROTECTED};

use crate::config::isolation::Isolation;

const BYTES_PER_MB: f64 = 1_048_576.0;

/// The flags that determine how containers are limited.
#[derive(Debug, Clone)]
pub struct Policy {
    /// The enabled isolators (`--isolation`).
    pub isolation: Isolation,
    /// Whether CPU quotas are enforced (`--cgroups_enable_cfs`).
    pub cpu_quota: bool,
    /// Whether swap counts against memory limits (`--cgroups_limit_swap`).
    pub limit_swap: bool,
}

impl Policy {
    /// Computes the limits of a container. With `always`, they apply regardless of `--isolation`.
    /// An unlimited resource is explicitly set to unlimited, because it may have had a limit
    /// before.
    pub fn limits(&self, resources: &ContainerResources, always: bool) -> Limits {
        // Explicit limits are always enforced.
        let always = always || resources.is_limited();
        let request = |name| resources.requests.get(name).copied().unwrap_or_default();
        let mut limits = Limits::default();
        if always || self.isolation.cpu {
            let cpus = request("cpus");
            limits.cpus = Some(cpus);
            let usual = if self.cpu_quota { cpus } else { f64::INFINITY };
            limits.cpu_quota = Some(resources.limits.get("cpus").copied().unwrap_or(usual));
        }
        if always || self.isolation.memory {
            limits.memory_soft_bytes = Some(bytes(request("mem")));
            let limit = resources.limits.get("mem").copied();
            let limit = bytes(limit.unwrap_or_else(|| request("mem")));
            limits.memory_bytes = Some(limit);
            limits.memory_and_swap_bytes = self.limit_swap.then_some(limit);
        }
        if resources.borrows_cpus {
            limits.cpus = limits.cpus.and(Some(0.0));
        }
        if resources.is_revocable {
            limits.memory_soft_bytes = limits.memory_soft_bytes.and(Some(UNPROTECTED));
        }
        limits
    }
}

/// Converts Mesos' megabytes to bytes.
pub fn bytes(megabytes: f64) -> u64 {
    match megabytes.is_finite() {
        true => (megabytes * BYTES_PER_MB) as u64,
        false => UNLIMITED,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn policy(isolation: &str) -> Policy {
        Policy {
            isolation: isolation.parse().unwrap(),
            cpu_quota: false,
            limit_swap: false,
        }
    }

    fn resources(limits: &[(&str, f64)]) -> ContainerResources {
        let map = |pairs: &[(&str, f64)]| -> BTreeMap<String, f64> {
            let pairs = pairs.iter();
            pairs
                .map(|(name, value)| (name.to_string(), *value))
                .collect()
        };
        ContainerResources {
            requests: map(&[("cpus", 0.5), ("mem", 64.0), ("disk", 10.0)]),
            limits: map(limits),
            ..ContainerResources::default()
        }
    }

    #[test]
    fn isolation_determines_what_is_limited() {
        let plain = resources(&[]);
        let none = policy("posix/cpu,posix/mem").limits(&plain, false);
        assert_eq!(none, Limits::default());
        let memory = policy("cgroups/mem").limits(&plain, false);
        assert_eq!((memory.cpus, memory.memory_bytes), (None, Some(64 << 20)));
        let all = policy("posix").limits(&plain, true);
        assert_eq!((all.cpus, all.cpu_quota), (Some(0.5), Some(f64::INFINITY)));
        assert_eq!(all.memory_soft_bytes, Some(64 << 20));
        let quota = Policy {
            cpu_quota: true,
            ..policy("cgroups/cpu")
        };
        assert_eq!(quota.limits(&plain, false).cpu_quota, Some(0.5));
    }

    #[test]
    fn only_revocable_cpus_lower_the_cpu_weight() {
        let (policy, mut borrower) = (policy("cgroups/cpu"), resources(&[]));
        borrower.is_revocable = true;
        assert_eq!(policy.limits(&borrower, false).cpus, Some(0.5));
        borrower.borrows_cpus = true;
        assert_eq!(policy.limits(&borrower, false).cpus, Some(0.0));
    }

    #[test]
    fn task_limits_may_exceed_its_request() {
        let policy = policy("posix/cpu,posix/mem");
        let more = policy.limits(&resources(&[("cpus", 2.0), ("mem", 128.0)]), false);
        assert_eq!((more.cpus, more.cpu_quota), (Some(0.5), Some(2.0)));
        assert_eq!(more.memory_soft_bytes, Some(64 << 20));
        assert_eq!(more.memory_bytes, Some(128 << 20));
        let all = [("cpus", f64::INFINITY), ("mem", f64::INFINITY)];
        let all = policy.limits(&resources(&all), true);
        assert_eq!(all.cpu_quota, Some(f64::INFINITY));
        assert_eq!(all.memory_bytes, Some(UNLIMITED));
    }
}
