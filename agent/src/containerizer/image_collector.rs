//! Deletes images that have been unused for `--image-gc-delay`, and all unused images when their
//! disk is nearly full (`--image-gc-config`).

use std::time::Duration;

use caprock_images::{Images, Name};
use caprock_process::supervise;
use caprock_proto::mesos::v1;

use super::error::Error;
use super::settings::{Settings, disk_usage};
use super::state::Containerizer;
use super::unused_images::collect;
use crate::config::ImageGc;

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
