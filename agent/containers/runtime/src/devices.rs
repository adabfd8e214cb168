//! The devices that a container can use: the standard ones, and those that it requests.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use oci_spec::runtime::{LinuxDevice, LinuxDeviceCgroup, LinuxDeviceType};
use rustix::fs::{major, minor};

use crate::container::{Device, NodeSettings};
use crate::error::Error;

/// Every container can open null, zero, full, random, urandom, tty, console, ptmx and
/// pseudo-terminals. The runtime creates these nodes.
const STANDARD: [(i64, Option<i64>); 9] = [
    (1, Some(3)),
    (1, Some(5)),
    (1, Some(7)),
    (1, Some(8)),
    (1, Some(9)),
    (5, Some(0)),
    (5, Some(1)),
    (5, Some(2)),
    (136, None),
];

/// Entries of `/dev` that are specific to each container.
const PER_CONTAINER: [&str; 5] = ["pts", "shm", "fd", "mqueue", "console"];

/// A host device and the access that is allowed to it.
#[derive(Debug, Clone)]
pub struct Found {
    pub node: LinuxDevice,
    pub access: String,
}

/// Looks up device numbers. A directory stands for all devices in it.
pub fn find(devices: &[Device]) -> Result<Vec<Found>, Error> {
    let mut found = Vec::new();
    for device in devices {
        let before = found.len();
        let settings = &device.node;
        match collect(&device.source, &device.target, &device.access, &mut found) {
            // A node that is described completely need not exist on the host.
            Err(error) if error.kind() == io::ErrorKind::NotFound && settings.is_complete() => {
                let mut node = LinuxDevice::default();
                node.set_path(device.target.clone())
                    .set_file_mode(Some(0o666));
                let access = device.access.clone();
                found.push(Found { node, access });
            }
            other => other.map_err(|error| {
                let source = device.source.display();
                Error::io(format!("read the device '{source}'"), error)
            })?,
        }
        if found.len() == before {
            return Err(Error::NotADevice(device.source.clone()));
        }
        for one in &mut found[before..] {
            settings.apply(&mut one.node);
        }
    }
    Ok(found)
}

impl NodeSettings {
    fn is_complete(&self) -> bool {
        self.r#type.is_some() && self.major.is_some()
    }

    fn apply(&self, node: &mut LinuxDevice) {
        node.set_typ(self.r#type.unwrap_or(node.typ()));
        node.set_major(self.major.unwrap_or(node.major()));
        node.set_minor(self.minor.unwrap_or(node.minor()));
        // Tools that are written in Go include the file type in the mode.
        let mode = self.file_mode.map(|mode| mode & 0o7777);
        node.set_file_mode(mode.or(node.file_mode()));
        node.set_uid(self.uid.or(node.uid()));
        node.set_gid(self.gid.or(node.gid()));
    }
}

/// Returns all devices of the host, for privileged containers.
pub fn all() -> Result<Vec<Found>, Error> {
    let mut found = Vec::new();
    let dev = Path::new("/dev");
    collect(dev, dev, "rwm", &mut found).map_err(|error| Error::io("read /dev", error))?;
    Ok(found)
}

fn collect(source: &Path, target: &Path, access: &str, found: &mut Vec<Found>) -> io::Result<()> {
    let metadata = fs::metadata(source)?;
    if metadata.is_dir() {
        for entry in fs::read_dir(source)? {
            let entry = entry?;
            let name = entry.file_name();
            let is_link = entry.file_type()?.is_symlink();
            let is_foreign = source == Path::new("/dev")
                && name
                    .to_str()
                    .is_some_and(|name| PER_CONTAINER.contains(&name));
            if is_link || is_foreign {
                continue;
            }
            collect(&source.join(&name), &target.join(&name), access, found)?;
        }
        return Ok(());
    }
    let kind = metadata.file_type();
    let kind = if kind.is_char_device() {
        LinuxDeviceType::C
    } else if kind.is_block_device() {
        LinuxDeviceType::B
    } else {
        return Ok(());
    };
    let mut node = LinuxDevice::default();
    node.set_path(target.to_path_buf())
        .set_typ(kind)
        .set_major(major(metadata.rdev()).into())
        .set_minor(minor(metadata.rdev()).into())
        .set_file_mode(Some(metadata.mode() & 0o7777))
        .set_uid(Some(metadata.uid()))
        .set_gid(Some(metadata.gid()));
    found.push(Found {
        node,
        access: access.into(),
    });
    Ok(())
}

/// Returns the device cgroup rules, in order. Without the initial deny rule, crun allows every
/// device.
pub fn rules(
    found: &[Found],
    more: &[LinuxDeviceCgroup],
    is_privileged: bool,
) -> Vec<LinuxDeviceCgroup> {
    let rule = |allow, kind, major, minor, access: &str| {
        let mut rule = LinuxDeviceCgroup::default();
        rule.set_allow(allow)
            .set_typ(kind)
            .set_major(major)
            .set_minor(minor)
            .set_access(Some(access.into()));
        rule
    };
    if is_privileged {
        return vec![rule(true, None, None, None, "rwm")];
    }
    let mut rules = vec![rule(false, None, None, None, "rwm")];
    let (character, block) = (Some(LinuxDeviceType::C), Some(LinuxDeviceType::B));
    // Creating any node is safe, because opening it needs another rule.
    rules.extend([character, block].map(|kind| rule(true, kind, None, None, "m")));
    let standard = STANDARD.iter();
    rules.extend(standard.map(|(major, minor)| rule(true, character, Some(*major), *minor, "rwm")));
    rules.extend(found.iter().map(|device| {
        let node = &device.node;
        let (major, minor) = (Some(node.major()), Some(node.minor()));
        rule(true, Some(node.typ()), major, minor, &device.access)
    }));
    rules.extend(more.iter().cloned());
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    fn device(source: &str, target: &str) -> Device {
        Device {
            source: source.into(),
            target: target.into(),
            access: "rw".into(),
            node: NodeSettings::default(),
        }
    }

    #[test]
    fn device_numbers_are_looked_up() {
        let found = find(&[device("/dev/null", "/dev/nothing")]).unwrap();
        let node = &found[0].node;
        assert_eq!(
            (node.major(), node.minor(), node.typ()),
            (1, 3, LinuxDeviceType::C)
        );
        assert_eq!(node.path(), Path::new("/dev/nothing"));
        let dir = find(&[device("/dev", "/dev")]).unwrap();
        let zero = Path::new("/dev/zero");
        assert!(dir.iter().any(|one| one.node.path() == zero));
        for bad in ["/etc/passwd", "/dev/no-such-device"] {
            let error = find(&[device(bad, bad)]).unwrap_err().to_string();
            assert!(error.contains(bad), "{error}");
        }
    }

    #[test]
    fn first_rule_denies_all_devices() {
        let found = find(&[device("/dev/full", "/dev/full")]).unwrap();
        let rules = rules(&found, &[], false);
        assert!(!rules[0].allow());
        assert_eq!(rules[0].access().as_deref(), Some("rwm"));
        assert_eq!(rules.last().unwrap().to_string(), "c 1:7 rw");
        let open = |rule: &&LinuxDeviceCgroup| rule.access().as_deref() != Some("m");
        assert!(
            rules[1..]
                .iter()
                .filter(open)
                .all(|rule| rule.major().is_some())
        );
    }
}
