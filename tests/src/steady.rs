//! A strict framework that fails on any broken stream, rejected call or lost task.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, ensure};
use caprock_client::Scheduler;
use caprock_model::task::is_terminal;
use caprock_proto::mesos::v1::{FrameworkInfo, Offer, TaskState, TaskStatus};
use tokio::task::JoinHandle;

use crate::framework::{Framework, Mode, command_task, info};
use crate::scheduler::{accept, launch};
use crate::wait::eventually;

/// Tasks that run at the same time.
const AT_ONCE: usize = 4;

/// The framework's progress, shared with the test.
#[derive(Debug, Default)]
struct Progress {
    finished: AtomicUsize,
    stop: AtomicBool,
    /// The error that stopped it.
    failure: OnceLock<String>,
}

/// Launches short tasks one after the other until it is told to stop.
#[derive(Debug)]
pub struct Steady {
    progress: Arc<Progress>,
    running: JoinHandle<Result<usize>>,
}

impl Steady {
    /// Subscribes at this one address, and launches from then on. Each task adds a line
    /// with its name to the file.
    pub async fn start(address: &str, name: &str, file: PathBuf) -> Result<Self> {
        Self::start_as(address, info(name), file).await
    }

    /// Starts like `start`, but with a custom `FrameworkInfo`.
    pub async fn start_as(address: &str, info: FrameworkInfo, file: PathBuf) -> Result<Self> {
        let scheduler = Scheduler::new(address.parse()?, info);
        let framework = Framework::subscribe_in(Mode::Strict, scheduler).await?;
        let progress = Arc::new(Progress::default());
        let launcher = Launcher {
            framework,
            file,
            progress: Arc::clone(&progress),
            states: BTreeMap::new(),
            offers: BTreeSet::new(),
        };
        let reported = Arc::clone(&progress);
        let running = tokio::spawn(async move {
            launcher.run().await.inspect_err(|error| {
                reported.failure.get_or_init(|| format!("{error:#}"));
            })
        });
        Ok(Self { progress, running })
    }

    /// Returns the number of tasks that have finished so far.
    pub fn finished(&self) -> usize {
        self.progress.finished.load(Ordering::Relaxed)
    }

    /// Waits until this many more tasks have finished.
    pub async fn goes_on(&self, tasks: usize) {
        let wanted = self.finished() + tasks;
        eventually(&format!("{tasks} more tasks"), async || {
            if let Some(failure) = self.progress.failure.get() {
                panic!("the framework failed: {failure}");
            }
            let finished = self.finished();
            if finished >= wanted {
                Ok(())
            } else {
                Err(finished)
            }
        })
        .await;
    }

    /// Stops launching, waits for the launched tasks, and returns their number.
    ///
    /// # Errors
    /// Returns any failure since the start.
    pub async fn stop(self) -> Result<usize> {
        self.progress.stop.store(true, Ordering::Relaxed);
        self.running.await?
    }
}

struct Launcher {
    framework: Framework,
    file: PathBuf,
    progress: Arc<Progress>,
    states: BTreeMap<String, TaskState>,
    offers: BTreeSet<String>,
}

impl Launcher {
    async fn run(mut self) -> Result<usize> {
        while !(self.progress.stop.load(Ordering::Relaxed) && self.open_tasks() == 0) {
            if let Some(update) = self.framework.next().await?.update {
                self.update(&update.status)?;
            }
            for offer in std::mem::take(&mut self.framework.offers) {
                self.answer(&offer).await?;
            }
        }
        self.framework.scheduler().teardown().await?;
        self.check_runs()?;
        Ok(self.states.len())
    }

    fn open_tasks(&self) -> usize {
        let states = self.states.values();
        states.filter(|state| !is_terminal(**state)).count()
    }

    async fn answer(&mut self, offer: &Offer) -> Result<()> {
        let is_new = self.offers.insert(offer.id.value.clone());
        ensure!(is_new, "{} was offered twice", offer.id.value);
        let stopping = self.progress.stop.load(Ordering::Relaxed);
        let mut tasks = Vec::new();
        if !stopping && self.open_tasks() < AT_ONCE {
            let id = format!("task-{}", self.states.len());
            self.states.insert(id.clone(), TaskState::TaskStaging);
            let command = format!("echo {id} >> {}", self.file.display());
            tasks.push(command_task(&id, &command, offer));
        }
        let accept = accept(offer, vec![launch(tasks)]);
        let scheduler = self.framework.scheduler();
        scheduler.call(accept).await.context("ACCEPT")
    }

    fn update(&mut self, status: &TaskStatus) -> Result<()> {
        let (id, state) = (&status.task_id.value, status.state());
        let expected = !is_terminal(state) || state == TaskState::TaskFinished;
        let message = status.message();
        ensure!(
            expected,
            "{id} is {state:?} ({:?}): {message}",
            status.reason()
        );
        let before = self.states.insert(id.clone(), state);
        let before = before.with_context(|| format!("{id} was never launched"))?;
        if is_terminal(before) {
            self.states.insert(id.clone(), before);
            ensure!(is_terminal(state), "{id} is {state:?} after {before:?}");
        } else if is_terminal(state) {
            self.progress.finished.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Checks that each task ran exactly once.
    fn check_runs(&self) -> Result<()> {
        let text = std::fs::read_to_string(&self.file)?;
        let mut runs: BTreeMap<&str, usize> = BTreeMap::new();
        for line in text.lines() {
            *runs.entry(line).or_default() += 1;
        }
        for task in self.states.keys() {
            let times = runs.get(task.as_str()).copied().unwrap_or_default();
            ensure!(times == 1, "{task} ran {times} times");
        }
        Ok(())
    }
}
