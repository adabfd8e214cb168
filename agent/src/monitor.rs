//! Measures the machine for the agent's conditions and the containers for their slack, and lists
//! the directories of volumes.

mod probe;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use caprock_agent_core::conditions::{Finding, Kind, Reading};
use caprock_agent_core::launch_subject::Subject;
use caprock_agent_core::shortage::{Scarce, Shortage};
use caprock_agent_core::view::ExecutorView;
use caprock_agent_core::{ContainerUsage, Input, Volume};
use caprock_model::DurationMs;
use caprock_proto::mesos::v1::Resource;
use caprock_runtime::Runtime;
use futures::future::join_all;

use self::probe::Probe;
use crate::config::Health;
use crate::containerizer::Containerizer;
use crate::containerizer::tools::Tools;
use crate::gauges::{Gauge, Unreachable};
use crate::inbox::Inbox;
use crate::volumes;

/// The interval between measurements that need only system calls.
const INTERVAL: Duration = Duration::from_secs(2);
/// The disk of the work directory is measured before a task that writes so many bytes per second
/// can reach its threshold, but not more often than at this interval.
const WRITE_RATE: f64 = 2e9;
const INTERVAL_MIN: Duration = Duration::from_millis(200);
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

/// A directory on a disk that may hang.
struct Watched {
    /// The condition that holds while it does.
    kind: Kind,
    subject: String,
    /// Returns the readings, and the time until the next ones.
    probe: Probe<(Vec<Reading>, Duration)>,
}

impl Watched {
    async fn measure(&mut self) -> (Input, Duration) {
        let (readings, interval) = self.probe.measure().await.unwrap_or_else(|| {
            let (dir, time) = (&self.subject, DurationMs::from(probe::TIMEOUT));
            let text = format!("the disk of {dir} has not responded for {time}");
            (vec![reading(self.kind, dir, Finding::Bad(text))], INTERVAL)
        });
        (Input::Measured(readings), interval)
    }
}

/// Refuses thresholds that this machine can never meet.
pub fn check_thresholds(
    thresholds: &Health,
    work_dir: &Path,
    tools: &Tools,
) -> Result<(), Unreachable> {
    let dirs = images_dir(work_dir, tools).into_iter().chain([work_dir]);
    let disks = dirs.flat_map(|dir| Gauge::of_disk(thresholds, dir));
    let mut all = disks.chain(of_kernel(thresholds, tools));
    all.try_for_each(|gauge| gauge.check_threshold())
}

impl Monitor {
    /// Passes one set of measurements to the state machine, and returns the task that repeats them.
    /// `resources` are the agent's, which name its MOUNT disks.
    pub async fn start(
        self,
        resources: &[Resource],
    ) -> io::Result<impl Future<Output = ()> + use<>> {
        let mut disks = self.disks(resources)?;
        let work_dir = self.containerizer.settings().work_dir.clone();
        let listing = Probe::start(move || volumes::list(&work_dir))?;
        for (input, _) in join_all(disks.iter_mut().map(Watched::measure)).await {
            self.inbox.input(input).await;
        }
        self.measure_kernel().await;
        Ok(async move {
            tokio::join!(
                join_all(disks.into_iter().map(|disk| self.watch_disk(disk))),
                self.watch_volumes(listing),
                self.containerizer.watch_baseline(),
                self.watch_kernel(),
                self.watch_runtime(),
                self.watch_engine()
            );
        })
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

    fn disks(&self, resources: &[Resource]) -> io::Result<Vec<Watched>> {
        let settings = self.containerizer.settings();
        let work_dir = settings.work_dir.as_path();
        let mut all = Vec::new();
        for dir in images_dir(work_dir, &settings.tools)
            .into_iter()
            .chain([work_dir])
        {
            let (thresholds, is_work_dir) = (self.thresholds.clone(), dir == work_dir);
            let (subject, dir) = (dir.to_string_lossy().into_owned(), dir.to_owned());
            let (kind, own) = (Kind::DiskUnresponsive, subject.clone());
            let probe = Probe::start(move || {
                let gauges = Gauge::of_disk(&thresholds, &dir);
                let bytes = gauges.first().filter(|_| is_work_dir);
                let interval = bytes.map_or(INTERVAL, |it| time_to_fill(it.room()));
                let mut readings: Vec<Reading> = gauges.into_iter().map(Gauge::reading).collect();
                let writable = judge_writing(&dir);
                readings.extend(is_work_dir.then(|| reading(Kind::WorkDirReadOnly, "", writable)));
                readings.push(reading(kind, &own, Finding::Good));
                (readings, interval)
            })?;
            all.push(Watched {
                kind,
                subject,
                probe,
            });
        }
        let sources = resources
            .iter()
            .filter_map(|it| it.disk.as_ref()?.source.as_ref());
        for subject in sources.filter_map(|source| source.mount.as_ref()?.root.clone()) {
            let (kind, own) = (Kind::DiskNotMounted, subject.clone());
            let dir = work_dir.join(&subject);
            let probe =
                Probe::start(move || (vec![reading(kind, &own, judge_mount(&dir))], INTERVAL))?;
            all.push(Watched {
                kind,
                subject,
                probe,
            });
        }
        Ok(all)
    }

    async fn watch_disk(&self, mut disk: Watched) {
        let mut pause = INTERVAL_MIN;
        loop {
            tokio::time::sleep(pause).await;
            let (input, interval) = disk.measure().await;
            self.inbox.input(input).await;
            pause = interval;
        }
    }

    async fn watch_volumes(&self, mut listing: Probe<io::Result<Vec<Volume>>>) {
        loop {
            match listing.measure().await {
                Some(Ok(found)) => self.inbox.input(Input::VolumesFound(found)).await,
                Some(Err(error)) => {
                    tracing::debug!(%error, "cannot list the directories of volumes");
                }
                // A volume on that disk is reported when a task asks for it.
                None => {}
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn watch_kernel(&self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if self.measure_kernel().await
                && let Some(shortage) = self.count_processes().await
            {
                self.inbox.input(Input::ProcessesCounted(shortage)).await;
            }
        }
    }

    /// Returns whether process IDs are short.
    async fn measure_kernel(&self) -> bool {
        let gauges = of_kernel(&self.thresholds, &self.containerizer.settings().tools);
        let [memory, pids] = gauges.map(Gauge::reading);
        let is_short = pids.finding != Finding::Good;
        let descriptors = self.containerizer.judge_descriptors();
        let descriptors = reading(Kind::DescriptorPressure, "", descriptors);
        let readings = vec![memory, pids, descriptors];
        self.inbox.input(Input::Measured(readings)).await;
        is_short
    }

    /// Counts the process IDs of each executor. It reads only files of the kernel, and starts no
    /// thread, for which no ID may be left.
    async fn count_processes(&self) -> Option<Shortage> {
        let (view, tools) = (
            self.inbox.view().await?,
            &self.containerizer.settings().tools,
        );
        let groups = tools.groups.as_ref().ok()?;
        let executors = view.frameworks.iter().flat_map(|it| &it.executors);
        // A container may exit at any point, so errors are skipped.
        let counts = executors.filter_map(|it| {
            let count = groups.group(&groups.path_of(&it.container)).process_ids();
            Some((it.container.clone(), count.ok()??))
        });
        let used = counts.collect();
        // This comes second, so that a container that is not counted has returned its IDs.
        let [_, pids] = of_kernel(&self.thresholds, tools);
        let (free, lack) = pids.tightest().filter(|(_, lack)| *lack > 0)?;
        Some(Shortage {
            of: Scarce::ProcessIds,
            supply: groups.process_ids()?,
            free,
            lack,
            used,
            logs: BTreeMap::new(),
            volumes: BTreeMap::new(),
            finished: BTreeMap::new(),
        })
    }

    /// Watches the runtime that was found at startup. An agent without one is not unhealthy.
    async fn watch_runtime(&self) {
        let Ok(runtime) = &self.containerizer.settings().tools.runtime else {
            return;
        };
        loop {
            let name = format!("the OCI runtime {}", runtime.program.display());
            let (subject, result) = (Subject::Containers.to_string(), try_runtime(runtime).await);
            self.report_runtime(&subject, &name, result).await;
            tokio::time::sleep(RUNTIME_INTERVAL).await;
        }
    }

    async fn watch_engine(&self) {
        let Some(engine) = &self.containerizer.settings().tools.engine else {
            return;
        };
        loop {
            let answered = engine.ping().await.map_err(io::Error::other);
            let name = "the Docker engine";
            self.report_runtime(name, name, answered).await;
            tokio::time::sleep(ENGINE_INTERVAL).await;
        }
    }

    async fn report_runtime(&self, subject: &str, name: &str, result: io::Result<()>) {
        let finding = match result {
            Ok(()) => Finding::Good,
            Err(error) => Finding::Bad(format!("{name} does not work: {error}")),
        };
        let readings = vec![reading(Kind::RuntimeBroken, subject, finding)];
        self.inbox.input(Input::Measured(readings)).await;
    }
}

/// Returns the directory of the images, unless it is in the work directory.
fn images_dir<'a>(work_dir: &Path, tools: &'a Tools) -> Option<&'a Path> {
    let images = tools.images.as_ref().ok()?;
    Some(images.dir()).filter(|dir| !dir.starts_with(work_dir))
}

fn time_to_fill(bytes: u64) -> Duration {
    Duration::from_secs_f64(bytes as f64 / WRITE_RATE).clamp(INTERVAL_MIN, INTERVAL)
}

fn of_kernel(thresholds: &Health, tools: &Tools) -> [Gauge; 2] {
    let containers = tools.groups.as_ref().ok().map(|groups| groups.root());
    Gauge::of_kernel(thresholds, containers.as_ref())
}

fn judge_writing(dir: &Path) -> Finding {
    let Err(error) = try_writing(dir) else {
        return Finding::Good;
    };
    let text = format!("cannot write to {}: {error}", dir.display());
    match error.kind() {
        // The pressure conditions report a full disk, but not an exhausted quota.
        io::ErrorKind::StorageFull => Finding::Marginal(text),
        _ => Finding::Bad(text),
    }
}

fn judge_mount(dir: &Path) -> Finding {
    let cause = match volumes::is_mount_point(dir) {
        Ok(true) => return Finding::Good,
        Ok(false) => "nothing is mounted there".to_owned(),
        Err(error) => error.to_string(),
    };
    Finding::Bad(format!(
        "--resources has the MOUNT disk {}: {cause}",
        dir.display()
    ))
}

fn reading(kind: Kind, subject: &str, finding: Finding) -> Reading {
    Reading {
        kind,
        subject: subject.to_owned(),
        finding,
    }
}

/// Writes a file, because a file system that has failed need not report itself as read-only.
pub fn try_writing(dir: &Path) -> io::Result<()> {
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
