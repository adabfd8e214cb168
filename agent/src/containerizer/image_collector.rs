//! Deletes images that have been unused for `--image-gc-delay`, and all unused images when their
//! disk is nearly full (`--image-gc-config`).

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use caprock_images::{Images, Name};
use caprock_process::supervise;
use caprock_proto::mesos::v1;

use super::error::Error;
use super::settings::{Settings, disk_usage};
use super::state::Containerizer;
use crate::config::ImageGc;
use crate::container::run_dir::RunDir;

/// The maximum interval between collections.
const INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Starts the background task.
pub(super) fn start(settings: &Settings) {
    let Ok(images) = settings.tools.images.clone() else {
        return;
    };
    let containers_dir = settings.containers_dir();
    let duration = |milliseconds| Duration::from_millis(u64::try_from(milliseconds).unwrap_or(0));
    let unused_for = duration(settings.image_gc_delay.0);
    let policy = settings.image_gc.clone();
    let mut interval = INTERVAL.min(unused_for.max(Duration::from_secs(1)));
    if let Some(policy) = &policy {
        interval = interval.min(duration(policy.interval.0));
    }
    tokio::spawn(supervise::essential("image cleanup", async move {
        loop {
            tokio::time::sleep(interval).await;
            let is_low = policy
                .as_ref()
                .is_some_and(|policy| is_low(&images, policy));
            let unused_for = if is_low { Duration::ZERO } else { unused_for };
            let kept = policy.as_ref().map(|policy| policy.excluded.as_slice());
            let kept = kept.unwrap_or_default();
            let collected = collect(&images, containers_dir.clone(), unused_for, kept).await;
            if let Err(error) = collected {
                tracing::warn!(%error, "cannot delete unused images");
            }
        }
    }));
}

/// Returns whether the image disk has less free space than the configured headroom.
fn is_low(images: &Images, policy: &ImageGc) -> bool {
    disk_usage(images.dir()).is_ok_and(|used| used > 1.0 - policy.headroom)
}

impl Containerizer {
    /// Frees space on a disk that is running low, so that the agent returns to service. Unused
    /// images are deleted only if their own disk is low.
    pub async fn reclaim_disk(&self, is_low: impl Fn(&Path) -> bool + Send + Sync + 'static) {
        let images = self.settings().tools.images.as_ref();
        let has_low_images = images.is_ok_and(|it| is_low(it.dir()));
        self.shared.collector.hurry(Arc::new(is_low));
        if has_low_images && let Err(error) = self.prune_images(&[]).await {
            tracing::warn!(%error, "cannot delete unused images");
        }
    }

    /// Deletes all unused images except those in `kept`. If that is empty, the images that
    /// `--image-gc-config` excludes are kept.
    pub async fn prune_images(&self, kept: &[v1::Image]) -> Result<(), Error> {
        let Ok(images) = &self.settings().tools.images else {
            return Ok(());
        };
        let names = kept.iter().filter_map(|image| image.docker.as_ref());
        let names: Result<Vec<Name>, _> = names.map(|docker| docker.name.parse()).collect();
        let mut names = names?;
        if let Some(policy) = self
            .settings()
            .image_gc
            .as_ref()
            .filter(|_| kept.is_empty())
        {
            names.clone_from(&policy.excluded);
        }
        let containers_dir = self.settings().containers_dir();
        collect(images, containers_dir, Duration::ZERO, &names)
            .await
            .map_err(|error| Error::io("prune images", error))
    }
}

async fn collect(
    images: &Images,
    containers_dir: PathBuf,
    unused_for: Duration,
    kept: &[Name],
) -> io::Result<()> {
    let in_use = move || layers_in_use(&containers_dir);
    let collected = images.collect(in_use, unused_for, kept).await?;
    if collected.images > 0 {
        let (images, megabytes) = (collected.images, collected.bytes >> 20);
        tracing::info!(images, megabytes, "deleted unused images");
    }
    Ok(())
}

/// Returns the layers of all containers, including those that a previous agent started.
fn layers_in_use(containers_dir: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    let all = RunDir::list(containers_dir)?;
    let mut open: Vec<RunDir> = all
        .iter()
        .map(|one| RunDir::new(containers_dir, one))
        .collect();
    while let Some(run) = open.pop() {
        if let Some(record) = run.bundle()? {
            found.extend(record.layers);
        }
        open.extend(run.names_below().iter().map(|name| run.below(name)));
    }
    Ok(found)
}
