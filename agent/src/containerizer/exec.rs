//! Runs commands inside OCI containers, for sessions, checks and nested containers without an
//! image. They share the container's files, processes and network.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use caprock_model::ContainerId;
use caprock_proto::mesos::v1::CommandInfo;
use caprock_runtime::ExecRequest;
use caprock_runtime::container::Namespace;

use super::error::Error;
use super::state::Containerizer;
use super::{environment, supported};
use crate::container::command_tree::Mark;
use crate::container::run_dir::{ExecSpec, LaunchInfo, RunDir};
use crate::launcher::SESSION;

/// A counter that gives each check its own run directory.
static CHECKS: AtomicU64 = AtomicU64::new(0);

impl ExecSpec {
    /// Prepares a command for a running container. Returns `None` if it is not an OCI container.
    pub fn of(
        run: &RunDir,
        info: &LaunchInfo,
        command: &CommandInfo,
    ) -> Result<Option<Self>, Error> {
        if let Some(delegated) = run.engine() {
            return Err(Error::EngineExec(delegated.name));
        }
        let record = run.bundle();
        let record = record.map_err(|error| Error::io("read the bundle", error))?;
        let own = record.map(|record| Self {
            bundle: record.bundle,
            request: ExecRequest::default(),
        });
        // A nested container may itself run inside its parent.
        let Some(mut inside) = own.or_else(|| info.inside.as_deref().cloned()) else {
            return Ok(None);
        };
        let (program, arguments) = supported::program_of(command)?;
        let arguments = arguments.into_iter().skip(1);
        inside.request.args = std::iter::once(program).chain(arguments).collect();
        inside
            .request
            .environment
            .extend(environment::values_of(command));
        Ok(Some(inside))
    }

    /// Gives the command its own sandbox, which lies inside the container's.
    pub fn in_sandbox(mut self, sandbox: &Path) -> Self {
        let mounts = self.bundle.container.mounts.iter();
        let seen = mounts.filter_map(|mount| {
            let rest = sandbox.strip_prefix(&mount.source).ok()?;
            Some((mount.source.as_os_str().len(), mount.target.join(rest)))
        });
        // Without an image, the sandbox keeps its host path.
        let seen = seen.max_by_key(|(length, _)| *length);
        let path = seen.map_or_else(|| sandbox.to_path_buf(), |(_, path)| path);
        let variable = ("MESOS_SANDBOX".into(), path.to_string_lossy().into_owned());
        self.request.environment.insert(0, variable);
        self.request.working_dir = Some(path);
        self
    }
}

/// The command of a check. Dropping it removes its files.
#[derive(Debug)]
pub struct CheckInside {
    /// The command to start, which exits with the status of the check's command.
    pub command: std::process::Command,
    run: RunDir,
}

impl Drop for CheckInside {
    fn drop(&mut self) {
        if let Err(error) = self.run.remove() {
            tracing::warn!(%error, "cannot remove the files of a check");
        }
    }
}

impl Containerizer {
    /// Prepares a check inside a container. Returns `None` for a plain container, whose checks run
    /// on the host.
    pub fn check_inside(
        &self,
        container: &ContainerId,
        command: &CommandInfo,
        mark: &Mark,
    ) -> Result<Option<CheckInside>, Error> {
        let failed = |error| Error::io("prepare a check", error);
        let container = self.run_dir(container);
        if let Some(delegated) = container.engine() {
            let (program, arguments) = supported::program_of(command)?;
            return Ok(Some(CheckInside {
                command: delegated.exec(mark, &program, arguments.get(1..).unwrap_or_default()),
                run: container.below("check"),
            }));
        }
        let mut info = container.read_spec().map_err(failed)?;
        let Some(mut inside) = ExecSpec::of(&container, &info, command)? else {
            return Ok(None);
        };
        inside.request.environment.push(mark.variable());
        info.inside = Some(Box::new(inside));
        let number = CHECKS.fetch_add(1, Ordering::Relaxed);
        let run = container.below(&format!("check-{}-{number}", std::process::id()));
        let mut check = CheckInside {
            command: std::process::Command::new(""),
            run,
        };
        let spec = check.run.create(&info).map_err(failed)?;
        check.command = self.launcher_command([SESSION.into(), spec.into()]);
        check
            .command
            .envs([crate::helpers::mark(&self.settings().work_dir)]);
        Ok(Some(check))
    }

    /// Returns the network namespace file of a container or of its pod, if it has one.
    pub fn network_of(&self, container: &ContainerId) -> Option<PathBuf> {
        let run = self.run_dir(container);
        if let Some(delegated) = run.engine() {
            return delegated.network_namespace();
        }
        let bundle = run.bundle().ok()??.bundle;
        match bundle.container.namespaces.network {
            Namespace::At(file) => Some(file),
            Namespace::Host | Namespace::Private => None,
        }
    }
}
