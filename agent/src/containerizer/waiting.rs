//! Makes a launch wait while the agent lacks descriptors, processes, memory or disk space, instead
//! of failing its task. A launch is only repeated if its command has certainly not run.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use caprock_agent_core::conditions::Finding;
use caprock_agent_core::{Input, LaunchSpec};
use caprock_model::ContainerId;
use caprock_process::tree;
use rustix::process::Signal;
use tokio::sync::watch;
use tokio::time::Instant;

use super::descriptors::{self, Demand, Permit};
use super::disk;
use super::error::Error;
use super::state::Containerizer;
use crate::container::sandbox::Sandbox;
use crate::gauges::Gauge;
use crate::store;

/// After this time, the task of a job returns to the queue, so that another agent can take it.
const LONG_WAIT: Duration = Duration::from_secs(30);
/// The pause before a launch is repeated doubles between these limits.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The interval at which a waiting launch measures the machine.
const INTERVAL: Duration = Duration::from_secs(1);
/// How often a launch is repeated for an error that has only coincided with a shortage.
const GUESSES_MAX: u32 = 3;

/// What one launch has waited for.
#[derive(Debug)]
pub(super) struct Waits {
    container: ContainerId,
    signals: watch::Receiver<Option<Signal>>,
    is_job: bool,
    /// Whether an earlier container of its pod has been launched.
    continues_pod: bool,
    since: Option<Instant>,
    pause: Duration,
    guesses: u32,
}

impl Containerizer {
    /// Creates the record for a launch that has not been attempted yet.
    pub(super) fn waits_of(
        &self,
        spec: &LaunchSpec,
        signals: watch::Receiver<Option<Signal>>,
    ) -> Waits {
        let exists = |pod: &ContainerId| self.run_dir(pod).path().exists();
        Waits {
            container: spec.container.clone(),
            signals,
            is_job: spec.is_job,
            continues_pod: spec.parent.as_ref().is_some_and(exists),
            since: None,
            pause: PAUSE_MIN,
            guesses: 0,
        }
    }

    /// Returns whether the agent has the descriptors for another launch.
    pub fn judge_descriptors(&self) -> Finding {
        let containers = self.live().len();
        descriptors::judge(containers)
    }

    /// Returns when the agent has the descriptors for this launch.
    pub(super) async fn admit(&self, waits: &mut Waits) -> Result<Permit<'_>, Error> {
        let containers = self.live().len();
        let demand = Demand {
            containers,
            continues_pod: waits.continues_pod,
        };
        let descriptors = &self.shared.descriptors;
        if let Some(permit) = descriptors.try_admit(demand) {
            return Ok(permit);
        }
        let cause = "too few file descriptors are free";
        self.delay(waits, cause, descriptors.admit(demand)).await
    }

    /// Returns when a failed launch may be repeated, or returns its error if no shortage caused it.
    pub(super) async fn outwait(
        &self,
        spec: &LaunchSpec,
        error: Error,
        waits: &mut Waits,
    ) -> Result<(), Error> {
        // A store that does not deliver is not the task's fault either.
        let is_certain = error.is_lack() || matches!(error, Error::Store(store::Error::Stalled(_)));
        if !is_certain && (!error.may_be_lack() || waits.guesses >= GUESSES_MAX) {
            return Err(error);
        }
        let Ok(sandbox) = Sandbox::of_run(&self.settings().work_dir, spec) else {
            return Err(error);
        };
        let (this, cause) = (self.clone(), error.to_string());
        let member = spec.parent.as_ref().map(|_| spec.container.as_str());
        let inner = member.map(|it| Path::new("containers").join(it));
        let prepare = move || {
            let dir = match &inner {
                Some(inner) => sandbox.path.join(inner),
                None => sandbox.path.clone(),
            };
            // A download that is too large for the disk is the task's own fault.
            let (own, _) = disk::measure([dir].into_iter());
            let is_short = is_certain || this.is_under_pressure(own.bytes, own.inodes);
            // The next attempt must not find half of a download.
            if is_short && let Err(error) = discard(&sandbox.path, inner.as_deref()) {
                tracing::warn!(%error, "cannot empty the sandbox of a launch that is repeated");
            }
            is_short
        };
        if !tokio::task::spawn_blocking(prepare).await? {
            return Err(error);
        }
        waits.guesses += u32::from(!is_certain);
        self.settings().tools.gpus.release(&spec.container);
        let pause = waits.pause;
        waits.pause = PAUSE_MAX.min(pause * 2);
        let relief = async {
            tokio::time::sleep(pause).await;
            loop {
                let this = self.clone();
                let measure = move || !is_certain && this.is_under_pressure(0, 0);
                // Awaiting the task fails only during shutdown.
                if !tokio::task::spawn_blocking(measure).await.unwrap_or(false) {
                    break;
                }
                tokio::time::sleep(INTERVAL).await;
            }
        };
        self.delay(waits, &cause, relief).await
    }

    /// Returns whether anything is below its threshold, if so many more bytes and inodes were free.
    fn is_under_pressure(&self, bytes: u64, inodes: u64) -> bool {
        let settings = self.settings();
        let disk = Gauge::of_disk(&settings.health, &settings.work_dir).into_iter();
        let disk = disk
            .zip([bytes, inodes])
            .map(|(it, more)| it.with_more(more));
        let containers = settings.tools.groups.as_ref().ok().map(|it| it.root());
        let gauges = disk.chain(Gauge::of_kernel(&settings.health, containers.as_ref()));
        let findings = gauges.map(|it| it.reading().finding);
        let mut findings = findings.chain([self.judge_descriptors()]);
        findings.any(|it| matches!(it, Finding::Bad(_)))
    }

    /// Waits for `relief`, unless the container is killed first. Like a pull, the wait does not
    /// count towards the registration timeout.
    async fn delay<T>(
        &self,
        waits: &mut Waits,
        cause: &str,
        relief: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let container = &waits.container;
        let since = *waits.since.get_or_insert_with(|| {
            tracing::info!(%container, cause, "a launch waits for the agent's resources");
            Instant::now()
        });
        self.notify(Input::PullBegan(container.clone())).await;
        let keeps_waiting = !waits.is_job || waits.continues_pod;
        let wait = async {
            if keeps_waiting {
                return Ok(relief.await);
            }
            if let Ok(relieved) = tokio::time::timeout_at(since + LONG_WAIT, relief).await {
                return Ok(relieved);
            }
            // The launch ends here. If it continued until the kill arrives, its command could run
            // both here and in the next attempt.
            let (container, cause) = (container.clone(), cause.to_owned());
            self.notify(Input::LaunchDelayed { container, cause }).await;
            Err(Error::Killed)
        };
        let outcome = tokio::select! {
            biased;
            _ = waits.signals.wait_for(Option::is_some) => Err(Error::Killed),
            relieved = wait => relieved,
        };
        self.notify(Input::PullEnded(container.clone())).await;
        outcome
    }
}

/// Deletes what a failed launch has left in a sandbox, or in the directory `inner` of a pod's. The
/// pod's other tasks can create links there, and a restarted sidecar continues its logs.
fn discard(sandbox: &Path, inner: Option<&Path>) -> io::Result<()> {
    let Some(inner) = inner else {
        return Ok(tree::remove(sandbox)?);
    };
    let entries = match fs::read_dir(sandbox.join(inner)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name();
        // A rotated log also has files such as `stdout.1` and `.stdout.index`.
        let stream = name
            .to_str()
            .and_then(|it| it.trim_start_matches('.').split('.').next());
        if !matches!(stream, Some("stdout" | "stderr")) {
            tree::remove_below(sandbox, &inner.join(name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_launch_in_a_pod_keeps_its_logs_and_follows_no_link() {
        let pod = tempfile::tempdir().unwrap();
        let (inner, path) = (Path::new("containers/a"), |it: &str| pod.path().join(it));
        fs::create_dir_all(pod.path().join(inner)).unwrap();
        let (log, half) = (path("containers/a/stdout"), path("containers/a/half"));
        fs::write(&log, "").unwrap();
        fs::write(&half, "").unwrap();
        discard(pod.path(), Some(inner)).unwrap();
        assert!(log.exists() && !half.exists());

        fs::write(&half, "").unwrap();
        fs::rename(path("containers"), path("other")).unwrap();
        std::os::unix::fs::symlink("other", path("containers")).unwrap();
        let outcome = discard(pod.path(), Some(inner));
        assert!(half.exists(), "{outcome:?}");
    }
}
