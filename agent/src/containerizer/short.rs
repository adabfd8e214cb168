//! Runs short tasks on reused launchers, which record them in a [ledger](crate::container::ledger).
//!
//! The launcher answers once: with the exit, or with the PIDs when it has written the run
//! directory. Until then, the container counts as launching, so nothing else refers to its files,
//! and no signal can reach the launcher's next task.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use caprock_agent_core::{Input, LaunchSpec};
use caprock_model::ContainerId;
use caprock_process::clock;
use rustix::process::Signal;
use tokio::sync::watch;

use super::cgroups::Groups;
use super::error::Error;
use super::launchers::{Answer, Launcher};
use super::reusable::{Equipment, Purpose, Reusable};
use super::state::Containerizer;
use super::templates::Templates;
use crate::container::hierarchies;
use crate::container::ledger::{self, Entry, ShortExit};
use crate::container::order::ShortTask;
use crate::container::run_dir::{GroupPaths, Processes, RunDir};
use crate::container::sandbox::Sandbox;
use crate::container::view::View;

/// What has become of a task that was expected to be short.
#[derive(Debug)]
pub(super) enum Outcome {
    Exited(ShortExit),
    /// It has a run directory, and its launcher exits with it.
    Started(Launcher, Processes),
    /// Its launcher was killed, and the command may have run.
    Lost,
}

impl Containerizer {
    /// Returns the cgroups if a reused launcher can run this task. The command must be plain, and
    /// need no download, volume or rlimit, which would cost more or change the launcher.
    pub(super) fn groups_for_short(&self, spec: &LaunchSpec) -> Option<&Arc<Groups>> {
        let is_suitable = spec.is_short
            && spec.parent.is_none()
            && spec.container_info.is_none()
            && spec.transfers.is_none()
            && spec.command.uris.is_empty()
            && spec.volumes.is_empty();
        let groups = self.settings().tools.groups.as_ref().ok();
        groups.filter(|groups| is_suitable && groups.can_measure())
    }

    /// Runs a task until its launcher answers.
    pub(super) async fn start_short(
        &self,
        spec: LaunchSpec,
        templates: Templates,
        groups: &Arc<Groups>,
        signals: watch::Receiver<Option<Signal>>,
    ) -> Result<Outcome, Error> {
        let (container, purpose) = (spec.container.clone(), Purpose::of(&spec, groups));
        let (equipment, launcher) = match self.shared.idle.take(&purpose) {
            Some(idle) => (idle.equipment, Some(idle.launcher)),
            None => (self.equip(groups, &purpose).await?, None),
        };
        let is_first = launcher.is_none();
        let (this, own, launchers) = (self.clone(), Arc::clone(&equipment), groups.launchers());
        let prepare = move || this.prepare_short(spec, templates, &own, launchers);
        let answered = async {
            let (task, logs) = tokio::task::spawn_blocking(prepare).await??;
            let mut launcher = match launcher {
                Some(launcher) => launcher,
                None => Box::pin(self.fork_reusable(&equipment, signals.clone())).await?,
            };
            if signals.borrow().is_some() {
                return Err(Error::Killed);
            }
            let answer = launcher.run(&task, logs).await?;
            Ok::<_, Error>((launcher, answer))
        };
        let answered = answered.await;
        match answered {
            Ok((launcher, Answer::Exited { exit, is_last })) => {
                let reusable = Reusable {
                    launcher,
                    equipment,
                };
                if is_last {
                    reusable.retire();
                } else {
                    self.shared.idle.add(purpose, reusable);
                }
                Ok(Outcome::Exited(exit))
            }
            Ok((launcher, Answer::Started(processes))) => {
                self.shared.short_sandboxes.lock().remove(&container);
                self.apply_limits(groups, &container);
                // Otherwise each task of 50 ms would leave a ledger, which every collection reads.
                if is_first {
                    tokio::task::spawn_blocking(move || ledger::remove(&equipment.ledger_path));
                }
                Ok(Outcome::Started(launcher, processes))
            }
            Err(error) => {
                let (run, own) = (self.run_dir(&container), container.clone());
                let clean = move || clean_up_failure(&equipment, &own, &run);
                // Awaiting the task fails only during shutdown.
                let exit = tokio::task::spawn_blocking(clean).await.ok().flatten();
                match (exit, error) {
                    (Some(exit), _) => Ok(Outcome::Exited(exit)),
                    (None, Error::LauncherSilent) => Ok(Outcome::Lost),
                    (None, error @ Error::Aborted(_)) => {
                        let cause = error.to_string();
                        self.notify(Input::LaunchAborted { container, cause }).await;
                        Err(error)
                    }
                    (None, error) => Err(error),
                }
            }
        }
    }

    async fn equip(
        &self,
        groups: &Arc<Groups>,
        purpose: &Purpose,
    ) -> Result<Arc<Equipment>, Error> {
        let (groups, purpose) = (Arc::clone(groups), purpose.clone());
        let work_dir = self.settings().work_dir.clone();
        let create = move || Equipment::create(&work_dir, &groups, &purpose);
        tokio::task::spawn_blocking(create).await?.map(Arc::new)
    }

    async fn fork_reusable(
        &self,
        equipment: &Equipment,
        mut signals: watch::Receiver<Option<Signal>>,
    ) -> Result<Launcher, Error> {
        let server = &self.shared.fork_server;
        let forked = server.fork_reusable(&equipment.ledger, || self.fork_server_command());
        tokio::select! {
            forked = forked => forked,
            _ = signals.wait_for(Option::is_some) => Err(Error::Killed),
        }
    }

    /// Creates the sandbox, and returns the task with its logs. This blocks.
    fn prepare_short(
        &self,
        spec: LaunchSpec,
        templates: Templates,
        equipment: &Equipment,
        launchers: PathBuf,
    ) -> Result<(ShortTask, [File; 2]), Error> {
        let sandbox = Sandbox::of_run(&self.settings().work_dir, &spec).map_err(Error::Sandbox)?;
        let (ledger, container) = (&equipment.ledger, spec.container.clone());
        let recorded = ledger.record_sandbox(container.as_str(), &sandbox.path, clock::now());
        recorded.map_err(Error::Sandbox)?;
        let sandboxes = &self.shared.short_sandboxes;
        sandboxes.lock().insert(container, sandbox.path);

        let prepared = self.prepare(self.config_of(spec, templates, false)?)?;
        assert!(prepared.root.is_none(), "a short task is a plain command");
        let (files, private) = &prepared.files;
        files.place(&prepared.run, private)?;
        let mut info = prepared.launch_info;
        info.view = info.view.map(View::without_missing);
        info.group = Some(GroupPaths {
            container: equipment.record.path.clone(),
            launchers,
            enclosure: None,
        });
        let task = ShortTask {
            container: prepared.id,
            spec_path: prepared.run.spec_path(),
            info,
            group: equipment.record.clone(),
        };
        Ok((task, [prepared.stdout, prepared.stderr]))
    }

    /// Reads the ledgers of earlier agents, once their launchers have released them. Returns the
    /// short tasks among the `known` containers, and schedules the other sandboxes for removal.
    pub(super) async fn recover_short(
        &self,
        known: BTreeSet<ContainerId>,
    ) -> BTreeMap<ContainerId, Entry> {
        let this = self.clone();
        let recover = move || {
            let work_dir = &this.settings().work_dir;
            ledger::wait_for_launchers(work_dir);
            let mut found = BTreeMap::<ContainerId, Entry>::new();
            for contents in ledger::read_all(work_dir) {
                if let Some(cgroup) = &contents.cgroup {
                    let last = contents.entries.last();
                    remove_cgroup(cgroup, last.map(|it| this.run_dir(&it.container)));
                }
                // A launch that was repeated is in several ledgers.
                for entry in ledger::without_run_dir(work_dir, contents.entries) {
                    if entry.exit.is_some() || !found.contains_key(&entry.container) {
                        found.insert(entry.container.clone(), entry);
                    }
                }
            }
            found.retain(|container, entry| {
                let (is_known, sandbox) = (known.contains(container), entry.sandbox.clone());
                if is_known {
                    let sandboxes = &this.shared.short_sandboxes;
                    sandboxes.lock().insert(container.clone(), sandbox);
                } else if sandbox.exists() {
                    let collector = &this.shared.collector;
                    collector.collect_short(container.clone(), sandbox, entry.at);
                }
                is_known
            });
            found
        };
        // Awaiting the task fails only during shutdown.
        let recovered = tokio::task::spawn_blocking(recover).await;
        recovered.unwrap_or_default()
    }
}

/// Kills what a failed launch has left. Returns the exit if the launcher was killed between
/// recording and reporting it.
fn clean_up_failure(
    equipment: &Equipment,
    container: &ContainerId,
    run: &RunDir,
) -> Option<ShortExit> {
    equipment.remove_cgroup();
    if let Err(error) = run.clear() {
        tracing::warn!(%error, "cannot clear a run directory");
    }
    let last = ledger::read(&equipment.ledger_path).entries.pop()?;
    last.exit.filter(|_| last.container == *container)
}

/// Removes the cgroup of an earlier agent's launcher, unless its last task has taken it over. This
/// kills a command whose launcher has died too.
fn remove_cgroup(path: &Path, last: Option<RunDir>) {
    let of_last = last.and_then(|run| run.group());
    if of_last.is_none_or(|record| record.path != path)
        && let Err(error) = hierarchies().and_then(|all| all.group(path).remove())
    {
        tracing::warn!(%error, "cannot remove the cgroup of a launcher");
    }
}
