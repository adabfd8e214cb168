//! Puts the workspace and the inputs of a task into its sandbox, while their chunks arrive.

use std::collections::VecDeque;
use std::io;
use std::process::Stdio;

use caprock_model::job_task::InputLinks;
use tokio::io::AsyncWriteExt;
use tokio::process::ChildStdin;

use super::container_config::Trees;
use super::error::Error;
use super::state::Containerizer;
use crate::container::trees::{Action, Incoming, Work, line_of};
use crate::store::Source;

/// How many chunks of a tree are requested before the one that is being unpacked.
const READ_AHEAD: usize = 6;

impl Containerizer {
    /// Returns the patterns for [`super::sandbox_ignore`].
    pub(super) async fn unpack_trees(&self, trees: &Trees) -> Result<Vec<String>, Error> {
        let downloads = &self.shared.store.downloads;
        let transfers = &trees.transfers;
        let mut all = Vec::from_iter(transfers.workspace.map(|tree| (String::new(), tree)));
        let mut links = InputLinks::default();
        if transfers.has_inputs {
            let inputs = downloads.inputs(&trees.task).await?;
            all.extend(inputs.trees);
            links = inputs.links;
        }
        if all.is_empty() {
            return Ok(Vec::new());
        }
        let work = Work {
            place: trees.place.clone(),
            action: Action::Unpack {
                links,
                seen_at: trees.seen_at.clone(),
            },
        };
        let process = self.start_tree_process(&work, Stdio::piped()).await;
        let mut process = process.map_err(cannot_unpack)?;
        let mut sent = Ok(());
        for (path, tree) in all {
            let source = Source {
                task: trees.task.clone(),
                owner: transfers.owner.clone(),
                tree,
            };
            sent = self.send_tree(&source, path, &mut process.input).await;
            if sent.is_err() {
                break;
            }
        }
        downloads.trim();
        // The process must have exited before a repeated launch empties the sandbox.
        let finished = process.output().await;
        if let Err(error @ Error::Store(_)) = sent {
            return Err(error);
        }
        // If the process has failed, its message says more than the broken pipe.
        let output = finished.map_err(cannot_unpack)?.map_err(Error::Reported)?;
        sent?;
        serde_json::from_slice(&output).map_err(|error| cannot_unpack(error.into()))
    }

    async fn send_tree(
        &self,
        source: &Source,
        path: String,
        input: &mut ChildStdin,
    ) -> Result<(), Error> {
        let downloads = &self.shared.store.downloads;
        let manifest = downloads.manifest(source).await?;
        let (path, size) = (path.into(), manifest.size());
        let line = line_of(&Incoming { path, size }).map_err(cannot_unpack)?;
        input.write_all(&line).await.map_err(cannot_unpack)?;
        let (mut chunks, mut requested) = (manifest.chunks.into_iter(), VecDeque::new());
        loop {
            while requested.len() < READ_AHEAD
                && let Some(chunk) = chunks.next()
            {
                requested.push_back(downloads.request(source, chunk.digest));
            }
            let Some(next) = requested.pop_front() else {
                return Ok(());
            };
            let copied = downloads.copy(source, next, &mut *input).await?;
            copied.map_err(cannot_unpack)?;
        }
    }
}

fn cannot_unpack(error: io::Error) -> Error {
    Error::io("unpack the workspace or an input", error)
}
