//! Finds the part of the machine that a launch needs, and that a canary can try without a task.

use std::path::Path;

use caprock_agent_core::LaunchSpec;
use caprock_agent_core::launch_subject::Subject;
use caprock_networks::Error as NetworkError;
use caprock_proto::mesos::v1::container_info::Type;

use super::error::Error;
use super::supported;

pub(super) fn of_launch(spec: &LaunchSpec, has_engine: bool) -> Subject {
    let mut all = spec.container_info.iter().chain(&spec.pod_container_info);
    let needs_runtime = all.any(|info| {
        let field = supported::needs_root(info, Path::new("sandbox"));
        field.is_ok_and(|it| it.is_some()) && !(has_engine && info.r#type() == Type::Docker)
    });
    if needs_runtime {
        Subject::Containers
    } else {
        Subject::Commands
    }
}

/// Returns what to try after a launch has failed, unless the error cannot be the machine's.
pub(super) fn suspected(needed: Subject, error: &Error) -> Option<Subject> {
    match error {
        Error::Network(NetworkError::Join { network, source }) => {
            let is_plugin = matches!(**source, NetworkError::Plugin { .. });
            is_plugin.then(|| Subject::Network(network.clone()))
        }
        Error::Sandbox(_)
        | Error::Cgroup(_)
        | Error::LauncherSilent
        | Error::Io { .. }
        | Error::Reported(_)
        | Error::LauncherLacks(_)
        | Error::Aborted(_)
        | Error::Runtime(_) => Some(needed),
        _ => None,
    }
}

/// Returns what the operator can do about a failure.
pub(super) fn remedy(subject: &Subject) -> &'static str {
    match subject {
        Subject::Commands => "check that the agent can write to --work-dir and to its cgroups",
        Subject::Containers => {
            "run the agent as root, and install a working crun or runc (--oci-runtime)"
        }
        Subject::Images => "put --work-dir on ext4 or xfs, and load the kernel module overlay",
        Subject::Network(_) => {
            "check the network's settings, iptables, and the package containernetworking-plugins \
             (0.8 or later)"
        }
    }
}
