//! Returns saved workspaces to the store, through the directory `import` in the data directory.
//!
//! A restore puts a file there, because it does not know the master's `--store-dir`. An operator
//! may do the same at any time, for example after a recovery of the quorum.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::EXTENSION;
use super::file::{Catalog, Writer};
use crate::BackupTask;

const DIRECTORY: &str = "import";
const POLL: Duration = Duration::from_secs(2);

/// Copies the intact chunks of a backup into a data directory.
pub(crate) fn prepare(catalog: &Catalog, data_dir: &Path) -> io::Result<()> {
    if catalog.places.is_empty() {
        return Ok(());
    }
    let dir = data_dir.join(DIRECTORY);
    DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    let path = dir.join("restored").with_extension(EXTENSION);
    // An earlier attempt at this restore may have left one.
    if path.exists() {
        fs::remove_file(&path)?;
    }
    let mut writer = Writer::create(&path, &[])?;
    for name in catalog.places.keys() {
        if let Some(data) = catalog.read(name) {
            writer.add(name, &data)?;
        }
    }
    writer.finish()?;
    File::open(dir)?.sync_all()
}

/// Imports and deletes the files that appear, until the task is aborted.
pub(crate) async fn run(task: Arc<BackupTask>) {
    let dir = task.published.config().data_dir.join(DIRECTORY);
    let mut reported = BTreeSet::<PathBuf>::new();
    loop {
        let paths = waiting(&dir).await;
        // A file that has failed must not keep tasks waiting for ever.
        let is_new = paths.iter().any(|path| !reported.contains(path));
        task.trees.set_importing(is_new);
        for path in paths {
            match import(&task, &path).await {
                Ok(()) => tracing::info!(path = %path.display(), "workspaces imported"),
                Err(error) if reported.insert(path.clone()) => tracing::warn!(
                    path = %path.display(),
                    error = format!("{error:#}"),
                    "cannot import workspaces; retrying"
                ),
                Err(_) => {}
            }
        }
        task.trees.set_importing(false);
        tokio::time::sleep(POLL).await;
    }
}

async fn waiting(dir: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    // The directory usually does not exist.
    if let Ok(mut entries) = tokio::fs::read_dir(dir).await {
        while let Ok(Some(entry)) = entries.next_entry().await {
            paths.push(entry.path());
        }
    }
    paths.retain(|path| path.extension().is_some_and(|it| it == EXTENSION));
    paths
}

async fn import(task: &BackupTask, path: &Path) -> anyhow::Result<()> {
    let opened = path.to_owned();
    let catalog = tokio::task::spawn_blocking(move || {
        let mut catalog = Catalog::default();
        catalog.add(&opened);
        Arc::new(catalog)
    });
    let catalog = catalog.await?;
    // The file may still be being copied.
    ensure!(catalog.problems.is_empty(), catalog.why_absent());
    for name in catalog.places.keys() {
        let (source, wanted) = (Arc::clone(&catalog), name.clone());
        match tokio::task::spawn_blocking(move || source.read(&wanted)).await? {
            Some(data) => (task.trees.restore_chunk(&name.0, name.1, data.into())).await?,
            None => tracing::warn!(digest = %name.1, "skipping a damaged chunk of a backup"),
        }
    }
    let removed = tokio::fs::remove_file(path).await;
    removed.context("cannot delete the imported file")
}
