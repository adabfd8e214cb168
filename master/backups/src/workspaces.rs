//! The third file of a backup, which has the workspaces of the snapshot's unfinished jobs.
//!
//! A snapshot only names them. `file` is the format, `save` writes a file, and `import` returns the
//! chunks to the store of a master. Results are not saved, like the data in volumes.

mod file;
pub(crate) mod import;
mod save;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context;
use caprock_jobs::record::trees::TreeRecord;
use caprock_model::tree::{Digest, Manifest};

pub use file::Catalog;
pub(crate) use file::earlier_files;
pub use save::{Admit, Fetch, Plan, Unsaved, save};

pub(crate) const EXTENSION: &str = "workspaces";

/// The owner of a chunk, and its digest.
pub type ChunkName = (String, Digest);

/// Returns the file that belongs to a snapshot.
pub fn file_of(snapshot: &Path) -> PathBuf {
    snapshot.with_added_extension(EXTENSION)
}

/// Returns the chunks that a manifest lists, each once, with their sizes.
fn chunks_of(tree: &TreeRecord, manifest: &[u8]) -> anyhow::Result<BTreeSet<(ChunkName, u64)>> {
    let chunks = Manifest::decode(manifest)?.chunks.into_iter();
    let named = chunks.map(|it| ((tree.owner.clone(), it.digest), u64::from(it.size)));
    Ok(named.collect())
}

fn manifest_of(tree: &TreeRecord) -> ChunkName {
    (tree.owner.clone(), tree.id.0)
}

/// Reads and verifies a whole workspace.
///
/// # Errors
/// Fails if a chunk is absent or damaged.
pub fn verify(catalog: &Catalog, tree: &TreeRecord) -> anyhow::Result<()> {
    let read = |name: &ChunkName| catalog.read(name).with_context(|| catalog.why_absent());
    for (name, _) in chunks_of(tree, &read(&manifest_of(tree))?)? {
        read(&name)?;
    }
    Ok(())
}
