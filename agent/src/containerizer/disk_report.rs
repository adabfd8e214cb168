//! Measures on request what occupies the disk of the work directory.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;
use std::{fs, io};

use caprock_agent_core::view::AgentView;
use caprock_images::Images;
use caprock_model::disk_usage::{DiskUsage, Entry, Kind};
use caprock_model::owner::RunOwner;
use rustix::fs::{StatVfs, statvfs};

use super::disk;
use super::state::Containerizer;
use crate::container::ledger;
use crate::container::run_dir::RunDir;
use crate::container::stored_owner;
use crate::fetcher::cache::Cache;
use crate::volumes;

/// A measurement reads every directory. It is reused for this many times its duration, so that
/// readers cannot keep the disk busy.
const REUSE_FACTOR: u32 = 10;

impl Containerizer {
    /// Returns a recent measurement. Only one runs at a time, and it is completed for later callers
    /// if its own caller stops waiting.
    pub async fn report_disk(&self, view: Arc<AgentView>) -> io::Result<Arc<DiskUsage>> {
        let mut last = Arc::clone(&self.shared.disk_report).lock_owned().await;
        if let Some((usage, _)) = last.as_ref().filter(|(_, until)| Instant::now() < *until) {
            return Ok(Arc::clone(usage));
        }
        let this = self.clone();
        let measure = move || {
            let started = Instant::now();
            let usage = Arc::new(this.measure_disk(&view)?);
            let until = Instant::now() + started.elapsed() * REUSE_FACTOR;
            *last = Some((Arc::clone(&usage), until));
            Ok(usage)
        };
        tokio::task::spawn_blocking(measure).await?
    }

    fn measure_disk(&self, view: &AgentView) -> io::Result<DiskUsage> {
        let (work_dir, tools) = (&self.settings().work_dir, &self.settings().tools);
        let (disk, device) = (statvfs(work_dir)?, fs::metadata(work_dir)?.dev());
        let size_on_disk = |dir: &Path| match fs::metadata(dir).is_ok_and(|it| it.dev() == device) {
            true => size_of(dir),
            false => 0,
        };
        let mut entries = self.measure_sandboxes(view, &disk)?;
        for volume in volumes::list(work_dir)? {
            let bytes = size_on_disk(&volumes::path_of(work_dir, &volume)?);
            entries.push(Entry {
                name: Some(volume.id),
                role: Some(volume.role),
                ..Entry::new(Kind::Volume, bytes)
            });
        }
        let images = tools.images.iter().map(Images::dir);
        entries.extend(images.map(|dir| Entry::new(Kind::Images, size_on_disk(dir))));
        let downloads = tools.fetcher_cache.iter().map(Cache::dir);
        entries.extend(downloads.map(|dir| Entry::new(Kind::Downloads, size_on_disk(dir))));

        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        let used = bytes(disk.f_blocks.saturating_sub(disk.f_bfree));
        let known = entries.iter().map(|it| it.bytes).sum();
        entries.push(Entry::new(Kind::Other, used.saturating_sub(known)));
        let free_bytes = bytes(disk.f_bavail);
        Ok(DiskUsage {
            total_bytes: used.saturating_add(free_bytes),
            free_bytes,
            entries,
        })
    }

    fn measure_sandboxes(&self, view: &AgentView, disk: &StatVfs) -> io::Result<Vec<Entry>> {
        let running = self.used_by_executors(disk);
        let owners = view.runs().map(|run| (&run.container, run.owner.as_ref()));
        let owners: BTreeMap<_, _> = owners.collect();
        let mut entries = Vec::new();
        let short = ledger::sandboxes(&self.settings().work_dir);
        let mut sandboxes = BTreeMap::from_iter(short.map(|it| (it.container, it.sandbox)));
        for container in RunDir::list(&self.settings().containers_dir())? {
            if let Some(sandbox) = self.run_dir(&container).sandbox() {
                sandboxes.insert(container, sandbox);
            }
        }
        for (container, sandbox) in sandboxes {
            let mut entry = match running.get(&container) {
                Some(space) => Entry::new(Kind::Task, space.bytes),
                None => Entry::new(Kind::FinishedTask, size_of(&sandbox)),
            };
            entry.name = Some(
                executor_of(&sandbox)
                    .unwrap_or(container.as_str())
                    .to_owned(),
            );
            let known = owners.get(&container).copied().flatten().cloned();
            if let Some(RunOwner { team, user }) = known.or_else(|| stored_owner::read(&sandbox)) {
                (entry.team, entry.user) = (team, Some(user));
            }
            entries.push(entry);
        }
        Ok(entries)
    }
}

/// What cannot be read is left out, and so counts as other files.
fn size_of(dir: &Path) -> u64 {
    disk::measure([dir.to_owned()].into_iter()).0.bytes
}

/// Returns the executor of a sandbox, whose path ends with `EXECUTOR/runs/CONTAINER`.
fn executor_of(sandbox: &Path) -> Option<&str> {
    let runs = sandbox.parent().filter(|it| it.ends_with("runs"))?;
    runs.parent()?.file_name()?.to_str()
}
