//! Runs the command of a check, and kills its processes if the check is stopped or times out.

use std::io;
use std::process::{ExitStatus, Stdio};

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::runtime::Handle;

use super::output::Output;
use crate::container::command_tree::{CommandTree, Reach};
use crate::containerizer::enclosures::Enclosure;
use crate::containerizer::exec::{Check, Place, remove_files};
use crate::helpers::{Helpers, Record};
use crate::processes::Identity;

/// The maximum length of the line with a PID.
const PID_BYTES_MAX: u64 = 16;

/// What must be cleaned up after a check.
struct Started {
    place: Place,
    /// The next check must not get the enclosure while this one is being killed.
    _enclosure: Option<Enclosure>,
    tree: Option<(CommandTree, Record)>,
    /// The command's PID in the container of a Docker engine.
    inner_pid: Option<u32>,
    has_exited: bool,
}

/// Cleans up on a blocking thread when it is dropped.
struct Guard(Option<Started>);

impl Drop for Guard {
    fn drop(&mut self) {
        // If the runtime is gone, the agent is exiting and the next one cleans up.
        if let (Some(started), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            let handle = runtime.clone();
            runtime.spawn_blocking(move || started.clean_up(&handle));
        }
    }
}

/// Runs a check. With `keeps_output`, it also returns the end of the output.
pub async fn run(
    check: Check,
    helpers: Helpers,
    keeps_output: bool,
) -> io::Result<(ExitStatus, String)> {
    let piped_if = |is_piped| {
        if is_piped {
            Stdio::piped()
        } else {
            Stdio::null()
        }
    };
    let prints_pid = matches!(
        check.place,
        Place::Engine {
            prints_pid: true,
            ..
        }
    );
    let mut command = Command::from(check.command);
    command
        .stdin(piped_if(matches!(check.place, Place::Plain(_))))
        .stdout(piped_if(prints_pid))
        .stderr(Stdio::null());
    let cgroup = check.enclosure.as_ref().map(|it| it.path.clone());
    let mut guard = Guard(None);
    let started = guard.0.insert(Started {
        place: check.place,
        _enclosure: check.enclosure,
        tree: None,
        inner_pid: None,
        has_exited: false,
    });
    let mut output = None;
    if keeps_output {
        let (reader, writer) = Output::open()?;
        if !prints_pid {
            command.stdout(writer.try_clone()?);
        }
        command.stderr(writer);
        output = Some(reader);
    }
    let mut child = command.spawn()?;
    // This closes the agent's copies of the pipe's writing end.
    drop(command);
    let mut tree = CommandTree::new(Identity::of_child(&child)?, Reach::All);
    (tree.is_inside, tree.cgroup) = (check.runs_apart, cgroup);
    let (record, written) = helpers.record(tree.clone());
    started.tree = Some((tree, record));
    if let (Place::Plain(input), Some(mut stdin)) = (&started.place, child.stdin.take()) {
        written.await;
        // If the child has exited already, its status reports why.
        let _ = stdin.write_all(input).await;
    }
    started.inner_pid = read_pid(&mut child).await?;
    let (status, output) = match output {
        Some(output) => output.read_until(child.wait()).await?,
        None => (child.wait().await, String::new()),
    };
    let status = status?;
    started.has_exited = true;
    Ok((status, output))
}

async fn read_pid(child: &mut Child) -> io::Result<Option<u32>> {
    let Some(output) = child.stdout.as_mut() else {
        return Ok(None);
    };
    let mut line = Vec::new();
    let mut output = BufReader::new(output.take(PID_BYTES_MAX));
    output.read_until(b'\n', &mut line).await?;
    Ok(String::from_utf8_lossy(&line).trim().parse().ok())
}

impl Started {
    fn clean_up(self, runtime: &Handle) {
        if let (Place::Engine { container, .. }, Some(pid)) = (&self.place, self.inner_pid)
            && !self.has_exited
            && let Some(shell) = runtime.block_on(container.process(pid))
        {
            let mut tree = CommandTree::new(shell, Reach::All);
            tree.is_inside = true;
            tree.kill_recorded();
        }
        if let Some((tree, record)) = self.tree {
            match (self.has_exited, &self.place) {
                (false, _) => tree.kill(),
                (true, Place::Plain(_)) => tree.kill_rest(),
                // In a container, each process that is killed after its parent would stay a zombie.
                (true, Place::Inside(_) | Place::Engine { .. }) => {}
            }
            record.remove();
        }
        if let Place::Inside(run) = &self.place {
            remove_files(run);
        }
    }
}
