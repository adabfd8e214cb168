//! Errors of this crate. Each message includes its cause, because it becomes a task's status
//! message.

use std::io;
use std::path::PathBuf;

use oci_spec::runtime::{Capability, PosixRlimitType};

/// The value of a Docker option is invalid or unsupported.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    #[error("invalid value '{value}': expected {expected}")]
    Invalid {
        value: String,
        expected: &'static str,
    },
    #[error("'{0}' is not a valid size, such as '64m'")]
    Size(String),
    #[error("unknown {kind} '{name}'")]
    Unknown { kind: &'static str, name: String },
    #[error("'{0}' is not supported")]
    UnsupportedValue(String),
    #[error("not supported: {advice}")]
    Unsupported { advice: &'static str },
    #[error("`docker run` has no such option")]
    UnknownOption,
    #[error("the task needs a memory limit")]
    NoMemoryLimit,
    #[error(
        "{value} is less than the memory limit of {memory_bytes} bytes, but it counts memory \
         plus swap"
    )]
    SwapBelowMemory { value: String, memory_bytes: u64 },
    #[error("the soft limit {soft} is higher than the hard limit {hard}")]
    SoftAboveHard { soft: u64, hard: u64 },
    #[error("'{0}' needs a host path as the source")]
    PropagationNeedsHostPath(String),
}

impl ValueError {
    pub(crate) fn invalid(value: &str, expected: &'static str) -> Self {
        Self::Invalid {
            value: value.into(),
            expected,
        }
    }

    pub(crate) fn unknown(kind: &'static str, name: &str) -> Self {
        Self::Unknown {
            kind,
            name: name.into(),
        }
    }

    pub(crate) fn in_parameter(self, name: &str) -> DescribeError {
        DescribeError::Parameter {
            name: name.into(),
            source: self,
        }
    }
}

/// A container's description is invalid, or the agent's flags forbid it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DescribeError {
    #[error("docker parameter '{name}': {source}")]
    Parameter { name: String, source: ValueError },
    #[error("{0}")]
    Value(#[from] ValueError),
    #[error("'ContainerInfo.docker' is missing")]
    MissingDockerInfo,
    #[error("a container of type DOCKER needs an image")]
    MissingImage,
    /// The beginning of the text matches Mesos.
    #[error(
        "Shell specified but no command value provided: set 'shell' to false to run the image's \
         command"
    )]
    MissingShellCommand,
    #[error("there is nothing to run: neither the command nor the image names a program")]
    MissingCommand,
    #[error("privileged containers are not allowed on this agent")]
    PrivilegedForbidden,
    #[error("sharing the {0} namespace of this agent is not allowed")]
    SharingForbidden(&'static str),
    #[error("docker parameters 'cap-add', 'cap-drop': {0}")]
    CapabilityOption(#[source] ValueError),
    #[error("'LinuxInfo.{field}': {capability} is not among the bounding capabilities")]
    CapabilityNotAllowed {
        field: &'static str,
        capability: Capability,
    },
    #[error("the volume at '{}' was requested but not mounted", .0.display())]
    VolumeNotMounted(PathBuf),
    #[error("the volume target '{}' must not contain '..'", .0.display())]
    TargetWithParent(PathBuf),
    #[error("a volume cannot be mounted on '/'")]
    TargetIsRoot,
    #[error("more than one volume has the target '{}'", .0.display())]
    DuplicateTarget(PathBuf),
    #[error("'SeccompInfo' cannot both name a profile and be 'unconfined'")]
    SeccompConflict,
    #[error("'SeccompInfo.profile_name' needs an agent with --seccomp-config-dir")]
    NoSeccompDir,
    #[error(
        "'SeccompInfo.profile_name': '{}' is not a file in --seccomp-config-dir",
        .0.display()
    )]
    SeccompProfileName(PathBuf),
    #[error("'LinuxInfo.shm_size' needs the 'ipc_mode' PRIVATE")]
    SharedShmSize,
    #[error("'RLimitInfo.RLimit.type' is unknown")]
    UnknownRlimit,
    #[error("the soft limit of {0} is higher than the hard limit")]
    RlimitSoftAboveHard(&'static str),
    #[error("{0} needs both 'soft' and 'hard', or neither")]
    IncompleteRlimit(&'static str),
    #[error("the sysctl '{0}' is not namespaced, so it would change the host")]
    HostSysctl(String),
    #[error("the sysctl '{name}' needs a container with its own {namespace}")]
    SysctlNeedsNamespace {
        name: String,
        namespace: &'static str,
    },
}

/// A container cannot be set up or run on this host.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("Failed to {action}: {source}")]
    Io { action: String, source: io::Error },
    #[error(
        "Failed to mount {layers} layers in {}: {source}; the directory must be on ext4 or xfs, \
         not on an overlay",
        path.display()
    )]
    OverlayRefused {
        layers: usize,
        path: PathBuf,
        source: io::Error,
    },
    #[error("containers need crun or runc, and neither is installed: run 'apt install crun'")]
    NoRuntime,
    #[error("the runtime '{}' is not installed", .0.display())]
    UnknownRuntime(PathBuf),
    /// `message` is the last error in the runtime's log.
    #[error("{} {command} failed: {message}", program.display())]
    Runtime {
        program: PathBuf,
        command: String,
        message: String,
    },
    #[error(
        "the docker parameter '{parameter}' needs {package}, which is not installed on this \
         agent"
    )]
    MissingPackage {
        parameter: &'static str,
        package: &'static str,
    },
    #[error("the image has no user '{0}' in /etc/passwd")]
    UnknownUser(String),
    #[error("the image has no group '{0}' in /etc/group")]
    UnknownGroup(String),
    #[error("'{}' is neither a device nor a directory of devices", .0.display())]
    NotADevice(PathBuf),
    #[error("the agent cannot grant the capability {0}, because it lacks it")]
    MissingCapability(Capability),
    #[error("'security-opt': {0} is not enabled on this host")]
    NoSecurityModule(&'static str),
    #[error(
        "the volume target '{}' does not exist on the host: create it, use a path in the \
         sandbox, or use an image",
        .0.display()
    )]
    MissingTarget(PathBuf),
    #[error("{kind}: {requested} is above the agent's hard limit of {allowed}: {source}")]
    Rlimit {
        kind: PosixRlimitType,
        requested: String,
        allowed: u64,
        source: io::Error,
    },
    #[error("invalid seccomp profile {}: {source}", path.display())]
    SeccompSyntax {
        path: PathBuf,
        source: serde_json::Error,
    },
    #[error(
        "invalid seccomp profile {}: it has both 'architectures' and 'archMap'",
        .0.display()
    )]
    SeccompArchitectures(PathBuf),
    #[error("invalid seccomp profile '{}': {name:?} is not a system call name", path.display())]
    SeccompName { path: PathBuf, name: String },
}

impl Error {
    /// Returns why the runtime could not execute a command's program, if that is the error. crun
    /// and runc exit with 1 after any failure, so only their message distinguishes these.
    pub fn program_error(&self) -> Option<io::ErrorKind> {
        let Self::Runtime { message, .. } = self else {
            return None;
        };
        let has_any = |texts: &[&str]| texts.iter().any(|text| message.contains(text));
        if !has_any(&["executable file", "open executable", "exec: \""]) {
            return None;
        }
        Some(match has_any(&["not found", "no such file"]) {
            true => io::ErrorKind::NotFound,
            false => io::ErrorKind::PermissionDenied,
        })
    }

    pub(crate) fn io(action: impl Into<String>, source: impl Into<io::Error>) -> Self {
        Self::Io {
            action: action.into(),
            source: source.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{NotFound, PermissionDenied};

    use super::*;

    #[test]
    fn program_errors_of_crun_and_runc_are_recognized() {
        for (message, kind) in [
            ("executable file `x` not found in $PATH", Some(NotFound)),
            (
                "open executable: Operation not permitted",
                Some(PermissionDenied),
            ),
            (
                r#"exec: "x": executable file not found in $PATH"#,
                Some(NotFound),
            ),
            (
                r#"exec: "/x": stat /x: no such file or directory"#,
                Some(NotFound),
            ),
            (r#"exec: "/bin": permission denied"#, Some(PermissionDenied)),
            ("exec failed: container not found", None),
        ] {
            let error = Error::Runtime {
                program: "runtime".into(),
                command: "exec".into(),
                message: message.into(),
            };
            assert_eq!(error.program_error(), kind, "{message}");
        }
    }
}
