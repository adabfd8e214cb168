//! Prepares commands that run with a container: sessions, checks and nested containers without an
//! image. Inside an OCI container, they share its files, processes and network.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use caprock_model::ContainerId;
use caprock_proto::mesos::v1::CommandInfo;
use caprock_runtime::ExecRequest;
use caprock_runtime::container::Namespace;

use super::enclosures::Enclosure;
use super::error::Error;
use super::state::Containerizer;
use super::{environment, supported};
use crate::container::engine::EngineContainer;
use crate::container::run_dir::{ExecSpec, LaunchInfo, RunDir};
use crate::launcher::{CHECK, SESSION};

/// A counter that gives each check its own run directory.
static CHECKS: AtomicU64 = AtomicU64::new(0);

/// Precedes the script of a check in a Docker engine, whose client does not report the PID.
const PRINT_PID: &str = "echo $$; exec >/dev/null\n";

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

/// The command of a check, ready to start.
#[derive(Debug)]
pub struct Check {
    /// It exits with the status of the check's command.
    pub command: std::process::Command,
    pub place: Place,
    /// Whether the command is a child of the started process, in the namespaces of its container.
    pub runs_apart: bool,
    pub enclosure: Option<Enclosure>,
}

/// Where a check runs.
#[derive(Debug)]
pub enum Place {
    /// Beside a plain container. The command needs this on its stdin.
    Plain(Vec<u8>),
    /// In an OCI container. The check's files are in this directory, which the caller removes.
    Inside(RunDir),
    /// In the container of a Docker engine. A shell command prints its PID there.
    Engine {
        container: EngineContainer,
        prints_pid: bool,
    },
}

/// Derives the launch information of a check or a session from that of its container. This
/// blocks.
pub(super) fn beside(
    container: &RunDir,
    mut info: LaunchInfo,
    command: &CommandInfo,
) -> Result<LaunchInfo, Error> {
    info.inside = ExecSpec::of(container, &info, command)?.map(Box::new);
    if let Some(view) = &mut info.view {
        view.holder = container.holder();
        // A pod that 0.6.0 has started does not name the PID namespace of its team.
        if view.has_own_processes && view.team_file.is_none() {
            view.team_file = Some(container.path().join("sessions.json"));
        }
    }
    (info.program, info.arguments) = supported::program_of(command)?;
    info.environment.extend(environment::values_of(command));
    Ok(info)
}

/// Removes the run directory of a check or a session.
pub fn remove_files(run: &RunDir) {
    if let Err(error) = run.remove() {
        tracing::warn!(%error, "cannot remove the files of a check or a session");
    }
}

impl Containerizer {
    /// Prepares a check, which has the environment, the user and the limits of its container. This
    /// blocks.
    pub fn prepare_check(
        &self,
        container: &ContainerId,
        command: &CommandInfo,
    ) -> Result<Check, Error> {
        let failed = |error| Error::io("prepare a check", error);
        let container = self.run_dir(container);
        if let Some(delegated) = container.engine() {
            let (program, mut arguments) = supported::program_of(command)?;
            if let Some(script) = arguments.last_mut().filter(|_| command.shell()) {
                script.insert_str(0, PRINT_PID);
            }
            return Ok(Check {
                command: delegated.exec(&program, arguments.get(1..).unwrap_or_default()),
                place: Place::Engine {
                    container: delegated,
                    prints_pid: command.shell(),
                },
                runs_apart: false,
                enclosure: None,
            });
        }
        let info = container.read_spec().map_err(failed)?;
        let mut info = beside(&container, info, command)?;
        let enclosure = self.shared.enclosures.enclose(&mut info).map_err(failed)?;
        if info.inside.is_none() {
            let input = serde_json::to_vec(&info).map_err(|error| failed(error.into()))?;
            return Ok(Check {
                command: self.launcher_command([CHECK.into()]),
                place: Place::Plain(input),
                runs_apart: info.runs_apart(),
                enclosure,
            });
        }
        let number = CHECKS.fetch_add(1, Ordering::Relaxed);
        let run = container.below(&format!("check-{}-{number}", std::process::id()));
        let spec = run.create(&info).map_err(|error| {
            remove_files(&run);
            failed(error)
        })?;
        Ok(Check {
            command: self.launcher_command([SESSION.into(), spec.into()]),
            place: Place::Inside(run),
            runs_apart: true,
            enclosure,
        })
    }

    /// Returns the address of a container in its network. On the host network, that is the agent's.
    pub fn address_of(&self, container: &ContainerId) -> Option<String> {
        let Some(namespace) = self.network_of(container) else {
            return Some(self.settings().environment.address().to_owned());
        };
        let networks = match self.run_dir(container).engine() {
            Some(delegated) => delegated.networks(),
            None => {
                let networks = self.settings().tools.networks.as_ref().ok()?;
                networks.attached_at(&namespace)?.networks
            }
        };
        let mut addresses = networks.into_iter().flat_map(|it| it.ip_addresses);
        addresses.find_map(|it| it.ip_address)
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
