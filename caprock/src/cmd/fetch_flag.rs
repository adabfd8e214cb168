//! Checks the URIs that an agent is asked to fetch.

use std::path::Path;

/// Refuses a URI that can only mean a path of this machine. Other relative paths are below an
/// agent's `--frameworks-home`, and no agent fetches a directory.
pub fn check(uri: &str) -> anyhow::Result<()> {
    let path = Path::new(uri);
    let is_here = path.starts_with(".") || path.starts_with("..") || path.exists();
    let is_local = path.is_dir() || (path.is_relative() && is_here);
    anyhow::ensure!(
        !is_local,
        "cannot fetch '{uri}', because an agent would look for it on its own machine: send your \
         files with 'caprock job submit --workspace DIRECTORY', or 'workspace:' in a job file"
    );
    Ok(())
}
