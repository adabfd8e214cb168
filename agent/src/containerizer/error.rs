//! Errors of the containerizer. Each message includes its cause, because it becomes a task's
//! status message or an HTTP response.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::Arc;

use caprock_images::PullError;
use caprock_model::ResourceError;
use tokio::task::JoinError;

use super::gpus::GpuError;
use crate::config::ConfigError;
use crate::container::account::AccountError;
use crate::container::engine::EngineError;
use crate::lack;
use crate::volumes::MountError;

/// Why a job with `image_user` cannot run, in the terms of its user.
pub(super) const DOCKER_DISABLED: &str = "'image_user' needs 'docker' in --containerizers";

/// A container feature cannot be set up when the agent starts.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error("{flag} cannot be used: {source}")]
    Required { flag: String, source: Arc<Self> },
    #[error("the agent runs with --launcher=posix")]
    PosixLauncher,
    #[error("cannot create cgroups: {0}")]
    Cgroups(#[source] io::Error),
    #[error("images and namespaces need an agent that runs as root")]
    NotRoot,
    #[error("cannot use {}: {source}", path.display())]
    Directory { path: PathBuf, source: io::Error },
    #[error("cannot set up images: {0}")]
    Images(#[source] io::Error),
    #[error("invalid --resources: {0}")]
    Resources(#[source] ResourceError),
    #[error("cannot discover GPUs: {0}")]
    Gpus(#[source] GpuError),
    #[error("--enforce-container-disk-quota needs disk/du in --isolation")]
    DiskQuotaWithoutIsolator,
    #[error("--container-disk-watch-interval must be more than 0")]
    ZeroDiskInterval,
    #[error(transparent)]
    Runtime(caprock_runtime::Error),
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error(transparent)]
    Registry(#[from] caprock_images::SourceError),
    #[error(transparent)]
    Config(#[from] ConfigError),
}

impl SetupError {
    /// Returns whether the cause is in the agent's settings, so that a restart cannot help.
    pub fn is_in_settings(&self) -> bool {
        match self {
            Self::Required { source, .. } => source.is_in_settings(),
            Self::PosixLauncher
            | Self::NotRoot
            | Self::Resources(_)
            | Self::DiskQuotaWithoutIsolator
            | Self::ZeroDiskInterval
            | Self::Registry(_)
            | Self::Config(_) => true,
            Self::Images(error) => {
                let cause = error
                    .get_ref()
                    .and_then(|it| it.downcast_ref::<PullError>());
                matches!(cause, Some(PullError::Config { .. }))
            }
            Self::Cgroups(_)
            | Self::Directory { .. }
            | Self::Gpus(_)
            | Self::Runtime(_)
            | Self::Engine(_) => false,
        }
    }
}

/// An operation on a container failed. Messages that start with a capital letter follow Mesos.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    // The request is invalid or unsupported.
    #[error("Expecting '{0}' to be present")]
    MissingField(&'static str),
    #[error("the command has no value")]
    EmptyCommand,
    #[error("the variable '{0}' refers to a secret, which only tasks and executors can do")]
    SecretReference(String),
    #[error(
        "the secret for the variable '{0}' is not UTF-8 or contains NUL: use a volume for binary \
         data"
    )]
    SecretEncoding(String),
    #[error("'ContainerInfo.tty_info' cannot be set on a pod, which has no process")]
    PodTerminal,
    #[error(
        "the confinement of the team forbids {0}: an administrator can allow that with `caprock \
         team update TEAM --relax {1}`"
    )]
    Confined(&'static str, &'static str),
    #[error("'{0}' cannot be set on a pod or a session")]
    NotForShared(&'static str),
    #[error("'{0}' needs an image: without one, a nested container runs inside its parent")]
    NeedsImage(&'static str),
    #[error("a nested container uses its parent's network, and cannot have 'network_infos'")]
    NestedNetwork,
    #[error("'DockerInfo.privileged': --allow-privileged=false forbids it")]
    PrivilegedForbidden,
    #[error(
        "None of the enabled containerizers (mesos) could create a container for the provided \
         TaskInfo/ExecutorInfo message: it asks for Docker"
    )]
    DockerDisabled,
    #[error("'{field}' is not available on this agent: {source}")]
    FieldUnavailable {
        field: &'static str,
        source: Arc<SetupError>,
    },
    #[error("this agent cannot run {what}: {reason}")]
    UnavailableToJob { what: &'static str, reason: String },
    #[error("'TaskInfo.limits' needs cgroups, which this agent does not have")]
    LimitsNeedCgroups,
    #[error(
        "an executor with its own network cannot reach the agent at {0}: start the agent with \
         another --listen or --advertise"
    )]
    AgentOnLoopback(String),

    // The container is in the wrong state.
    #[error("Container {0} cannot be found")]
    NotFound(String),
    #[error("Container {0} has already been started")]
    AlreadyStarted(String),
    #[error("Container {0} has already terminated: remove it first")]
    AlreadyTerminated(String),
    #[error("Container {0} belongs to an executor")]
    OwnedByExecutor(String),
    #[error("The container has not terminated yet")]
    StillRunning,
    #[error("Container destroyed while it was being launched")]
    Killed,
    #[error("the container has no cgroup")]
    NoCgroup,
    #[error("{} is a symbolic link", .0.display())]
    Symlink(PathBuf),

    // A Docker engine runs the container.
    #[error("a Docker engine cannot run pod tasks or nested containers")]
    EngineNested,
    #[error("the network USER needs a name in 'network_infos'")]
    EngineUnnamedNetwork,
    #[error("a Docker engine cannot mount an image as the volume at '{}'", .0.display())]
    EngineImageVolume(PathBuf),
    #[error("the Docker engine did not start the container: see its 'stderr'")]
    EngineDidNotStart,
    #[error("the Docker engine ignored the request for GPUs: set up its GPU support")]
    EngineWithoutGpus,
    #[error(
        "the variable '{0}' has a line break or is very long, and would affect the Docker client: \
         rename it, or pass the value as a file"
    )]
    EngineVariable(String),
    #[error("the Docker engine runs this container: use 'docker exec {0}'")]
    EngineExec(String),

    // A step of the launch failed.
    #[error("Failed to create the sandbox: {0}")]
    Sandbox(#[source] io::Error),
    #[error("Failed to resolve secrets: {0}")]
    Secrets(#[from] crate::secrets::Error),
    #[error(transparent)]
    Template(#[from] super::templates::Error),
    #[error("Failed to create the cgroup: {0}")]
    Cgroup(#[source] io::Error),
    #[error("Failed to mount persistent volumes: {0}")]
    Volumes(#[source] io::Error),
    #[error("Failed to assign GPUs: {0}")]
    AssignGpus(#[source] GpuError),
    #[error("Failed to add GPUs: {0}")]
    InjectGpus(#[source] GpuError),
    #[error("{pull}; cannot read the Docker configuration in the sandbox: {source}")]
    SandboxLogin { pull: Box<Self>, source: io::Error },
    #[error("Failed to download the workspace or an input: {0}")]
    Store(#[from] crate::store::Error),
    #[error("Failed to fetch all URIs: {0}")]
    FetcherExited(ExitStatus),
    #[error("the launcher exited without a reply")]
    LauncherSilent,
    #[error("the launch does not return")]
    LaunchHangs,
    #[error("this machine has no /bin/sh")]
    NoShell,
    /// The error that the launcher or the fetcher printed. They are separate processes.
    #[error("{0}")]
    Reported(String),
    /// The launcher has run out of something before it could start the command.
    #[error("{0}")]
    LauncherLacks(String),
    /// The launcher has failed when the command may already have run.
    #[error("{0}")]
    Aborted(String),
    #[error("Failed to {action}: {source}")]
    Io {
        action: &'static str,
        source: io::Error,
    },
    #[error("a background task failed: {0}")]
    Task(#[from] JoinError),

    #[error(transparent)]
    Unavailable(#[from] Arc<SetupError>),
    #[error(transparent)]
    Account(#[from] AccountError),
    #[error(transparent)]
    Mount(#[from] MountError),
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error(transparent)]
    Describe(#[from] caprock_runtime::DescribeError),
    #[error(transparent)]
    Runtime(#[from] caprock_runtime::Error),
    #[error(transparent)]
    ImageName(#[from] caprock_images::NameError),
    #[error(transparent)]
    ImageRequest(#[from] caprock_images::RequestError),
    #[error(transparent)]
    Image(#[from] caprock_images::Error),
    #[error(transparent)]
    NetworkRequest(#[from] caprock_networks::RequestError),
    #[error(transparent)]
    Network(#[from] caprock_networks::Error),
}

impl Error {
    pub(super) fn io(action: &'static str, source: io::Error) -> Self {
        Self::Io { action, source }
    }

    /// Returns whether a launch has certainly failed because the agent lacks something. Whether a
    /// full disk is the agent's problem or the task's depends on who was writing.
    pub(super) fn is_lack(&self) -> bool {
        match self {
            Self::LauncherLacks(_) => true,
            Self::Sandbox(_) | Self::Cgroup(_) | Self::Volumes(_) | Self::Io { .. } => {
                lack::of_kernel(self) || lack::of_disk(self)
            }
            _ => self.may_be_lack() && lack::of_kernel(self),
        }
    }

    /// Returns whether a launch has failed before its command ran, in a step that a shortage can
    /// break. Other programs perform some of these steps, and report only a text.
    pub(super) fn may_be_lack(&self) -> bool {
        matches!(
            self,
            Self::Sandbox(_)
                | Self::Secrets(_)
                | Self::Cgroup(_)
                | Self::Volumes(_)
                | Self::FetcherExited(_)
                | Self::Reported(_)
                | Self::Io { .. }
                | Self::Task(_)
                | Self::Account(_)
                | Self::Mount(_)
                | Self::Runtime(_)
                | Self::Image(_)
                | Self::Network(_)
        )
    }
}

#[cfg(test)]
mod tests {
    use caprock_images::{Images, Settings};

    use rustix::io::Errno;

    use super::{Error, SetupError};

    #[test]
    fn only_exhausted_resources_are_a_lack_of_the_agent() {
        for errno in [Errno::MFILE, Errno::AGAIN, Errno::NOMEM, Errno::NOSPC] {
            assert!(Error::Sandbox(errno.into()).is_lack(), "{errno}");
            assert!(Error::io("fetch URIs", errno.into()).is_lack(), "{errno}");
        }
        assert!(!Error::Sandbox(Errno::ACCESS.into()).is_lack());
        let aborted = Error::Aborted(Errno::NOSPC.to_string());
        assert!(!aborted.is_lack() && !aborted.may_be_lack());
    }

    #[test]
    fn invalid_docker_config_prevents_a_restart_but_a_missing_one_does_not() {
        let dir = tempfile::tempdir().unwrap();
        for (config, expected) in [("{bad", true), ("/is/not/there", false)] {
            let mut settings = Settings::new(dir.path());
            settings.docker_config = Some(config.into());
            let error = SetupError::Images(Images::open(settings).unwrap_err());
            assert_eq!(error.is_in_settings(), expected, "{error}");
        }
    }
}
