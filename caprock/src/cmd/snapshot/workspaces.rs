//! Saves and checks the workspaces that belong to a snapshot.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use caprock_client::Admin;
use caprock_master::offline::{self, Contents, SnapshotFile};
use caprock_master::rehearsal::Item;
use caprock_master::workspaces::{self, Catalog, ChunkName, Plan, Unsaved};
use futures::FutureExt;

use crate::block_on;
use crate::cli::SaveFlags;

/// Refuses a destination that would replace another file.
pub fn check_destination(flags: &SaveFlags) -> anyhow::Result<()> {
    let Some(path) = &flags.workspaces_file else {
        return Ok(());
    };
    ensure!(
        *path != flags.file && Some(path) != flags.key_file.as_ref() && path != Path::new("-"),
        "--workspaces-file must name a file of its own"
    );
    ensure!(
        !path.exists(),
        "{} already exists; choose another name",
        path.display()
    );
    Ok(())
}

/// Downloads the workspaces from the master at `source`. The snapshot is worth keeping even if this
/// fails.
pub fn save(source: &str, contents: &Contents, path: Option<&Path>) -> anyhow::Result<()> {
    let total = contents.workspaces.len();
    if total == 0 {
        return Ok(());
    }
    let Some(path) = path else {
        eprintln!(
            "warning: the workspaces of unfinished jobs were not saved: add --workspaces-file"
        );
        return Ok(());
    };
    let plan = Plan {
        path: path.with_added_extension(format!("{}.partial", std::process::id())),
        trees: contents.workspaces.clone(),
        previous: None,
        shared_for: Duration::ZERO,
    };
    let partial = plan.path.clone();
    let saved = block_on(Box::pin(download(source, plan)))?.and_then(|unsaved| {
        std::fs::rename(&partial, path)?;
        Ok(unsaved)
    });
    if partial.exists() {
        let removed = std::fs::remove_file(&partial);
        removed.with_context(|| format!("cannot remove {}", partial.display()))?;
    }
    let unsaved =
        saved.with_context(|| format!("the snapshot was saved, but {} was not", path.display()))?;
    if let Some((id, error)) = unsaved.first() {
        bail!(
            "the snapshot was saved, but without {} of its {total} workspaces, such as {id}: \
             {error:#}. See `caprock status`, and save another one",
            unsaved.len()
        );
    }
    eprintln!(
        "saved the workspaces of unfinished jobs to {}",
        path.display()
    );
    Ok(())
}

async fn download(source: &str, plan: Plan) -> anyhow::Result<Unsaved> {
    let chunks = &Admin::saved_chunks(source).await?;
    let fetch = |(owner, digest): ChunkName| {
        async move { anyhow::Ok(chunks.get(owner, digest.as_bytes()).await?) }.boxed()
    };
    Ok(workspaces::save(plan, Box::new(|_| Ok(())), &fetch).await?)
}

/// What a backup has of the workspaces that its snapshot names.
#[derive(Debug)]
pub struct Checked {
    /// The intact ones.
    pub items: Vec<Item>,
    /// Describes the others, if there are any.
    pub lack: Option<String>,
}

/// Reads and verifies every workspace.
pub fn check(file: &SnapshotFile, catalog: &Catalog) -> anyhow::Result<Checked> {
    let trees = offline::workspaces(file)?;
    let (mut items, mut errors) = (Vec::new(), Vec::new());
    for tree in &trees {
        match workspaces::verify(catalog, tree) {
            Ok(()) => items.push(Item {
                kind: "workspace",
                name: tree.id.to_string(),
                detail: format!("{} bytes of {}, verified", tree.size, tree.owner),
            }),
            Err(error) => errors.push(error),
        }
    }
    let lack = errors.first().map(|error| {
        let (lacking, total) = (errors.len(), trees.len());
        format!("the backup lacks {lacking} of {total} workspaces ({error:#})")
    });
    Ok(Checked { items, lack })
}
