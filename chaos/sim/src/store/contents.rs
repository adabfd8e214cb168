//! The trees of a simulation. Each follows from a name, so an oracle can tell which task has left
//! a tree. They have no bytes, and share some chunks.

use std::sync::Arc;

use caprock_model::tree::{Chunk, Digest, Manifest};

/// The number of different workspaces.
pub const WORKSPACES: usize = 4;
/// The number of versions of a service.
pub const RELEASES: usize = 14;

fn tree(names: &[&str]) -> Arc<Manifest> {
    let chunk = |name: &&str| {
        let digest = Digest::of(name.as_bytes());
        let size = (1 + u32::from(digest.0[0])) << 10;
        Chunk { digest, size }
    };
    let chunks = names.iter().map(chunk).collect();
    Arc::new(Manifest { chunks })
}

pub fn workspace(number: usize) -> Arc<Manifest> {
    tree(&["sources", &format!("edit {number}"), "data", "sources"])
}

/// Returns the workspace of a service's version.
pub fn release(number: usize) -> Arc<Manifest> {
    let [code, assets] = ["code", "assets"].map(|part| format!("{part} of release {number}"));
    tree(&[&code, "data", &assets])
}

/// Returns a workspace that no job uses.
pub fn draft(number: u64) -> Arc<Manifest> {
    let [first, second] = ["first", "second"].map(|part| format!("{part} of draft {number}"));
    tree(&[&first, "data", &second])
}

/// Returns the results of a task. One in ten leaves none.
pub fn files(task: &str) -> Option<Arc<Manifest>> {
    let has_files = Digest::of(task.as_bytes()).0[0] >= 26;
    has_files.then(|| tree(&["data", &format!("files of {task}")]))
}

/// Returns the number of files in the results of a task.
pub fn file_count(task: &str) -> u64 {
    1 + u64::from(Digest::of(task.as_bytes()).0[1] % 3)
}

pub fn logs(task: &str) -> Arc<Manifest> {
    tree(&[&format!("logs of {task}")])
}
