//! Lets concurrent requests share a pull. A pull continues even if no request waits for it, so that
//! a task that timed out finds the image when it is retried.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::Image;
use crate::error::PullError;
use crate::metrics::Counters;
use crate::name::Name;
use crate::progress::Progress;
use crate::pull::Puller;
use crate::readers::Readers;

/// The interval between progress lines.
const INTERVAL: Duration = Duration::from_secs(5);

/// The pulls in flight.
#[derive(Debug, Clone, Default)]
pub struct Pulls(Arc<Mutex<HashMap<Task, Pull>>>);

/// Requests share a pull if they agree in all of these fields.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Task {
    pub key: String,
    pub pull_secret: Option<Vec<u8>>,
    /// The teams for which the image is stored.
    pub readers: Readers,
    /// The batch job that resolves a tag. A pull that began before that job may be outdated.
    pub job: Option<String>,
    /// Maximum time until the registry has named the image's layers.
    pub answer_timeout: Option<Duration>,
}

/// A handle for waiting on a pull.
#[derive(Debug, Clone)]
pub struct Pull(watch::Receiver<Step>);

#[derive(Debug, Clone)]
enum Step {
    Line(String),
    Done(Result<Box<Image>, Arc<PullError>>),
}

impl Pulls {
    /// Joins the pull of this image that is in flight, or starts one.
    pub fn join(
        &self,
        task: Task,
        name: &Name,
        puller: &Arc<Puller>,
        counters: &Arc<Counters>,
    ) -> Pull {
        let mut pulls = self.0.lock();
        if let Some(pull) = pulls.get(&task) {
            return pull.clone();
        }
        let (sender, steps) = watch::channel(Step::Line(format!("Looking for the image {name}")));
        let pull = Pull(steps);
        pulls.insert(task.clone(), pull.clone());
        let listed = Listed {
            pulls: self.clone(),
            task,
        };
        let (name, puller, counters) = (name.clone(), Arc::clone(puller), Arc::clone(counters));
        tokio::spawn(async move {
            let image = run(&listed.task, &name, &puller, &counters, &sender).await;
            sender.send_replace(Step::Done(image));
        });
        pull
    }
}

/// Removes a pull from the map when it ends, even after a panic.
struct Listed {
    pulls: Pulls,
    task: Task,
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.pulls.0.lock().remove(&self.task);
    }
}

async fn run(
    task: &Task,
    name: &Name,
    puller: &Arc<Puller>,
    counters: &Counters,
    steps: &watch::Sender<Step>,
) -> Result<Box<Image>, Arc<PullError>> {
    let began = Instant::now();
    let progress = OnceLock::new();
    let begun = |from: &str, its: Arc<Progress>| {
        steps.send_replace(Step::Line(format!("{} from {from}", its.line())));
        let _ = progress.set(its);
    };
    let pulled = tokio::select! {
        pulled = puller.pull(task, name, begun) => pulled,
        never = report(steps, &progress) => match never {},
    };
    let bytes = progress.get().map_or(0, |progress| progress.bytes());
    counters.pulled(pulled.is_ok(), bytes, began.elapsed());
    let (record, leases) = pulled?;
    let seconds = began.elapsed().as_secs_f64();
    tracing::info!(image = %name, seconds, "pulled image");
    let store = Arc::clone(&puller.store);
    tokio::task::spawn_blocking(move || {
        if let Err(error) = store.settle() {
            tracing::warn!(%error, "cannot sync image layers; a reboot will discard them");
        }
    });
    Ok(Box::new(Image::new(&puller.store, record, leases)))
}

impl Pull {
    /// Waits for the pull's result.
    pub async fn wait(&self, progress: impl Fn(&str)) -> Result<Image, Arc<PullError>> {
        let mut steps = self.0.clone();
        loop {
            let step = steps.borrow_and_update().clone();
            match step {
                Step::Line(line) => progress(&line),
                Step::Done(image) => return image.map(|image| *image),
            }
            if steps.changed().await.is_err() {
                return Err(Arc::new(PullError::Crashed));
            }
        }
    }
}

async fn report(steps: &watch::Sender<Step>, progress: &OnceLock<Arc<Progress>>) -> Infallible {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if let Some(progress) = progress.get() {
            steps.send_replace(Step::Line(progress.line()));
        }
    }
}
