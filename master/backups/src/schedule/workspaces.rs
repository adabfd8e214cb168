//! The workspaces of scheduled snapshots. Each snapshot has a file with the chunks that earlier
//! files lack, and that file stays for as long as a retained snapshot relies on it.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use caprock_jobs::record::trees::TreeRecord;
use caprock_master_state::config::BackupFlags;
use caprock_master_store::Store;
use futures::FutureExt;

use super::{BackupError, Series, remove_if_present};
use crate::workspaces::{self, Admit, ChunkName, EXTENSION, Plan, Unsaved, earlier_files, file_of};

const SHARED_FOR_MIN: Duration = Duration::from_secs(86_400);

/// Returns the files that have the workspaces of a snapshot, with its own last.
pub(super) fn needed_by(snapshot: &Path) -> io::Result<Vec<PathBuf>> {
    let own = file_of(snapshot);
    let mut files = earlier_files(&own)?;
    files.push(own);
    files.retain(|path| path.exists());
    Ok(files)
}

impl Series {
    /// Writes the file for the snapshot that will have this path.
    pub(super) async fn write_workspaces(
        &self,
        snapshot: &Path,
        trees: Vec<TreeRecord>,
        (store, flags): (&Arc<Store>, &BackupFlags),
    ) -> Result<Unsaved, BackupError> {
        if trees.is_empty() {
            return Ok(Unsaved::new());
        }
        let (series, path) = (self.clone(), file_of(snapshot));
        let partial = file_of(&self.partial());
        let (leftover, own) = (partial.clone(), path.clone());
        let previous = tokio::task::spawn_blocking(move || {
            remove_if_present(&leftover)?;
            let files = series.list()?.into_iter().map(|(_, it)| file_of(&it));
            io::Result::Ok(files.rev().find(|it| *it < own && it.exists()))
        });
        // The directory then never has more than two copies of a workspace.
        let interval = Duration::from_millis(flags.snapshot_interval_ms);
        let retained = interval.saturating_mul(flags.snapshot_retain);
        let plan = Plan {
            shared_for: retained.max(SHARED_FOR_MIN),
            path: partial.clone(),
            trees,
            previous: previous.await??,
        };
        let (series, judge) = (self.clone(), Arc::downgrade(store));
        let admit: Admit = Box::new(move |bytes| {
            let store = judge.upgrade();
            let store = store.ok_or_else(|| anyhow::anyhow!("the master is stopping"))?;
            series.count_workspaces(&store)?;
            Ok(store.admit_backup(&series.dir, bytes)?)
        });
        let fetch = |(owner, digest): ChunkName| {
            async move { anyhow::Ok(store.read_chunk(&owner, digest).await?) }.boxed()
        };
        let saved = workspaces::save(plan, admit, &fetch).await;
        let renamed = tokio::task::spawn_blocking(move || {
            let renamed = saved.and_then(|unsaved| fs::rename(&partial, path).map(|()| unsaved));
            remove_if_present(&partial)?;
            renamed
        });
        Ok(renamed.await??)
    }

    /// Returns this member's files of workspaces, including a partial one.
    fn workspace_files(&self) -> io::Result<Vec<PathBuf>> {
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut files = Vec::new();
        for entry in entries {
            let path = entry?.path();
            let snapshot = path.with_extension("");
            let name = snapshot.file_name().and_then(|it| it.to_str());
            let is_own = name.and_then(|it| self.time_of(it)).is_some();
            if path.extension().is_some_and(|it| it == EXTENSION)
                && (is_own || snapshot == self.partial())
            {
                files.push(path);
            }
        }
        Ok(files)
    }

    /// Deletes the files on which no snapshot relies.
    pub(super) fn prune_workspaces(&self) -> io::Result<()> {
        let mut needed = BTreeSet::new();
        for (_, snapshot) in self.list()? {
            needed.extend(needed_by(&snapshot)?);
        }
        let files = self.workspace_files()?;
        let mut unneeded = files.iter().filter(|it| !needed.contains(*it));
        unneeded.try_for_each(|path| remove_if_present(path))
    }

    /// Tells the store what the files occupy.
    pub(super) fn count_workspaces(&self, store: &Store) -> io::Result<()> {
        let mut bytes = 0;
        for path in self.workspace_files()? {
            bytes += fs::metadata(path)?.len();
        }
        store.count_backups(&self.dir, bytes);
        Ok(())
    }
}
