//! Limits the copy of a whole sandbox to what its task has written.

use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use caprock_jobs::Spec;
use caprock_master_store::Store;
use caprock_model::job_task::{INDEX_LINKS, INPUTS_DIRECTORY};
use caprock_model::tree::TreeId;
use caprock_trees::changes::Given;
use caprock_trees::download::{self, Visit};
use tokio::runtime::Handle;

use super::stored::StoredReader;

/// What one request leaves out of each sandbox.
pub(super) struct Changes {
    is_whole_sandbox: bool,
    /// With its owner.
    workspace: Option<(String, TreeId)>,
    added: Vec<PathBuf>,
    /// It is listed when the first sandbox is read.
    given: Option<Given<StoredReader>>,
}

impl Changes {
    pub fn of(spec: &Spec, path: &str) -> Self {
        let plain = |path: &str| -> PathBuf {
            let parts = Path::new(path).components();
            parts.filter(|it| *it != Component::CurDir).collect()
        };
        let of_inputs = [INPUTS_DIRECTORY, INDEX_LINKS].into_iter();
        let of_inputs = of_inputs.filter(|_| !spec.inputs.is_empty());
        let added = spec.files.keys().map(String::as_str).chain(of_inputs);
        let owner = spec.sources.as_ref().map(|it| it.owner.clone());
        Self {
            is_whole_sandbox: plain(path.trim_start_matches('/')).as_os_str().is_empty(),
            workspace: owner.zip(spec.workspace_tree()),
            added: added.map(plain).collect(),
            given: None,
        }
    }

    /// Reads the archive of a sandbox, or of a path in it. This blocks.
    pub fn read(
        &mut self,
        (store, runtime): (&Arc<Store>, &Handle),
        archive: &mut dyn Read,
        add: Visit<'_>,
    ) -> io::Result<()> {
        if !self.is_whole_sandbox {
            return download::read(archive, add);
        }
        let given = match self.given.take() {
            Some(given) => given,
            None => self.list(store, runtime).map_err(|error| {
                io::Error::other(format!(
                    "cannot tell its own files from those of its workspace ({error}): name the \
                     paths to copy"
                ))
            })?,
        };
        let given = self.given.insert(given);
        download::read(archive, &mut |item, content| {
            given.pass_on(item, content, &mut *add)
        })
    }

    fn list(&self, store: &Arc<Store>, runtime: &Handle) -> io::Result<Given<StoredReader>> {
        let open = |(owner, tree): &(String, TreeId)| {
            runtime.block_on(Box::pin(StoredReader::open(store, owner, *tree)))
        };
        let workspace = self.workspace.as_ref().map(open).transpose()?;
        Given::new(workspace, self.added.clone())
    }
}
