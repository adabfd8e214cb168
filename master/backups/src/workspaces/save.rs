//! Writes a file of workspaces, without the chunks that the previous backup has.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use caprock_jobs::record::trees::TreeRecord;
use caprock_model::tree::{Digest, TreeId};
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use super::file::{Catalog, Writer};
use super::{ChunkName, chunks_of, manifest_of};

/// A restore opens all files of a backup, so their number is limited.
const EARLIER_FILES_MAX: usize = 64;

/// Gets a chunk from the store.
pub type Fetch<'a> = &'a (dyn Fn(ChunkName) -> BoxFuture<'a, anyhow::Result<Bytes>> + Sync);
/// Decides whether this many more bytes may be written.
pub type Admit = Box<dyn Fn(u64) -> anyhow::Result<()> + Send>;
/// The workspaces that could not be saved, each with the reason.
pub type Unsaved = Vec<(TreeId, anyhow::Error)>;

type Source<'a> = &'a dyn Fn(&ChunkName) -> anyhow::Result<Bytes>;

/// What to write.
#[derive(Debug)]
pub struct Plan {
    /// The new file.
    pub path: PathBuf,
    pub trees: Vec<TreeRecord>,
    /// The file of the previous backup in the same directory, whose chunks may be shared.
    pub previous: Option<PathBuf>,
    /// The age beyond which no file is relied on. A site that expires its copies by their age would
    /// otherwise delete a file that even the newest backup needs.
    pub shared_for: Duration,
}

/// Writes all workspaces that are available and admitted. One that is not does not keep the others
/// from being saved.
///
/// # Errors
/// Fails if the file cannot be written. The caller removes it.
pub async fn save(plan: Plan, admit: Admit, fetch: Fetch<'_>) -> io::Result<Unsaved> {
    // The thread gets its chunks through this future, so it stops when the future is dropped.
    let (requests, mut inbox) = mpsc::channel(1);
    let writing = tokio::task::spawn_blocking(move || {
        let source = |name: &ChunkName| {
            let (reply, answer) = oneshot::channel::<anyhow::Result<Bytes>>();
            let sent = requests.blocking_send((name.clone(), reply));
            sent.map_err(|_| anyhow!("the backup was interrupted"))?;
            let data = answer.blocking_recv()??;
            ensure!(Digest::of(&data) == name.1, "a chunk arrived damaged");
            Ok(data)
        };
        write(&plan, &admit, &source)
    });
    while let Some((name, reply)) = inbox.recv().await {
        // This fails only if the thread has panicked, which is reported below.
        drop(reply.send(fetch(name).await));
    }
    writing.await?
}

fn write(plan: &Plan, admit: &Admit, source: Source<'_>) -> io::Result<Unsaved> {
    let previous = plan.previous.as_deref().map(Catalog::open);
    let previous = previous.unwrap_or_default();
    let get = |name: &ChunkName| match previous.read(name) {
        Some(data) => Ok(Bytes::from(data)),
        None => source(name),
    };
    let (mut unsaved, mut listed) = (Unsaved::new(), Vec::new());
    for tree in &plan.trees {
        let name = manifest_of(tree);
        let chunks = get(&name).and_then(|manifest| {
            let mut chunks = chunks_of(tree, &manifest)?;
            chunks.insert((name, manifest.len() as u64));
            Ok(chunks)
        });
        match chunks {
            Ok(chunks) => listed.push((tree.id, chunks)),
            Err(error) => unsaved.push((tree.id, error)),
        }
    }
    let wanted = listed.iter().flat_map(|(_, chunks)| chunks);
    let wanted = wanted.map(|(name, _)| name).collect();
    let (earlier, mut saved) = share(&previous, &wanted, plan.shared_for);
    let mut writer = Writer::create(&plan.path, &earlier)?;
    for (id, mut chunks) in listed {
        chunks.retain(|(name, _)| !saved.contains(name));
        let size: u64 = chunks.iter().map(|(_, size)| size).sum();
        if size > 0
            && let Err(error) = admit(size)
        {
            unsaved.push((id, error));
            continue;
        }
        for (name, _) in chunks {
            match get(&name).context("cannot read it from the store") {
                Ok(data) => writer.add(&name, &data)?,
                Err(error) => {
                    unsaved.push((id, error));
                    break;
                }
            }
            saved.insert(name);
        }
    }
    writer.finish()?;
    Ok(unsaved)
}

/// Chooses the earlier files to rely on, and returns their names and their intact chunks. A file
/// that is mostly outdated is left out, so that one small chunk does not keep a large file.
fn share(
    previous: &Catalog,
    wanted: &BTreeSet<&ChunkName>,
    age_max: Duration,
) -> (Vec<String>, BTreeSet<ChunkName>) {
    let mut files = BTreeMap::<usize, (u64, u64, Vec<&ChunkName>)>::new();
    for (name, place) in &previous.places {
        let (total, useful, names) = files.entry(place.file).or_default();
        *total += u64::from(place.size);
        if wanted.contains(name) && previous.read(name).is_some() {
            *useful += u64::from(place.size);
            names.push(name);
        }
    }
    let mut files = Vec::from_iter(files);
    let is_recent = |file: usize| {
        let written = previous.files[file]
            .1
            .metadata()
            .and_then(|it| it.modified());
        written.is_ok_and(|at| at.elapsed().unwrap_or_default() < age_max)
    };
    files.retain(|(file, (total, useful, _))| 2 * useful >= *total && is_recent(*file));
    files.sort_by_key(|(_, (_, useful, _))| std::cmp::Reverse(*useful));
    files.truncate(EARLIER_FILES_MAX);
    files.sort_by_key(|(file, _)| *file);
    let (mut earlier, mut shared) = (Vec::new(), BTreeSet::new());
    for (file, (_, _, names)) in files {
        let name = previous.files[file].0.file_name().unwrap_or_default();
        earlier.push(name.to_string_lossy().into_owned());
        shared.extend(names.into_iter().cloned());
    }
    (earlier, shared)
}
