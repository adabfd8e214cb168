//! Finds the cgroup hierarchies from the mount table and /proc/self/cgroup.

use std::path::{Path, PathBuf};

use procfs::process::MountInfo;
use procfs::{FromBufRead, ProcessCGroups};

use crate::mounts::unescape;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    V1,
    V2,
}

/// One cgroup hierarchy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hierarchy {
    pub version: Version,
    pub mount: PathBuf,
    pub read_only: bool,
    /// The hierarchy's controllers. It is empty for one that only tracks processes, such as
    /// systemd's.
    pub controllers: Vec<String>,
    /// This process's cgroup, relative to `mount`.
    pub own: PathBuf,
}

/// Lists each hierarchy once, at the mount that shows most of it. The controllers of a v2 hierarchy
/// are left empty, because they come from another file.
pub fn hierarchies(all: &[MountInfo], memberships: &str) -> Vec<Hierarchy> {
    let is_visible = |mount: &&MountInfo| {
        let hides =
            |upper: &MountInfo| upper.pid == mount.mnt_id && upper.mount_point == mount.mount_point;
        !all.iter().any(hides)
    };
    let mounts = all
        .iter()
        .filter(|mount| mount.fs_type.starts_with("cgroup"));
    let mounts: Vec<&MountInfo> = mounts.filter(is_visible).collect();
    let memberships = ProcessCGroups::from_buf_read(memberships.as_bytes());
    let found = memberships.into_iter().flatten().filter_map(|membership| {
        let mut names = membership.controllers;
        let (version, fs_type) = match names.is_empty() {
            true => (Version::V2, "cgroup2"),
            false => (Version::V1, "cgroup"),
        };
        let fits = |mount: &&&MountInfo| {
            mount.fs_type == fs_type && names.iter().all(|name| has_option(mount, name))
        };
        // In many containers, a mount shows only a subtree.
        let depth = |mount: &&&MountInfo| Path::new(&mount.root).components().count();
        let mount = mounts.iter().filter(fits).min_by_key(depth)?;
        names.retain(|name| !name.starts_with("name="));
        let own = Path::new(&membership.pathname);
        let own = own.strip_prefix(unescape(&mount.root)).unwrap_or(own);
        Some(Hierarchy {
            version,
            mount: mount.mount_point.clone(),
            read_only: mount.mount_options.contains_key("ro") || has_option(mount, "ro"),
            controllers: names,
            own: own.strip_prefix("/").unwrap_or(own).to_owned(),
        })
    });
    found.collect()
}

/// Returns whether a file system has an option such as `cpu` or `name=systemd`.
fn has_option(mount: &MountInfo, option: &str) -> bool {
    let (name, value) = option.split_once('=').unwrap_or((option, ""));
    let found = mount.super_options.get(name);
    found.is_some_and(|found| found.as_deref().unwrap_or_default() == value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hierarchies(mountinfo: &str, memberships: &str) -> Vec<Hierarchy> {
        super::hierarchies(
            &crate::mounts::parse(mountinfo.as_bytes()).unwrap(),
            memberships,
        )
    }

    fn found(mountinfo: &str, memberships: &str) -> Vec<(String, String, String)> {
        let row = |hierarchy: &Hierarchy| {
            (
                hierarchy.mount.display().to_string(),
                hierarchy.controllers.join(","),
                hierarchy.own.display().to_string(),
            )
        };
        hierarchies(mountinfo, memberships)
            .iter()
            .map(row)
            .collect()
    }

    fn rows(expected: &[(&str, &str, &str)]) -> Vec<(String, String, String)> {
        let owned = expected
            .iter()
            .map(|(a, b, c)| ((*a).to_string(), (*b).to_string(), (*c).to_string()));
        owned.collect()
    }

    #[test]
    fn hybrid_host_has_hierarchies_of_both_versions() {
        let mounts = "\
22 1 254:0 / / rw,relatime - ext4 /dev/vda rw
32 23 0:29 / /sys/fs/cgroup rw,relatime - tmpfs tmpfs rw,mode=755
33 32 0:30 / /sys/fs/cgroup/cpu,cpuacct rw shared:9 master:2 - cgroup cgroup rw,cpu,cpuacct
36 32 0:33 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory
41 32 0:38 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,xattr,name=systemd
42 32 0:39 / /sys/fs/cgroup/unified ro,relatime - cgroup2 cgroup2 rw";
        let own = "9:name=systemd:/\n5:pids:/\n4:memory:/user/a:b\n1:cpu,cpuacct:/\n0::/init.scope";
        // The pids controller is not mounted.
        let expected = [
            ("/sys/fs/cgroup/systemd", "", ""),
            ("/sys/fs/cgroup/memory", "memory", "user/a:b"),
            ("/sys/fs/cgroup/cpu,cpuacct", "cpu,cpuacct", ""),
            ("/sys/fs/cgroup/unified", "", "init.scope"),
        ];
        assert_eq!(found(mounts, own), rows(&expected));
        let read_only: Vec<bool> = hierarchies(mounts, own)
            .iter()
            .map(|h| h.read_only)
            .collect();
        assert_eq!(read_only, [false, false, false, true]);
    }

    #[test]
    fn mount_in_a_container_shows_only_a_subtree() {
        let mounts = "\
7 1 0:30 /docker/c1/below /mnt/part rw - cgroup2 cgroup2 rw
8 1 0:30 /docker/c1 /sys/fs/my\\040cgroup rw - cgroup2 cgroup2 rw,nsdelegate";
        assert_eq!(
            found(mounts, "0::/docker/c1/agent"),
            rows(&[("/sys/fs/my cgroup", "", "agent")]),
        );
    }

    #[test]
    fn topmost_mount_is_detected() {
        let mounts = "\
30 28 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw
31 30 0:26 /container /sys/fs/cgroup rw - cgroup2 cgroup2 rw
28 1 254:0 / / rw - ext4 /dev/vda rw";
        assert_eq!(
            found(mounts, "0::/container"),
            rows(&[("/sys/fs/cgroup", "", "")]),
        );
        let hidden = mounts.replace("- cgroup2 cgroup2 rw\n28", "- tmpfs none rw\n28");
        assert!(hierarchies(&hidden, "0::/container").is_empty());
    }

    #[test]
    fn no_hierarchy_is_found_without_cgroup_mounts() {
        assert!(hierarchies("", "0::/").is_empty());
        assert!(hierarchies("1 2 0:3 / /tmp rw - tmpfs  rw", "0::/").is_empty());
    }

    /// Skipping the line would hide a mount from the code that deletes sandboxes.
    #[test]
    fn malformed_mount_table_is_an_error() {
        crate::mounts::parse(b"broken line\n1 2 - cgroup2").unwrap_err();
    }

    #[test]
    fn backslashes_are_read_as_the_kernel_writes_them() {
        assert_eq!(unescape("/a\\040b\\134c"), Path::new("/a b\\c"));
        assert_eq!(unescape("/a\\"), Path::new("/a\\"));
    }
}
