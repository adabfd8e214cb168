//! Keeps the agent's list of GPUs current, and measures them while tasks have some.
//!
//! The agent never waits long for the driver, and its unit is not ordered after NVIDIA's: a driver
//! that hangs would keep it from starting. GPUs that appear later are offered when they do.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io};

use anyhow::Context;
use caprock_agent_core::Input;
use caprock_agent_core::gpus::{Card, Offer, Origin, Source};
use caprock_model::Resources;
use serde::{Deserialize, Serialize};

use super::settings;
use crate::checkpoint_store::CheckpointStore;
use crate::config::{AgentConfig, ConfigError};
use crate::containerizer::Containerizer;
use crate::containerizer::gpus::{Gpus, Report, Survey, nodes, policy};
use crate::inbox::Inbox;
use crate::machine;
use crate::nvidia::{Answer, Driver, NO_RESPONSE};

/// How long the agent waits for the driver before it continues without an answer.
const WAIT: Duration = Duration::from_secs(5);
/// The driver reports the use of a GPU during the last second, at most.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which an agent without tasks on GPUs looks for new nodes and specs.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// Without such a sign, it asks the driver after a quarter of its uptime, within these bounds.
const ASK_INTERVAL_MIN: Duration = Duration::from_secs(5);
const ASK_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The file in the work directory that has the [`Stored`] cards.
const CARDS: &str = "gpus.json";

/// The driver's last report. With it, an agent that restarts beside a hung driver keeps the
/// resources and the attributes on which its tasks were placed.
#[derive(Serialize, Deserialize)]
struct Stored {
    boot_id: String,
    cards: Vec<Card>,
}

/// What changes when a driver is loaded, or a CDI spec is written.
#[derive(Debug, PartialEq)]
struct Signs {
    has_module: bool,
    nodes: BTreeSet<PathBuf>,
    specs: BTreeSet<(PathBuf, Option<SystemTime>)>,
}

impl Signs {
    fn read(spec_dirs: &[PathBuf]) -> Self {
        let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
        let nodes = entries(Path::new("/dev"));
        let nodes = nodes.filter(|it| it.file_name().as_encoded_bytes().starts_with(b"nvidia"));
        let specs = spec_dirs
            .iter()
            .flat_map(|dir| entries(dir))
            .map(|it| it.path());
        let with_time = |path: PathBuf| {
            let modified = fs::metadata(&path).and_then(|it| it.modified());
            (path, modified.ok())
        };
        Self {
            has_module: nodes::has_module(Path::new("/")),
            nodes: nodes.map(|it| it.path()).collect(),
            specs: specs.map(with_time).collect(),
        }
    }
}

/// Records whether this agent offers and describes its GPUs, before it has run anything.
pub(super) fn mark_work_dir(config: &AgentConfig, store: &CheckpointStore) -> anyhow::Result<()> {
    let policy = policy::of(config).map_err(ConfigError::Resources)?;
    let before = match policy.origin {
        Origin::Earlier if policy.offers() => settings::resources_before(store)?,
        _ => None,
    };
    policy::record(policy, &config.work_dir, before.as_ref())
        .with_context(|| format!("cannot write to {}", config.work_dir.display()))
}

impl From<Answer> for Report {
    fn from(answer: Answer) -> Self {
        let (cards, problem) = match answer {
            Answer::NoLibrary => (Vec::new(), None),
            Answer::Failed(problem) => (Vec::new(), Some(problem)),
            Answer::Found { cards, .. } => {
                let problem = cards.is_empty().then(|| "it reports no GPU".to_owned());
                (cards, problem)
            }
        };
        Self { cards, problem }
    }
}

/// Follows the driver, the device nodes and the CDI specs.
#[derive(Debug)]
pub(super) struct Watcher {
    gpus: Arc<Gpus>,
    driver: Driver,
    default_role: String,
    stored: PathBuf,
    report: Report,
    /// Whether the driver's last answer was a failure. That is logged once.
    has_failed: bool,
    lacks_uvm: bool,
    signs: Option<Signs>,
    started_at: Instant,
    ask_at: Instant,
}

impl Watcher {
    /// Finds the GPUs for the first registration.
    pub async fn start(config: &AgentConfig, gpus: &Arc<Gpus>) -> Self {
        let stored = config.work_dir.join(CARDS);
        let mut watcher = Self {
            gpus: Arc::clone(gpus),
            driver: Driver::new(config, gpus.policy.offers()),
            default_role: config.default_role.clone(),
            report: Report {
                cards: load(&stored).unwrap_or_default(),
                problem: None,
            },
            stored,
            has_failed: false,
            lacks_uvm: false,
            signs: None,
            started_at: Instant::now(),
            ask_at: Instant::now(),
        };
        if watcher.report.cards.is_empty() && gpus.policy.source != Source::Count(0) {
            watcher.look().await;
            if watcher.driver.is_asked() {
                watcher.report.problem = Some(NO_RESPONSE.to_owned());
            }
        }
        gpus.update(&watcher.report, false);
        let survey = gpus.survey();
        let (configured, found) = (survey.inventory.offered, survey.inventory.found);
        if found < configured {
            tracing::warn!(configured, found, "cannot find all GPUs that are offered");
        }
        if found > 0 || survey.inventory.obstacle.is_some() {
            log(&survey);
        }
        watcher
    }

    /// Passes every change to the state machine. Never returns.
    pub async fn run(mut self, containerizer: Containerizer, inbox: Inbox) {
        if self.gpus.policy.source == Source::Count(0) {
            return std::future::pending().await;
        }
        loop {
            let before = self.gpus.survey();
            self.look().await;
            let after = self.gpus.survey();
            let (old, new) = (&before.inventory, &after.inventory);
            if (old.offered, &old.attributes) != (new.offered, &new.attributes) {
                inbox.input(Input::GpusFound(self.offer(&after))).await;
            }
            if (old.offered, &old.obstacle) != (new.offered, &new.obstacle) {
                log(&after);
                containerizer.check_features().await;
            }
            if self.gpus.are_in_use() {
                tokio::time::sleep(SAMPLE_INTERVAL).await;
            } else {
                // Either event ends the pause.
                let _ = tokio::time::timeout(IDLE_INTERVAL, self.gpus.in_demand.notified()).await;
            }
        }
    }

    /// Asks the driver if there is a reason to, and updates the devices.
    async fn look(&mut self) {
        let Some(signs) = self.blocking(|gpus| Signs::read(&gpus.spec_dirs)).await else {
            return;
        };
        let has_changed = self.signs.as_ref() != Some(&signs);
        let reads_spec = self.signs.as_ref().is_none_or(|it| it.specs != signs.specs);
        self.signs = Some(signs);
        // An agent that withholds its GPUs only needs to know that it has some.
        let is_settled = !self.gpus.policy.offers() && !self.report.cards.is_empty();
        let is_due = !is_settled && Instant::now() >= self.ask_at;
        let (before, in_use) = (self.report.clone(), self.gpus.are_in_use());
        if has_changed && !self.driver.is_asked() {
            // The library finds GPUs only when it is loaded.
            self.driver.close().await;
        }
        let is_measured = in_use && !self.has_failed && !self.report.cards.is_empty();
        if has_changed || is_due || is_measured || self.driver.is_asked() {
            self.ask(in_use).await;
        }
        if !in_use && !self.driver.is_asked() {
            self.driver.close().await;
        }
        if has_changed || is_due || self.report != before {
            let (report, path) = (self.report.clone(), self.stored.clone());
            let has_other_cards = report.cards != before.cards;
            let update = move |gpus: &Gpus| {
                gpus.update(&report, reads_spec);
                if has_other_cards && let Err(error) = store(&path, report.cards) {
                    tracing::warn!(%error, "cannot store the list of GPUs");
                }
            };
            self.blocking(update).await;
        }
    }

    async fn ask(&mut self, in_use: bool) {
        let mut answer = self.driver.ask(WAIT).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot start the process that looks for GPUs");
            None
        });
        let samples = match &mut answer {
            Some(Answer::Found { samples, .. }) => std::mem::take(samples),
            _ => Default::default(),
        };
        self.blocking(|gpus| gpus.measured(samples)).await;
        let Some(answer) = answer else {
            return;
        };
        let report = Report::from(answer);
        let has_failed = std::mem::replace(&mut self.has_failed, report.problem.is_some());
        if let Some(problem) = report.problem.as_ref().filter(|_| !has_failed) {
            tracing::warn!(%problem, "cannot ask NVIDIA's driver about its GPUs");
        }
        if report.cards.is_empty() {
            // The next helper loads the library again.
            self.driver.close().await;
        }
        // Running tasks keep working, for example after an upgrade of the driver's library.
        if !(in_use && report.cards.is_empty() && !self.report.cards.is_empty()) {
            self.report = report;
        }
        let interval = if in_use && self.has_failed {
            ASK_INTERVAL_MIN
        } else if self.report.cards.is_empty() {
            (self.started_at.elapsed() / 4).clamp(ASK_INTERVAL_MIN, ASK_INTERVAL_MAX)
        } else {
            ASK_INTERVAL_MAX
        };
        self.ask_at = Instant::now() + interval;
        self.check_uvm();
    }

    fn check_uvm(&mut self) {
        let root = Path::new("/");
        let lacks_uvm = nodes::has_control(root) && !nodes::has_uvm(root);
        let is_known = std::mem::replace(&mut self.lacks_uvm, lacks_uvm);
        if lacks_uvm && !is_known && self.gpus.policy.offers() {
            tracing::warn!(
                "cannot create /dev/nvidia-uvm, which CUDA needs; install nvidia-modprobe"
            );
        }
    }

    fn offer(&self, survey: &Survey) -> Offer {
        let is_stated = matches!(self.gpus.policy.source, Source::Count(_));
        let text = format!("gpus:{}", survey.inventory.offered);
        // The role was validated at the start.
        let resources = Resources::parse(&text, &self.default_role).ok();
        Offer {
            resources: resources.filter(|_| !is_stated),
            attributes: survey.inventory.attributes.clone(),
        }
    }

    /// Runs a step that uses files. It has no result during shutdown.
    fn blocking<T: Send + 'static, F: FnOnce(&Gpus) -> T + Send + 'static>(
        &self,
        step: F,
    ) -> impl Future<Output = Option<T>> + use<T, F> {
        let gpus = Arc::clone(&self.gpus);
        async move { tokio::task::spawn_blocking(move || step(&gpus)).await.ok() }
    }
}

fn log(survey: &Survey) {
    match &survey.inventory.obstacle {
        Some(reason) => tracing::warn!(%reason, "this agent offers no GPUs"),
        None => tracing::info!(count = survey.inventory.offered, "offering GPUs"),
    }
}

/// Returns the cards that the driver has reported since the machine booted. A missing or damaged
/// file only means that the driver has to be asked.
fn load(path: &Path) -> Option<Vec<Card>> {
    let stored: Stored = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
    (stored.boot_id == machine::boot_id()).then_some(stored.cards)
}

fn store(path: &Path, cards: Vec<Card>) -> io::Result<()> {
    let boot_id = machine::boot_id();
    fs::write(path, serde_json::to_vec(&Stored { boot_id, cards })?)
}
