//! A container's resource usage, from its cgroup or else summed over its processes (Mesos: the
//! posix/cpu and posix/mem isolators, src/slave/containerizer/mesos/isolators/posix.hpp).

use caprock_cgroups::Usage;
use caprock_model::ContainerId;
use caprock_process::clock;
use caprock_proto::mesos::v1::ResourceStatistics;

use super::state::Containerizer;
use crate::container::run_dir::{EARLIER_CPU, Processes, RunDir};
use crate::processes::{self, Process};

impl Containerizer {
    /// Measures a container and its descendants. `parts` is the container itself, or a pod's tasks.
    /// Returns `None` if none is running. This does blocking I/O.
    pub fn measure(&self, container: &ContainerId, parts: &[ContainerId]) -> Option<Usage> {
        let running: Vec<Processes> = {
            let live = self.live();
            let processes = |part: &ContainerId| live.get(part)?.processes;
            parts.iter().filter_map(processes).collect()
        };
        (!running.is_empty()).then(|| {
            let mut usage = self.measure_path(&[container.to_string()], &running);
            self.add_disk_usage(container, &mut usage.statistics);
            usage
        })
    }

    /// Returns whether a Docker engine runs the container. Measurements then cover only its client.
    pub fn is_in_engine(&self, container: &ContainerId) -> bool {
        self.run_dir(container).engine().is_some()
    }

    /// Measures any container, given its IDs from the outermost.
    pub fn measure_path(&self, id: &[String], running: &[Processes]) -> Usage {
        let found = self.find_running(id);
        let found = found.and_then(|(run, spec)| Some((run, spec.group?)));
        if let (Some((run, paths)), Ok(groups)) = (found, &self.settings().tools.groups) {
            match groups.group(&paths.container).usage() {
                Ok(usage) => return without_earlier_tasks(usage, &run),
                // The container may have just exited.
                Err(error) => tracing::debug!(%error, "cannot read cgroup statistics"),
            }
        }
        Usage {
            statistics: of_processes(running),
            ..Usage::default()
        }
    }
}

/// Subtracts the CPU time of the short tasks that have used the container's cgroup before it.
fn without_earlier_tasks(mut usage: Usage, run: &RunDir) -> Usage {
    if let Some((user, system)) = run.read_record::<(f64, f64)>(EARLIER_CPU) {
        let used = &mut usage.statistics;
        used.cpus_user_time_secs = Some((used.cpus_user_time_secs() - user).max(0.0));
        used.cpus_system_time_secs = Some((used.cpus_system_time_secs() - system).max(0.0));
    }
    usage
}

/// Sums over the processes that descend from launchers.
fn of_processes(containers: &[Processes]) -> ResourceStatistics {
    let all = processes::all();
    let mut below: Vec<Process> = Vec::new();
    let mut ticks = (0, 0);
    for container in containers {
        let found = processes::descendants(&all, container.launcher);
        // The launcher's times include those of the processes that it has reaped.
        for process in found.iter().chain(all.get(&container.launcher)) {
            ticks.0 += process.user_ticks;
            ticks.1 += process.system_ticks;
        }
        // Without a launcher the first process is the command itself.
        let first = all.get(&container.launcher);
        let first = first.filter(|_| container.launcher == container.command);
        let members = found.into_iter().chain(first.copied());
        below.extend(members.filter(|process| !process.zombie));
    }
    let seconds = |ticks: u64| ticks as f64 / rustix::param::clock_ticks_per_second() as f64;
    let pages: u64 = below.iter().map(|process| process.resident_pages).sum();
    ResourceStatistics {
        timestamp: clock::now().seconds_f64(),
        processes: u32::try_from(below.len()).ok(),
        threads: Some(below.iter().map(|process| process.threads).sum()),
        cpus_user_time_secs: Some(seconds(ticks.0)),
        cpus_system_time_secs: Some(seconds(ticks.1)),
        mem_rss_bytes: Some(pages * rustix::param::page_size() as u64),
        ..ResourceStatistics::default()
    }
}
