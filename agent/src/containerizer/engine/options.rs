//! Applies the description of a task as options of `docker run`.

use std::path::Path;

use caprock_proto::mesos::v1::Parameter;
use procfs::process::{MountOptFields, Process};

use super::arguments::name_of;
use crate::containerizer::description::{Description, Scope};

const NVIDIA: &str = "nvidia.com/gpu";

/// Returns the options for everything but mounts and GPUs.
pub(super) fn of(description: &Description) -> Vec<Parameter> {
    let of_host = |scope| (scope == Scope::Machine).then(|| "host".to_owned());
    let shm_bytes = description
        .shm_bytes
        .filter(|_| description.ipc != Scope::Machine);
    let restriction = description
        .no_new_privileges
        .then(|| "no-new-privileges".to_owned());
    let working_dir = description.working_dir.as_ref();
    let all = [
        ("workdir", working_dir.map(|it| it.display().to_string())),
        ("pid", of_host(description.pids)),
        ("ipc", of_host(description.ipc)),
        ("shm-size", shm_bytes.map(|it| it.to_string())),
        ("security-opt", restriction),
        (
            "pids-limit",
            description.process_limit.map(|it| it.to_string()),
        ),
        (
            "stop-signal",
            description.stop_signal.map(|it| it.as_raw().to_string()),
        ),
    ];
    all.into_iter()
        .filter_map(|(key, value)| Some(option(key, value?)))
        .collect()
}

/// Returns the options that add GPUs. Docker has CDI only in recent versions, and podman has
/// nothing else.
pub(super) fn gpus(devices: &[String], cdi_kind: Option<&str>, is_podman: bool) -> Vec<Parameter> {
    let kind = cdi_kind.unwrap_or(NVIDIA);
    if kind == NVIDIA && !is_podman && !devices.is_empty() {
        // The value is a CSV record.
        return vec![option("gpus", format!("\"device={}\"", devices.join(",")))];
    }
    devices
        .iter()
        .map(|name| option("device", format!("{kind}={name}")))
        .collect()
}

/// Returns whether a framework selects the GPUs through options of its own.
pub(super) fn selects_gpus(own: &[Parameter]) -> bool {
    own.iter().any(|it| match name_of(&it.key).as_str() {
        "gpus" => true,
        "runtime" | "device" => ["nvidia", "/gpu=", "/dev/kfd"]
            .iter()
            .any(|word| it.value.contains(word)),
        _ => false,
    })
}

/// Returns whether a path is on a shared mount. Docker refuses `rslave` for a private one.
pub(super) fn propagates(path: &Path) -> bool {
    let mounts = Process::myself().and_then(|it| it.mountinfo());
    let above = mounts
        .into_iter()
        .flatten()
        .filter(|it| path.starts_with(&it.mount_point));
    let nearest = above.max_by_key(|it| it.mount_point.as_os_str().len());
    let mut fields = nearest.into_iter().flat_map(|it| it.opt_fields);
    fields.any(|it| matches!(it, MountOptFields::Shared(_)))
}

pub(super) fn option(key: &str, value: String) -> Parameter {
    Parameter {
        key: key.to_owned(),
        value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_are_requested_in_the_form_that_the_client_supports() {
        let devices = ["1", "3"].map(String::from);
        for (kind, is_podman, expected) in [
            (None, false, r#"gpus "device=1,3""#),
            (
                None,
                true,
                "device nvidia.com/gpu=1 device nvidia.com/gpu=3",
            ),
            (
                Some("amd.com/gpu"),
                false,
                "device amd.com/gpu=1 device amd.com/gpu=3",
            ),
        ] {
            let options = gpus(&devices, kind, is_podman);
            assert!(selects_gpus(&options));
            let words = options.into_iter().flat_map(|it| [it.key, it.value]);
            assert_eq!(Vec::from_iter(words).join(" "), expected);
            assert!(gpus(&[], kind, is_podman).is_empty());
        }
    }
}
