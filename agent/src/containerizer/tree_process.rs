//! Runs the process that unpacks or packs the trees of a task.

use std::io;
use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::{ChildStdin, Command};

use super::fetch::Fetcher;
use super::state::Containerizer;
use crate::container::trees::{Work, line_of};
use crate::helpers::Guard;
use crate::launcher::TREES;
use crate::processes::Identity;

/// A process that has received its work. It is killed when this is dropped.
pub(super) struct TreeProcess {
    child: Fetcher,
    pub input: ChildStdin,
    _recorded: Guard,
}

impl TreeProcess {
    /// Waits for the process. The inner error is its message, and the outer one says that it could
    /// not do its work, for example because it was killed.
    pub async fn finish(self) -> io::Result<Result<(), String>> {
        Ok(self.output().await?.map(drop))
    }

    /// Works like [`TreeProcess::finish`], and returns the output, if that is piped.
    pub async fn output(self) -> io::Result<Result<Vec<u8>, String>> {
        let Self {
            mut child,
            input,
            _recorded,
        } = self;
        drop(input);
        let (mut output, mut message) = (Vec::new(), Vec::new());
        if let Some(mut printed) = child.0.stdout.take() {
            tokio::io::copy(&mut printed, &mut output).await?;
        }
        if let Some(mut errors) = child.0.stderr.take() {
            tokio::io::copy(&mut errors, &mut message).await?;
        }
        let status = child.0.wait().await?;
        match status.code() {
            Some(0) => Ok(Ok(output)),
            Some(_) => Ok(Err(String::from_utf8_lossy(&message).trim().to_owned())),
            None => Err(io::Error::other(format!("its process ended with {status}"))),
        }
    }
}

impl Containerizer {
    pub(super) async fn start_tree_process(
        &self,
        work: &Work,
        output: Stdio,
    ) -> io::Result<TreeProcess> {
        let mut command = Command::from(self.launcher_command([TREES.into()]));
        command.stdin(Stdio::piped()).stdout(output);
        command.stderr(Stdio::piped()).process_group(0);
        let mut child = Fetcher(command.spawn()?);
        // The reader of `output` sees its end only once this copy is closed.
        drop(command);
        let identity = Identity::of_child(&child.0)?;
        let recorded = self.settings().tools.helpers.guard(identity).await;
        let mut input = child.0.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        input.write_all(&line_of(work)?).await?;
        Ok(TreeProcess {
            child,
            input,
            _recorded: recorded,
        })
    }
}
