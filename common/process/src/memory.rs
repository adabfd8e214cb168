//! The memory that this process may use.

use std::path::Path;

/// Returns the memory of the machine, or the limit of this process's cgroup if that is lower.
pub fn available() -> u64 {
    let info = rustix::system::sysinfo();
    let machine = info.totalram as u64 * u64::from(info.mem_unit);
    // A kernel without cgroups lacks this file.
    let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    cgroup_limit(Path::new("/sys/fs/cgroup"), &own).map_or(machine, |limit| limit.min(machine))
}

/// Returns the lowest limit of the cgroups that `own` lists, and of their ancestors. A container
/// may see its own cgroup as the root, so cgroups that do not exist are skipped.
fn cgroup_limit(mount: &Path, own: &str) -> Option<u64> {
    let cgroups = own.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let path = Path::new(path.trim_start_matches('/'));
        match controllers {
            "" => Some((mount.to_owned(), path, "memory.max")),
            "memory" => Some((mount.join("memory"), path, "memory.limit_in_bytes")),
            _ => None,
        }
    });
    let files = cgroups
        .flat_map(|(root, path, file)| path.ancestors().map(move |it| root.join(it).join(file)));
    // Version 2 has the word `max` where no limit is set.
    let limits = files.filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok());
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_limit_of_the_own_cgroup_and_its_ancestors_applies() {
        let mount = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("slice/memory.max", "2000\n"),
            ("slice/free/memory.max", "max\n"),
            ("slice/tight/memory.max", "1000\n"),
            ("memory/memory.limit_in_bytes", "3000\n"),
        ] {
            let path = mount.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, limit).unwrap();
        }
        let limit = |own| cgroup_limit(mount.path(), own);
        assert_eq!(limit("0::/slice/tight\n"), Some(1000));
        assert_eq!(limit("0::/slice/free\n"), Some(2000));
        assert_eq!(limit("0::/\n"), None);
        assert_eq!(limit("5:cpu:/slice\n4:memory:/docker/1\n"), Some(3000));
    }
}
