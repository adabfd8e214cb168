//! Commands in containers that a runtime runs: those of sessions, of checks, and of nested
//! containers without an image. They see the files, processes and network of the container.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use caprock_model::ContainerId;
use caprock_proto::mesos::v1::CommandInfo;
use caprock_runtime::container::Namespace;
use caprock_runtime::{Bundle, ExecRequest};
use serde::{Deserialize, Serialize};

use super::run_dir::{LaunchInfo, RunDir};
use super::{Containerizer, environment, launch};
use crate::launcher::SESSION;

/// How many checks have run, for the names of their files.
static CHECKS: AtomicU64 = AtomicU64::new(0);

/// What the launcher runs in which container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inside {
    pub bundle: Bundle,
    pub request: ExecRequest,
}

impl Inside {
    /// A command in a container that runs; none if no runtime runs that.
    pub fn of(
        run: &RunDir,
        info: &LaunchInfo,
        command: &CommandInfo,
    ) -> Result<Option<Self>, String> {
        if let Some(handed) = run.engine() {
            return Err(format!(
                "the Docker engine runs this container: use 'docker exec {}'",
                handed.name
            ));
        }
        let record = run.bundle();
        let record = record.map_err(|error| format!("Failed to read the bundle: {error}"))?;
        let own = record.map(|record| Self {
            bundle: record.bundle,
            request: ExecRequest::default(),
        });
        // A nested one may itself be in that of another.
        let Some(mut inside) = own.or_else(|| info.inside.as_deref().cloned()) else {
            return Ok(None);
        };
        let (program, arguments) = launch::program_of(command)?;
        let arguments = arguments.into_iter().skip(1);
        inside.request.args = std::iter::once(program).chain(arguments).collect();
        inside
            .request
            .environment
            .extend(environment::values_of(command));
        Ok(Some(inside))
    }

    /// The same in a sandbox of its own, which lies in that of the container.
    pub fn in_sandbox(mut self, sandbox: &Path) -> Self {
        let mounts = self.bundle.container.mounts.iter();
        let seen = mounts.filter_map(|mount| {
            let rest = sandbox.strip_prefix(&mount.source).ok()?;
            Some((mount.source.as_os_str().len(), mount.target.join(rest)))
        });
        // Without an image it is where it is on the host.
        let seen = seen.max_by_key(|(length, _)| *length);
        let path = seen.map_or_else(|| sandbox.to_path_buf(), |(_, path)| path);
        let variable = ("MESOS_SANDBOX".into(), path.to_string_lossy().into_owned());
        self.request.environment.insert(0, variable);
        self.request.working_dir = Some(path);
        self
    }
}

/// A command of a check. Its files go with it.
#[derive(Debug)]
pub struct CheckInside {
    /// The process to start: it ends as the command ends.
    pub command: std::process::Command,
    run: RunDir,
}

impl Drop for CheckInside {
    fn drop(&mut self) {
        if let Err(error) = self.run.remove() {
            tracing::warn!("cannot remove the files of a check: {error}");
        }
    }
}

impl Containerizer {
    /// A command in a container; none if it has to run beside it, as no runtime runs that.
    pub fn check_inside(
        &self,
        container: &ContainerId,
        command: &CommandInfo,
    ) -> Result<Option<CheckInside>, String> {
        let failed = |error: std::io::Error| format!("Failed to prepare a check: {error}");
        let container = self.run_dir(container);
        if let Some(handed) = container.engine() {
            let (program, arguments) = launch::program_of(command)?;
            return Ok(Some(CheckInside {
                command: handed.exec(&program, arguments.get(1..).unwrap_or_default()),
                run: container.below("check"),
            }));
        }
        let mut info = container.read_spec().map_err(failed)?;
        let Some(inside) = Inside::of(&container, &info, command)? else {
            return Ok(None);
        };
        info.inside = Some(Box::new(inside));
        let number = CHECKS.fetch_add(1, Ordering::Relaxed);
        let run = container.below(&format!("check-{}-{number}", std::process::id()));
        let mut check = CheckInside {
            command: std::process::Command::new(""),
            run,
        };
        let spec = check.run.create(&info).map_err(failed)?;
        check.command = self.launcher_command([SESSION.into(), spec.into()]);
        Ok(Some(check))
    }

    /// The file of the network namespace that a container has for itself or with its pod.
    pub fn network_of(&self, container: &ContainerId) -> Option<PathBuf> {
        let run = self.run_dir(container);
        if let Some(handed) = run.engine() {
            return handed.network_namespace();
        }
        let bundle = run.bundle().ok()??.bundle;
        match bundle.container.namespaces.network {
            Namespace::At(file) => Some(file),
            Namespace::Host | Namespace::Private => None,
        }
    }
}
