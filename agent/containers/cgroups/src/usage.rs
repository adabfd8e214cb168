//! A container's resource usage (Mesos:
//! src/slave/containerizer/mesos/isolators/cgroups/subsystems).

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use caprock_proto::mesos::v1::ResourceStatistics;

use crate::cgroup::Cgroup;
use crate::controller::Controller;
use crate::detect::Version;
use crate::files::{self, value_of};
use crate::{kill, soft_limit};

/// Mesos' statistics, plus values for which it has no fields.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Usage {
    /// Fields of controllers that are missing stay empty.
    pub statistics: ResourceStatistics,
    /// The peak memory usage.
    pub memory_peak_bytes: Option<u64>,
    pub pids_limit: Option<u64>,
    /// The number of OOM-killed processes.
    pub oom_kills: Option<u64>,
}

impl Cgroup {
    /// Measures the container and its descendants. The limits are those that the kernel enforces.
    pub fn usage(&self) -> io::Result<Usage> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let mut usage = Usage::default();
        usage.statistics.timestamp = now.map_or(0.0, |now| now.as_secs_f64());
        let has = |controller| self.hierarchies().controls(controller);
        if has(Controller::CpuAccounting) {
            self.add_cpu_times(&mut usage.statistics)?;
        }
        if has(Controller::Cpu) {
            self.add_cpu_limits(&mut usage.statistics)?;
        }
        if has(Controller::Memory) {
            self.add_memory(&mut usage)?;
            usage.oom_kills = Some(self.oom_kills()?);
        }
        if has(Controller::Pids) {
            self.add_processes(&mut usage)?;
        }
        Ok(usage)
    }

    fn add_cpu_times(&self, to: &mut ResourceStatistics) -> io::Result<()> {
        let (version, dir) = self.dir_with(Controller::CpuAccounting)?;
        let (file, user, system, per_second) = match version {
            Version::V1 => {
                let ticks = rustix::param::clock_ticks_per_second();
                ("cpuacct.stat", "user", "system", ticks as f64)
            }
            Version::V2 => ("cpu.stat", "user_usec", "system_usec", 1e6),
        };
        let text = files::read(&dir.join(file))?;
        let seconds = |key| value_of(&text, key).map(|time| time as f64 / per_second);
        to.cpus_user_time_secs = seconds(user);
        to.cpus_system_time_secs = seconds(system);
        Ok(())
    }

    fn add_cpu_limits(&self, to: &mut ResourceStatistics) -> io::Result<()> {
        let (version, dir) = self.dir_with(Controller::Cpu)?;
        // The child cgroups that hold the processes have the same quota, so throttling can occur at
        // either level.
        let mut texts = vec![files::read(&dir.join("cpu.stat"))?];
        for group in crate::limits::PROCESSES {
            texts.extend(files::read_if_there(&dir.join(group).join("cpu.stat"))?);
        }
        let highest = |key: &str| texts.iter().filter_map(|text| value_of(text, key)).max();
        let count = |key| highest(key).and_then(|count| u32::try_from(count).ok());
        to.cpus_nr_periods = count("nr_periods");
        to.cpus_nr_throttled = count("nr_throttled");
        let (throttled, per_second) = match version {
            Version::V1 => ("throttled_time", 1e9),
            Version::V2 => ("throttled_usec", 1e6),
        };
        to.cpus_throttled_time_secs = highest(throttled).map(|time| time as f64 / per_second);
        let (quota, period) = match version {
            Version::V1 => (
                files::read(&dir.join("cpu.cfs_quota_us"))?,
                files::read(&dir.join("cpu.cfs_period_us"))?,
            ),
            Version::V2 => {
                let text = files::read(&dir.join("cpu.max"))?;
                let (quota, period) = text.split_once(' ').unwrap_or((&text, "100000"));
                (quota.to_string(), period.to_string())
            }
        };
        // `-1` and `max` do not parse, and mean no limit.
        if let (Ok(quota), Ok(period)) = (quota.parse::<u32>(), period.parse::<u32>()) {
            to.cpus_limit = Some(f64::from(quota) / f64::from(period));
        }
        Ok(())
    }

    fn add_memory(&self, to: &mut Usage) -> io::Result<()> {
        let (version, dir) = self.dir_with(Controller::Memory)?;
        let text = files::read(&dir.join("memory.stat"))?;
        let optional = |name: &str| number(&dir.join(name));
        let statistics = &mut to.statistics;
        let names = match version {
            Version::V1 => {
                statistics.mem_total_bytes = optional("memory.usage_in_bytes")?;
                statistics.mem_total_memsw_bytes = optional("memory.memsw.usage_in_bytes")?;
                statistics.mem_kmem_usage_bytes = optional("memory.kmem.usage_in_bytes")?;
                statistics.mem_kmem_tcp_usage_bytes = optional("memory.kmem.tcp.usage_in_bytes")?;
                statistics.mem_limit_bytes = optional("memory.limit_in_bytes")?;
                statistics.mem_soft_limit_bytes = soft_limit::read(&dir)?;
                to.memory_peak_bytes = optional("memory.max_usage_in_bytes")?;
                [
                    "total_rss",
                    "total_cache",
                    "total_mapped_file",
                    "total_swap",
                    "total_unevictable",
                ]
            }
            Version::V2 => {
                let swap = optional("memory.swap.current")?;
                let total = optional("memory.current")?;
                statistics.mem_total_bytes = total;
                statistics.mem_total_memsw_bytes =
                    total.zip(swap).map(|(total, swap)| total + swap);
                statistics.mem_kmem_usage_bytes = value_of(&text, "kernel");
                statistics.mem_kmem_tcp_usage_bytes = value_of(&text, "sock");
                statistics.mem_swap_bytes = swap;
                statistics.mem_limit_bytes = optional("memory.max")?;
                // Zero protection is not reported as a limit.
                statistics.mem_soft_limit_bytes = optional("memory.low")?.filter(|low| *low > 0);
                to.memory_peak_bytes = optional("memory.peak")?;
                ["anon", "file", "file_mapped", "", "unevictable"]
            }
        };
        let [rss, cache, mapped, swap, unevictable] = names.map(|name| value_of(&text, name));
        // Some exporters still read Mesos' older field names.
        statistics.mem_rss_bytes = rss;
        statistics.mem_anon_bytes = rss;
        statistics.mem_cache_bytes = cache;
        statistics.mem_file_bytes = cache;
        statistics.mem_mapped_file_bytes = mapped;
        statistics.mem_swap_bytes = statistics.mem_swap_bytes.or(swap);
        statistics.mem_unevictable_bytes = unevictable;
        Ok(())
    }

    fn add_processes(&self, to: &mut Usage) -> io::Result<()> {
        let (_, dir) = self.dir_with(Controller::Pids)?;
        let threads = number(&dir.join("pids.current"))?;
        let processes: BTreeSet<u32> = kill::processes_below(&dir)?;
        to.statistics.threads = threads.and_then(|count| u32::try_from(count).ok());
        to.statistics.processes = u32::try_from(processes.len()).ok();
        to.pids_limit = number(&dir.join("pids.max"))?;
        Ok(())
    }
}

/// Reads a number, or returns `None` if the file does not exist or says that there is no limit.
fn number(path: &Path) -> io::Result<Option<u64>> {
    let text = files::read_if_there(path)?;
    Ok(text.as_deref().and_then(files::parse_limit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::Unified;

    #[test]
    fn version_2_statistics_map_to_mesos_fields() {
        let tree = Unified::new("cpu memory pids");
        let cpu = "usage_usec 3500000\nuser_usec 2500000\nsystem_usec 1000000\n\
                   nr_periods 10\nnr_throttled 4\nthrottled_usec 250000";
        let memory = "anon 1000\nfile 2000\nkernel 300\nsock 4\nfile_mapped 50\nunevictable 0";
        let files = [
            ("cpu.stat", cpu),
            ("cpu.max", "150000 100000"),
            ("memory.stat", memory),
            ("memory.current", "4096"),
            ("memory.swap.current", "10"),
            ("memory.max", "33554432"),
            ("memory.low", "0"),
            ("memory.peak", "8192"),
            ("memory.events", "low 0\noom 2\noom_kill 1"),
            ("pids.current", "5"),
            ("pids.max", "max"),
            ("cgroup.procs", ""),
            ("leaf/cgroup.procs", "12\n14"),
            ("run/inner/cgroup.procs", "14\n9\n0"),
        ];
        for (name, text) in files {
            tree.file(&format!("c1/{name}"), text);
        }
        let found = tree.hierarchies().group("c1").usage().unwrap();
        let expected = ResourceStatistics {
            timestamp: found.statistics.timestamp,
            processes: Some(3),
            threads: Some(5),
            cpus_user_time_secs: Some(2.5),
            cpus_system_time_secs: Some(1.0),
            cpus_limit: Some(1.5),
            cpus_nr_periods: Some(10),
            cpus_nr_throttled: Some(4),
            cpus_throttled_time_secs: Some(0.25),
            mem_total_bytes: Some(4096),
            mem_total_memsw_bytes: Some(4106),
            mem_kmem_usage_bytes: Some(300),
            mem_kmem_tcp_usage_bytes: Some(4),
            mem_limit_bytes: Some(33_554_432),
            mem_rss_bytes: Some(1000),
            mem_anon_bytes: Some(1000),
            mem_cache_bytes: Some(2000),
            mem_file_bytes: Some(2000),
            mem_mapped_file_bytes: Some(50),
            mem_swap_bytes: Some(10),
            mem_unevictable_bytes: Some(0),
            ..ResourceStatistics::default()
        };
        assert_eq!(found.statistics, expected);
        assert!(found.statistics.timestamp > 1.7e9);
        let others = (found.memory_peak_bytes, found.pids_limit, found.oom_kills);
        assert_eq!(others, (Some(8192), None, Some(1)));
    }

    #[test]
    fn missing_controllers_leave_their_fields_empty() {
        let tree = Unified::new("io");
        tree.file("c1/cpu.stat", "user_usec 2500000\nsystem_usec 0");
        let found = tree.hierarchies().group("c1").usage().unwrap();
        assert_eq!(found.statistics.cpus_user_time_secs, Some(2.5));
        assert_eq!(found.statistics.mem_rss_bytes, None);
        assert_eq!(found.oom_kills, None);
    }
}
