//! Measures the machine for the agent's conditions and the containers for their slack, and lists
//! the directories of volumes.

use std::io::{self, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use caprock_agent_core::conditions::{Finding, Kind, Reading};
use caprock_agent_core::view::ExecutorView;
use caprock_agent_core::{ContainerUsage, Input};
use caprock_runtime::Runtime;
use procfs::{Current, LoadAverage, Meminfo};

use crate::config::Health;
use crate::containerizer::Containerizer;
use crate::inbox::Inbox;
use crate::volumes;

/// The interval between measurements that need only system calls.
const INTERVAL: Duration = Duration::from_secs(2);
/// The intervals between checks that start a process.
const RUNTIME_INTERVAL: Duration = Duration::from_secs(5);
const ENGINE_INTERVAL: Duration = Duration::from_secs(20);
/// This is long, so that a busy machine is not mistaken for a broken one.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(30);

/// The source of the agent's measurements.
#[derive(Debug, Clone)]
pub struct Monitor {
    pub thresholds: Health,
    pub containerizer: Containerizer,
    pub inbox: Inbox,
}

impl Monitor {
    /// Measures periodically. Never returns.
    pub async fn run(self) {
        tokio::join!(
            self.watch_machine(),
            self.watch_runtime(),
            self.watch_engine()
        );
    }

    /// Measures the usage of containers periodically. Never returns.
    pub async fn watch_usage(self, interval: Duration) {
        loop {
            let (this, view) = (self.clone(), self.inbox.view().await);
            let measure = move || {
                let frameworks = view.iter().flat_map(|view| &view.frameworks);
                let executors = frameworks.flat_map(|framework| &framework.executors);
                executors
                    .filter_map(|executor| this.usage(executor))
                    .collect()
            };
            // Awaiting the task fails only during shutdown.
            if let Ok(usage) = tokio::task::spawn_blocking(measure).await {
                self.inbox.input(Input::UsageMeasured(usage)).await;
            }
            tokio::time::sleep(interval).await;
        }
    }

    fn usage(&self, executor: &ExecutorView) -> Option<ContainerUsage> {
        let container = executor.container.clone();
        if self.containerizer.is_in_engine(&container) {
            return None;
        }
        let used = self
            .containerizer
            .measure(&container, &executor.parts())?
            .statistics;
        // The total includes the page cache and tmpfs, which the owner would miss too.
        let bytes = used.mem_total_bytes.or(used.mem_rss_bytes)?;
        Some(ContainerUsage {
            container,
            cpu_seconds: used.cpus_user_time_secs? + used.cpus_system_time_secs?,
            mem_megabytes: bytes as f64 / 1_048_576.0,
        })
    }

    async fn watch_machine(&self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if self.measure().await {
                let this = self.clone();
                let is_low = move |dir: &Path| this.disk(dir).is_some_and(|it| is_disk_low(&it));
                self.containerizer.reclaim_disk(is_low).await;
            }
        }
    }

    /// Passes one set of measurements to the state machine. Returns whether a disk is low.
    pub async fn measure(&self) -> bool {
        let this = self.clone();
        let measure = move || {
            let found = volumes::list(&this.containerizer.settings().work_dir);
            (this.readings(), found)
        };
        // Awaiting the task fails only during shutdown.
        let Ok((readings, found)) = tokio::task::spawn_blocking(measure).await else {
            return false;
        };
        let is_low = is_disk_low(&readings);
        self.inbox.input(Input::Measured(readings)).await;
        match found {
            Ok(found) => self.inbox.input(Input::VolumesFound(found)).await,
            Err(error) => tracing::debug!(%error, "cannot list the directories of volumes"),
        }
        is_low
    }

    fn readings(&self) -> Vec<Reading> {
        let settings = self.containerizer.settings();
        let work_dir = settings.work_dir.as_path();
        let images = settings.tools.images.as_ref().map(|images| images.dir());
        let images = images.ok().filter(|dir| !dir.starts_with(work_dir));
        let mut readings = Vec::new();
        for dir in images.into_iter().chain([work_dir]) {
            readings.extend(self.disk(dir).into_iter().flatten());
        }
        readings.extend(self.memory());
        readings.extend(self.pids());
        let shown = work_dir.display();
        let finding = match try_writing(work_dir) {
            Ok(()) => Finding::Good,
            // The pressure conditions report a full disk, but not an exhausted quota.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Finding::Marginal,
            Err(error) => Finding::Bad(format!("cannot write to {shown}: {error}")),
        };
        readings.push(reading(Kind::WorkDirReadOnly, "", finding));
        readings
    }

    fn disk(&self, dir: &Path) -> Option<[Reading; 2]> {
        let disk = rustix::fs::statvfs(dir).ok()?;
        let dir = dir.to_string_lossy();
        let [free, total] =
            [disk.f_bavail, disk.f_blocks].map(|it| it.saturating_mul(disk.f_frsize));
        let blocks = self.thresholds.disk().judge(free, total, |needed| {
            format!("less than {} MB are free in {dir}", megabytes(needed))
        });
        let describe = |needed| format!("fewer than {needed} inodes are free in {dir}");
        let inodes = self
            .thresholds
            .inodes()
            .judge(disk.f_favail, disk.f_files, describe);
        Some([
            reading(Kind::DiskPressure, &dir, blocks),
            reading(Kind::InodePressure, &dir, inodes),
        ])
    }

    fn memory(&self) -> Option<Reading> {
        let memory = Meminfo::current().ok()?;
        let describe =
            |needed| format!("less than {} MB of memory are available", megabytes(needed));
        let (free, total) = (memory.mem_available?, memory.mem_total);
        let finding = self.thresholds.memory().judge(free, total, describe);
        Some(reading(Kind::MemoryPressure, "", finding))
    }

    fn pids(&self) -> Option<Reading> {
        let ids = u64::try_from(procfs::sys::kernel::pid_max().ok()?).ok()?;
        let total = ids.min(procfs::sys::kernel::threads_max().ok()?.into());
        // This field of /proc/loadavg counts all threads, each of which has an ID.
        let free = total.saturating_sub(LoadAverage::current().ok()?.max.into());
        let describe = |needed| format!("fewer than {needed} process IDs are free");
        let finding = self.thresholds.pids().judge(free, total, describe);
        Some(reading(Kind::PidPressure, "", finding))
    }

    /// Watches the runtime that was found at startup. An agent without one is not unhealthy.
    async fn watch_runtime(&self) {
        let Ok(runtime) = &self.containerizer.settings().tools.runtime else {
            return;
        };
        loop {
            let name = format!("the OCI runtime {}", runtime.program.display());
            self.report_runtime(&name, try_runtime(runtime).await).await;
            tokio::time::sleep(RUNTIME_INTERVAL).await;
        }
    }

    async fn watch_engine(&self) {
        let Some(engine) = &self.containerizer.settings().tools.engine else {
            return;
        };
        loop {
            let answered = engine.ping().await.map_err(io::Error::other);
            self.report_runtime("the Docker engine", answered).await;
            tokio::time::sleep(ENGINE_INTERVAL).await;
        }
    }

    async fn report_runtime(&self, name: &str, result: io::Result<()>) {
        let finding = match result {
            Ok(()) => Finding::Good,
            Err(error) => Finding::Bad(format!("{name} does not work: {error}")),
        };
        let readings = vec![reading(Kind::RuntimeBroken, name, finding)];
        self.inbox.input(Input::Measured(readings)).await;
    }
}

/// Returns whether a reading would raise the pressure on a disk, or keep it from clearing.
fn is_disk_low(readings: &[Reading]) -> bool {
    readings.iter().any(|reading| {
        matches!(reading.kind, Kind::DiskPressure | Kind::InodePressure)
            && reading.finding != Finding::Good
    })
}

fn reading(kind: Kind, subject: &str, finding: Finding) -> Reading {
    Reading {
        kind,
        subject: subject.to_owned(),
        finding,
    }
}

fn megabytes(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

/// Writes a file, because a file system that has failed need not report itself as read-only.
fn try_writing(dir: &Path) -> io::Result<()> {
    tempfile::tempfile_in(dir)?.write_all(b"\n")
}

async fn try_runtime(runtime: &Runtime) -> io::Result<()> {
    let mut command = tokio::process::Command::new(&runtime.program);
    command
        .arg("--version")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = caprock_process::pauses::timeout(RUNTIME_TIMEOUT, command.output()).await;
    let output = output.map_err(|_| io::Error::other("it does not respond"))??;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let cause = stderr.lines().next().unwrap_or("no output");
        return Err(io::Error::other(format!("{cause} ({})", output.status)));
    }
    // The runtime creates its state directory with the first container.
    match try_writing(&runtime.state_dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            let dir = runtime.state_dir.display();
            Err(io::Error::other(format!("cannot write to {dir}: {error}")))
        }
        _ => Ok(()),
    }
}
