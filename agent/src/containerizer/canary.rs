//! Launches a container of the agent's own, to find out whether the machine can. It takes the same
//! path as a task, but nothing in it comes from one.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use caprock_agent_core::ContainerResources;
use caprock_agent_core::launch_subject::Subject;
use caprock_model::{Confinement, ContainerId};
use caprock_process::pauses;
use caprock_proto::mesos::v1::{CommandInfo, NetworkInfo};
use tokio::sync::watch;

use super::container_config::ContainerConfig;
use super::error::Error;
use super::launch::SLOW_START;
use super::state::Containerizer;
use super::templates::Templates;
use super::{cgroups, environment, supported};
use crate::container::run_dir::{GroupRecord, RunDir};
use crate::container::sandbox::Sandbox;

/// The program that a canary runs, as every shell command does.
const SHELL: &str = "/bin/sh";

impl Containerizer {
    /// Launches a canary, and waits until it is removed.
    pub(super) async fn try_launch(&self, subject: &Subject) -> Result<(), Error> {
        if *subject != Subject::Commands {
            self.settings().tools.runtime.as_ref().map_err(Arc::clone)?;
        }
        if !Path::new(SHELL).exists() {
            return Err(Error::NoShell);
        }
        let (this, text, subject) = (self.clone(), subject.to_string(), subject.clone());
        if !self.shared.canaries.lock().insert(text.clone()) {
            return Err(Error::LaunchHangs);
        }
        let launch = tokio::spawn(async move {
            let result = match subject {
                Subject::Images => this.mount_empty_image().await,
                subject => this.run_canary(subject).await,
            };
            this.shared.canaries.lock().remove(&text);
            result
        });
        let result = pauses::timeout(SLOW_START, launch).await;
        result.map_err(|_| Error::LaunchHangs)??
    }

    /// Performs the step that an image adds to a launch, because the agent has no image to run.
    async fn mount_empty_image(&self) -> Result<(), Error> {
        let dir = self.canaries_dir().join("canary-image");
        let attempt = move || {
            let remove = || {
                let removed = caprock_process::tree::remove(&dir);
                removed.map_err(|error| Error::io("remove a test image", error.into()))
            };
            remove()?;
            let mounted = caprock_runtime::try_overlay(&dir);
            mounted.map_err(Error::from).and(remove())
        };
        tokio::task::spawn_blocking(attempt).await?
    }

    async fn run_canary(&self, subject: Subject) -> Result<(), Error> {
        let id = ContainerId::from(format!("canary-{:016x}", rand::random::<u64>()));
        let (_pending, signals) = watch::channel(None);
        let (own, sandbox) = (id.clone(), self.sandbox_of_canary(&id).await);
        let describe = move |this: &Self| this.config_of_canary(&own, sandbox, subject);
        let result = match Box::pin(self.start(describe, signals)).await {
            Ok(mut started) => {
                started.launcher.exited().await;
                Ok(())
            }
            Err(error) => Err(error),
        };
        self.remove_canary(&id).await;
        result
    }

    fn config_of_canary(
        &self,
        id: &ContainerId,
        sandbox: PathBuf,
        subject: Subject,
    ) -> Result<ContainerConfig, Error> {
        let run = RunDir::new(&self.canaries_dir(), id);
        run.record_sandbox(&sandbox).map_err(Error::Sandbox)?;
        let command = CommandInfo {
            value: Some("exit".into()),
            ..CommandInfo::default()
        };
        let needs_root = (subject != Subject::Commands).then_some("canary");
        let mut info = supported::plain();
        if let Subject::Network(name) = subject {
            info.network_infos.push(NetworkInfo {
                name: Some(name),
                ..NetworkInfo::default()
            });
        }
        let groups = self.settings().tools.groups.as_ref().ok();
        let group = groups.map(|groups| cgroups::Request {
            container: id.clone(),
            record: GroupRecord {
                path: groups.path_of(id),
                is_always_limited: false,
                is_confined: false,
            },
            resources: None,
        });
        Ok(ContainerConfig {
            team: None,
            id: id.to_string(),
            needs_root,
            confinement: Confinement::NONE,
            inherited: Vec::new(),
            inside: None,
            is_executor: false,
            is_measured: false,
            batch_job: None,
            trees: None,
            network_of: None,
            pod: None,
            resources: ContainerResources::default(),
            run,
            environment: environment::of_nested(&command, &sandbox),
            sandbox: Sandbox::at(sandbox),
            command,
            info,
            group,
            account: None,
            persistent_volumes: Vec::new(),
            read_only: Vec::new(),
            parent_sandbox: None,
            templates: Templates::default(),
            parent_pid: None,
        })
    }

    fn canaries_dir(&self) -> PathBuf {
        self.settings().work_dir.join("canaries")
    }

    /// Returns a place in the directory that holds the sandboxes of all frameworks.
    async fn sandbox_of_canary(&self, id: &ContainerId) -> PathBuf {
        let mut dir = self.settings().work_dir.join("slaves");
        let view = self.shared.inbox.view().await;
        if let Some(agent) = view.as_ref().and_then(|view| view.agent_id.as_ref()) {
            dir.extend([agent.as_str(), "frameworks"]);
        }
        dir.join(id.as_str())
    }

    async fn remove_canary(&self, id: &ContainerId) {
        let run = RunDir::new(&self.canaries_dir(), id);
        // Earlier versions did not record the sandbox.
        let earlier = self.settings().work_dir.join("slaves").join(id.as_str());
        self.clean_up(&run).await;
        let remove = move || {
            caprock_process::tree::remove(&run.sandbox().unwrap_or(earlier))?;
            run.remove()
        };
        // Awaiting the task fails only during shutdown.
        if let Ok(Err(error)) = tokio::task::spawn_blocking(remove).await {
            tracing::warn!(%error, "cannot remove the files of a canary");
        }
    }

    /// Cleans up after the canaries of a previous agent.
    pub(super) async fn remove_canaries(&self) {
        // The directory exists only after the first canary.
        for id in RunDir::list(&self.canaries_dir()).unwrap_or_default() {
            self.remove_canary(&id).await;
        }
    }
}
