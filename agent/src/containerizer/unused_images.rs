//! Deletes the images that no container uses.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use caprock_images::{Images, Name};

use crate::container::run_dir::RunDir;

/// Deletes the images that have been unused for this long, except those in `kept`.
pub(super) async fn collect(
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
