//! Detects the host's resources and name.

use std::path::Path;

use caprock_cgroups::{Allowance, Controller};
use caprock_model::{ResourceError, Resources};
use procfs::{Current, Meminfo};

const GIB: u64 = 1 << 30;

/// Returns the configured resources. Any of cpus, mem, disk and ports that are not configured are
/// detected (Mesos: src/slave/containerizer/containerizer.cpp `Containerizer::resources`).
/// `before` is what the agent had at its last start since the machine booted.
pub fn resources(
    given: Option<&str>,
    default_role: &str,
    work_dir: &Path,
    gpus: usize,
    before: Option<&Resources>,
) -> Result<Resources, ResourceError> {
    let mut total = Resources::parse(given.unwrap_or_default(), default_role)?;
    let names: Vec<String> = total
        .names()
        .iter()
        .map(|name| name.as_str().to_string())
        .collect();
    let is_given = |name: &str| names.iter().any(|known| known == name);
    let detected = [
        ("disk", format!("disk:{}", disk_mib(work_dir))),
        ("ports", "ports:[31000-32000]".to_string()),
    ];
    let gpus = (gpus > 0).then(|| ("gpus", format!("gpus:{gpus}")));
    let cpus_before = before.map(|it| it.cpus().to_f64());
    let mem_before = before.map(|it| it.mem().to_f64());
    let cpus = (!is_given("cpus")).then(|| ("cpus", format!("cpus:{}", cpus(cpus_before))));
    let mem = (!is_given("mem")).then(|| ("mem", format!("mem:{}", mem_mib(mem_before))));
    let [disk, ports] = detected.map(Some);
    for (name, text) in [cpus, mem, disk, ports, gpus].into_iter().flatten() {
        if !is_given(name) {
            total += &Resources::parse(&text, default_role)?;
        }
    }
    Ok(total)
}

/// Returns one unit of each resource whose amount [`resources`] takes from the machine.
pub fn detected(
    given: Option<&str>,
    default_role: &str,
    detects_gpus: bool,
) -> Result<Resources, ResourceError> {
    let given = Resources::parse(given.unwrap_or_default(), default_role)?.names();
    let gpus = if detects_gpus { ";gpus:1" } else { "" };
    let all = Resources::parse(&format!("cpus:1;mem:1;disk:1{gpus}"), default_role)?;
    Ok(all.filter(|it| !given.contains(it.name())))
}

/// Returns the CPUs of the machine or of the agent's cgroup. The agent's affinity does not count,
/// because tasks do not inherit it.
fn cpus(before: Option<f64>) -> usize {
    let count = || std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let own = count();
    // Earlier versions counted the affinity, and refuse other resources after a downgrade.
    if before == Some(own as f64) {
        return own;
    }
    let unpinned = std::thread::spawn(move || crate::scheduling::unpin().map(|()| count()));
    // If the affinity cannot be changed, tasks keep it too.
    unpinned.join().ok().and_then(Result::ok).unwrap_or(own)
}

/// Returns the memory of the machine or of the agent's cgroup, minus the host's share: 1 GiB, or
/// half on a small machine.
fn mem_mib(before: Option<f64>) -> u64 {
    let host = Meminfo::current().map_or(2 * GIB, |memory| memory.mem_total);
    let limits = own_allowances(Controller::Memory).into_iter();
    let least = limits.fold(host, |least, it| least.min(it.limit));
    let [whole, limited] = [host, least].map(|total| left_for_tasks(total, GIB) >> 20);
    // Earlier versions ignored the cgroup, and running tasks may have been given this memory.
    if limited < whole && before == Some(whole as f64) {
        tracing::warn!(
            offered = whole,
            limited,
            "until the next reboot, the agent offers more memory than its cgroup allows"
        );
        return whole;
    }
    limited
}

/// Returns the limits of the agent's own cgroup and its ancestors, as far as they can be read.
pub fn own_allowances(controller: Controller) -> Vec<Allowance> {
    let found = crate::container::hierarchies().and_then(|all| all.own_allowances(controller));
    found.unwrap_or_else(|error| {
        tracing::debug!(%error, "cannot read the limits of the agent's cgroup");
        Vec::new()
    })
}

/// Returns the disk space minus the host's share: 5 GiB, or half on a small disk.
fn disk_mib(work_dir: &Path) -> u64 {
    match rustix::fs::statvfs(work_dir) {
        Ok(stat) => left_for_tasks(stat.f_blocks * stat.f_frsize, 5 * GIB) >> 20,
        Err(_) => 10 * 1024,
    }
}

fn left_for_tasks(total: u64, for_host: u64) -> u64 {
    if total >= 2 * for_host {
        total - for_host
    } else {
        total / 2
    }
}

/// Returns whether no agent has run in a work directory, which need not exist.
pub fn is_new_work_dir(work_dir: &Path) -> bool {
    !work_dir.join("containers").exists() && !crate::mesos_work_dir::is_taken_over(work_dir)
}

/// Returns the name of this machine.
pub fn hostname() -> String {
    let system = rustix::system::uname();
    match system.nodename().to_string_lossy().trim() {
        "" => "localhost".to_string(),
        name => name.to_string(),
    }
}

/// Identifies the boot of the machine.
pub fn boot_id() -> String {
    procfs::sys::kernel::random::boot_id()
        .unwrap_or_default()
        .trim()
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_resources_are_not_detected() {
        let total = resources(Some("cpus:4;ports:[1-2]"), "*", Path::new("/"), 0, None).unwrap();
        assert_eq!(total.cpus().to_f64(), 4.0);
        assert_eq!(total.ports().iter().collect::<Vec<_>>(), [(1, 2)]);
        assert!(total.mem().to_f64() > 0.0 && total.disk().to_f64() > 0.0);
        let units = detected(Some("cpus:4;disk(a):9"), "*", true).unwrap();
        assert_eq!(units, Resources::parse("mem:1;gpus:1", "*").unwrap());
    }

    #[test]
    fn unconfigured_resources_are_detected() {
        let total = resources(None, "*", Path::new("/"), 0, None).unwrap();
        assert!(total.cpus().to_f64() >= 1.0);
        assert_eq!(total.ports().iter().collect::<Vec<_>>(), [(31000, 32000)]);
        assert!(resources(Some("cpus"), "*", Path::new("/"), 0, None).is_err());
    }

    #[test]
    fn affinity_of_the_agent_limits_its_cpus_only_until_a_reboot() {
        use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
        crate::scheduling::unpin().unwrap();
        let all = std::thread::available_parallelism().unwrap().get();
        let mut one = CpuSet::new();
        one.set(sched_getcpu());
        sched_setaffinity(None, &one).unwrap();
        assert_eq!((cpus(None), cpus(Some(1.0))), (all, 1));
    }

    #[test]
    fn host_keeps_a_share_of_the_resources() {
        assert_eq!(left_for_tasks(8 * GIB, GIB), 7 * GIB);
        assert_eq!(left_for_tasks(GIB, GIB), GIB / 2);
    }

    #[test]
    fn boot_id_and_hostname_are_detected() {
        assert!(!boot_id().is_empty() && !hostname().is_empty());
    }
}
