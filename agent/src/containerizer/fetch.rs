//! Fetches a container's URIs into its sandbox, in a process that runs as the container's user.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;

use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::error::Error;
use super::prepare::Prepared;
use super::state::Containerizer;
use crate::container::account::Account;
use crate::container::signal::signal_group;
use crate::fetcher::FetchSpec;
use crate::launcher::FETCH;
use crate::processes::Identity;

/// Maximum length of the fetcher's error message.
const FETCH_ERROR_MAX_BYTES: u64 = 4096;

/// A fetcher process. If its launch is cancelled, it is killed together with its Hadoop client.
pub(super) struct Fetcher(pub tokio::process::Child);

impl Drop for Fetcher {
    fn drop(&mut self) {
        // There is no ID once the process was reaped, so it cannot have been reused.
        if let Some(leader) = self.0.id() {
            signal_group(leader, Signal::KILL);
        }
    }
}

/// Returns the user of the fetcher. A Docker engine's client runs as the agent's user, who must not
/// write among the files of a workspace.
fn account_of(prepared: &Prepared) -> Option<&Account> {
    match &prepared.trees {
        Some(trees) => trees.place.account.as_ref(),
        None => prepared.launch_info.account.as_ref(),
    }
}

impl Containerizer {
    /// Returns when all URIs are fetched.
    pub(super) async fn fetch(&self, prepared: &Prepared) -> Result<(), Error> {
        if prepared.items.is_empty() {
            return Ok(());
        }
        let cache = self.settings().tools.fetcher_cache.clone();
        let Some(cache) = cache.filter(|_| prepared.items.iter().any(|item| item.cache)) else {
            return self.run_fetcher(prepared, None).await;
        };
        let directory = cache.directory_of(account_of(prepared), prepared.team.as_deref());
        let directory = directory.inspect_err(|error| {
            tracing::warn!(%error, "cannot use the fetcher cache; downloading directly");
        });
        let fetched = self.run_fetcher(prepared, directory.ok()).await;
        tokio::task::spawn_blocking(move || {
            if let Err(error) = cache.evict() {
                tracing::warn!(%error, "cannot evict files from the fetcher cache");
            }
        });
        fetched
    }

    async fn run_fetcher(&self, prepared: &Prepared, cache: Option<PathBuf>) -> Result<(), Error> {
        let failed = |error: io::Error| Error::io("fetch URIs", error);
        let protections = &self.settings().tools.protections;
        let spec = serde_json::to_vec(&FetchSpec {
            directory: prepared.launch_info.directory.clone(),
            items: prepared.items.clone(),
            frameworks_home: self.settings().frameworks_home.clone(),
            hadoop_home: self.settings().hadoop_home.clone(),
            account: account_of(prepared).cloned(),
            stall_timeout: self.settings().fetcher_stall_timeout,
            cache,
            hidden: protections.hidden_from_fetcher(prepared.launch_info.confinement),
        })
        .map_err(|error| failed(error.into()))?;
        let mut command = tokio::process::Command::from(self.launcher_command([FETCH.into()]));
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(prepared.stderr.try_clone().map_err(failed)?)
            .process_group(0);
        let mut fetcher = Fetcher(command.spawn().map_err(failed)?);
        let child = &mut fetcher.0;
        let leader = Identity::of_child(child).map_err(failed)?;
        let _recorded = self.settings().tools.helpers.guard(leader).await;
        if let Some(mut input) = child.stdin.take() {
            // If the child has exited already, its status reports why.
            let _ = input.write_all(&spec).await;
        }
        let mut cause = Vec::new();
        if let Some(output) = child.stdout.take() {
            output
                .take(FETCH_ERROR_MAX_BYTES)
                .read_to_end(&mut cause)
                .await
                .map_err(failed)?;
        }
        let status = child.wait().await.map_err(failed)?;
        if status.success() {
            return Ok(());
        }
        let cause = String::from_utf8_lossy(&cause);
        match cause.trim() {
            "" => Err(Error::FetcherExited(status)),
            cause => Err(Error::Reported(cause.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn dropped_fetcher_is_killed_with_its_children() {
        let mut command = tokio::process::Command::new("sh");
        command
            .args(["-c", "sleep 120 & echo; wait"])
            .stdout(Stdio::piped())
            .process_group(0);
        let mut fetcher = Fetcher(command.spawn().unwrap());
        let mut output = fetcher.0.stdout.take().unwrap();
        output.read_u8().await.unwrap();
        drop(fetcher);
        // The pipe closes only when both processes have exited.
        let closed = tokio::time::timeout(Duration::from_secs(60), output.read_u8()).await;
        assert!(closed.unwrap().is_err());
    }
}
