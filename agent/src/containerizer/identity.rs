//! Delivers the tokens of a task, and renews them until its container has exited.
//!
//! The files are in a directory of the agent, outside the sandbox, so the task cannot redirect a
//! write and the sandbox's readers cannot get a token. A container with an image mounts the whole
//! directory, because the mount of a single file would not follow its replacement.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use caprock_agent_core::LaunchSpec;
use caprock_model::ContainerId;
use caprock_model::job_task::PseudoSecret;
use caprock_model::secrets::{IDENTITY_VARIABLE, TOKEN_FILE};
use caprock_proto::caprock::secrets::{IdentityFiles, IdentityRequest, ResolveRequest};
use caprock_proto::mesos::v1::environment::Variable;
use caprock_runtime::Mount;
use serde::{Deserialize, Serialize};

use super::error::Error;
use super::state::Containerizer;
use super::supported;
use crate::container::run_dir::RunDir;

/// The name of the [`Delivery`] in the run directory.
const RECORD: &str = "identity.json";
/// The path of the directory in a container with an image.
const MOUNTED_AT: &str = "/run/caprock/tokens";
/// The time until a failed renewal is repeated, and the least time between two renewals.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// What an agent needs to renew the tokens of a container, also after a restart. It has no token.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Delivery {
    agent: String,
    executor: String,
    task: String,
    directory: PathBuf,
    /// Whether only the container can reach the directory. Its user is then unknown, and any user
    /// may read the files.
    is_mounted: bool,
    /// The user and the group that own the files, unless they are the agent's.
    owner: Option<(u32, u32)>,
}

impl Delivery {
    fn create(&self, run: &RunDir) -> io::Result<()> {
        let private = self.directory.parent().unwrap_or(&self.directory);
        run.record_secrets(private)?;
        let mut builder = fs::DirBuilder::new();
        builder
            .recursive(true)
            .mode(0o700)
            .create(&self.directory)?;
        let modes = [0o755, if self.is_mounted { 0o700 } else { 0o711 }, 0o711];
        for (directory, mode) in self.directory.ancestors().zip(modes) {
            fs::set_permissions(directory, Permissions::from_mode(mode))?;
        }
        run.write_record(RECORD, self)
    }

    /// Replaces each file atomically, so that a reader never sees a partial token.
    fn write(&self, delivered: &IdentityFiles) -> io::Result<()> {
        let mode = if self.is_mounted { 0o444 } else { 0o400 };
        let partial = self.directory.join(".partial");
        for (name, contents) in &delivered.files {
            if name.starts_with('.') || name.contains('/') {
                return Err(io::Error::other(format!("invalid file name '{name}'")));
            }
            match fs::remove_file(&partial) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let mut options = OpenOptions::new();
            let mut file = options
                .write(true)
                .create_new(true)
                .mode(mode)
                .open(&partial)?;
            file.write_all(contents)?;
            file.set_permissions(Permissions::from_mode(mode))?;
            if let Some((user, group)) = self.owner {
                fchown(&file, Some(user), Some(group))?;
            }
            fs::rename(&partial, self.directory.join(name))?;
        }
        Ok(())
    }

    fn request(&self) -> ResolveRequest {
        // There is no previous token before the first delivery.
        let previous = fs::read(self.directory.join(TOKEN_FILE)).unwrap_or_default();
        ResolveRequest {
            agent_id: self.agent.clone(),
            executor_id: self.executor.clone(),
            identity: Some(IdentityRequest {
                task_id: self.task.clone(),
                previous_token: previous.into(),
            }),
            ..ResolveRequest::default()
        }
    }
}

/// Returns the mount of a container's tokens, if it has tokens and an image.
pub(super) fn mount(run: &RunDir) -> Option<Mount> {
    let delivery: Delivery = run.read_record(RECORD)?;
    delivery.is_mounted.then(|| Mount {
        source: delivery.directory,
        target: MOUNTED_AT.into(),
        read_only: true,
        ..Mount::default()
    })
}

fn asks_for_identity(variable: &Variable) -> bool {
    let secret = variable.secret.as_ref().and_then(PseudoSecret::decode);
    variable.name == IDENTITY_VARIABLE && matches!(secret, Some(PseudoSecret::Identity(_)))
}

impl Containerizer {
    /// Delivers the first tokens of a task that asks for them, and sets the variable with their
    /// directory. Renewal starts now, because pulling an image can outlast a token.
    pub(super) async fn deliver_identity(&self, spec: &mut LaunchSpec) -> Result<(), Error> {
        let environment = spec.command.environment.iter_mut();
        let mut variables = environment.flat_map(|it| &mut it.variables);
        let Some(variable) = variables.find(|it| asks_for_identity(it)) else {
            return Ok(());
        };
        let container = &spec.container;
        let private = self.settings().secrets_dir(container.as_str());
        let mut delivery = Delivery {
            agent: spec.agent_id.clone(),
            executor: spec.executor_id.clone(),
            task: spec.task_id.clone().unwrap_or_default(),
            directory: std::path::absolute(private.join("tokens")).map_err(cannot_write)?,
            is_mounted: spec.container_info.iter().any(supported::has_image),
            owner: None,
        };
        let path = match delivery.is_mounted {
            true => Path::new(MOUNTED_AT),
            false => &delivery.directory,
        };
        *variable = Variable {
            name: IDENTITY_VARIABLE.to_owned(),
            value: Some(path.to_string_lossy().into_owned()),
            ..Variable::default()
        };
        let (this, run) = (self.clone(), self.run_dir(container));
        let user = spec.user.clone().filter(|_| !delivery.is_mounted);
        let created = tokio::task::spawn_blocking(move || {
            let account = this.account_of(user.as_deref())?;
            delivery.owner = account.map(|it| (it.uid, it.gid));
            delivery.create(&run).map_err(cannot_write)?;
            Ok::<_, Error>(delivery)
        });
        let delivery = created.await??;
        let pause = self.fetch_tokens(&delivery).await?;
        self.keep_renewing(container, delivery, pause);
        Ok(())
    }

    /// Resumes the renewal for a container that has survived a restart of the agent.
    pub(super) fn resume_identity(&self, container: &ContainerId) {
        if let Some(delivery) = self.run_dir(container).read_record(RECORD) {
            self.keep_renewing(container, delivery, Duration::ZERO);
        }
    }

    /// Writes new tokens, and returns the time until the next renewal.
    async fn fetch_tokens(&self, delivery: &Delivery) -> Result<Duration, Error> {
        let (read, written) = (delivery.clone(), delivery.clone());
        let request = tokio::task::spawn_blocking(move || read.request()).await?;
        let files = self.settings().secrets.identity_files(&request).await?;
        let pause = Duration::from_millis(files.renew_after_ms);
        let wrote = tokio::task::spawn_blocking(move || written.write(&files)).await?;
        wrote.map_err(cannot_write)?;
        Ok(pause.max(PAUSE_MIN))
    }

    /// Renews tokens until the container is gone, which includes its grace period. No error ends
    /// the renewal, and it does not depend on the agent's system clock.
    fn keep_renewing(&self, container: &ContainerId, delivery: Delivery, mut pause: Duration) {
        let Some(mut exit) = self.live().get(container).map(|it| it.exit.subscribe()) else {
            return;
        };
        let this = self.clone();
        let renew = async move {
            loop {
                tokio::time::sleep(pause).await;
                pause = this.fetch_tokens(&delivery).await.unwrap_or_else(|error| {
                    tracing::warn!(task = %delivery.task, %error, "cannot renew tokens; retrying");
                    (pause * 2).clamp(PAUSE_MIN, PAUSE_MIN * 10)
                });
            }
        };
        tokio::spawn(async move {
            tokio::select! {
                () = renew => {}
                // This also returns if the launch fails.
                _ = exit.wait_for(Option::is_some) => {}
            }
        });
    }
}

fn cannot_write(error: io::Error) -> Error {
    Error::io("write the task's tokens", error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(name: &str, text: &'static str) -> IdentityFiles {
        IdentityFiles {
            files: [(name.to_owned(), text.into())].into(),
            renew_after_ms: 0,
        }
    }

    #[test]
    fn tokens_are_private_replaced_whole_and_deleted_with_the_container() {
        for (is_mounted, modes) in [
            (false, [0o400, 0o755, 0o711]),
            (true, [0o444, 0o755, 0o700]),
        ] {
            let work = tempfile::tempdir().unwrap();
            let run = RunDir::new(&work.path().join("containers"), &"c".into());
            let delivery = Delivery {
                agent: "a".into(),
                executor: "t".into(),
                task: "t".into(),
                directory: work.path().join("secrets/c/tokens"),
                is_mounted,
                owner: None,
            };
            delivery.create(&run).unwrap();
            assert_eq!(mount(&run).is_some(), is_mounted);
            delivery.write(&files(TOKEN_FILE, "first")).unwrap();
            let token = delivery.directory.join(TOKEN_FILE);
            let opened = fs::File::open(&token).unwrap();
            // A task that runs as the agent's user could create these links.
            let victim = work.path().join("victim");
            fs::remove_file(&token).unwrap();
            for link in [&token, &delivery.directory.join(".partial")] {
                std::os::unix::fs::symlink(&victim, link).unwrap();
            }
            delivery.write(&files(TOKEN_FILE, "second")).unwrap();
            assert!(!victim.exists());
            assert_eq!(io::read_to_string(opened).unwrap(), "first");
            assert_eq!(fs::read_to_string(&token).unwrap(), "second");
            for (path, mode) in token.ancestors().zip(modes) {
                assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, mode);
            }
            assert!(delivery.write(&files("../outside", "")).is_err());
            run.clear().unwrap();
            assert!(!delivery.directory.exists());
        }
    }
}
