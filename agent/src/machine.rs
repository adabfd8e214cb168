//! Detects the host's resources and name.

use std::path::Path;

use caprock_model::{ResourceError, Resources};
use procfs::{Current, Meminfo};

const GIB: u64 = 1 << 30;

/// Returns the configured resources. Any of cpus, mem, disk and ports that are not configured are
/// detected (Mesos: src/slave/containerizer/containerizer.cpp `Containerizer::resources`).
pub fn resources(
    given: Option<&str>,
    default_role: &str,
    work_dir: &Path,
    gpus: usize,
) -> Result<Resources, ResourceError> {
    let mut total = Resources::parse(given.unwrap_or_default(), default_role)?;
    let names: Vec<String> = total
        .names()
        .iter()
        .map(|name| name.as_str().to_string())
        .collect();
    let detected = [
        ("cpus", format!("cpus:{}", cpus())),
        ("mem", format!("mem:{}", mem_mib())),
        ("disk", format!("disk:{}", disk_mib(work_dir))),
        ("ports", "ports:[31000-32000]".to_string()),
    ];
    let gpus = (gpus > 0).then(|| ("gpus", format!("gpus:{gpus}")));
    for (name, text) in detected.into_iter().chain(gpus) {
        if !names.iter().any(|known| known == name) {
            total += &Resources::parse(&text, default_role)?;
        }
    }
    Ok(total)
}

fn cpus() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// Returns the memory minus the host's share: 1 GiB, or half on a small machine.
fn mem_mib() -> u64 {
    Meminfo::current().map_or(1024, |memory| left_for_tasks(memory.mem_total, GIB) >> 20)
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
        let total = resources(Some("cpus:4;ports:[1-2]"), "*", Path::new("/"), 0).unwrap();
        assert_eq!(total.cpus().to_f64(), 4.0);
        assert_eq!(total.ports().iter().collect::<Vec<_>>(), [(1, 2)]);
        assert!(total.mem().to_f64() > 0.0 && total.disk().to_f64() > 0.0);
    }

    #[test]
    fn unconfigured_resources_are_detected() {
        let total = resources(None, "*", Path::new("/"), 0).unwrap();
        assert!(total.cpus().to_f64() >= 1.0);
        assert_eq!(total.ports().iter().collect::<Vec<_>>(), [(31000, 32000)]);
        assert!(resources(Some("cpus"), "*", Path::new("/"), 0).is_err());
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
