//! Runs a container through an OCI runtime.

use caprock_runtime::Bundle;

use super::error::Error;
use super::group::Group;
use super::terminal::Terminal;

/// The state that the launcher keeps until the container exits.
#[derive(Debug)]
pub(super) struct Running {
    bundle: Bundle,
    terminal: Option<Terminal>,
}

/// Starts the container and returns its main PID, which is a child of this subreaper.
pub(super) fn start(mut bundle: Bundle, group: Option<&Group>) -> Result<(u32, Running), Error> {
    let is_in_group = bundle.is_in_group;
    // Here the runtime moves the container into its cgroup. The task's own score takes precedence.
    if let Some(group) = group.filter(|_| !is_in_group)
        && bundle.container.oom_score_adj.is_none()
    {
        bundle.container.oom_score_adj = group.oom_score()?;
    }
    let devices = bundle.prepare()?;
    let start = || match bundle.container.terminal {
        None => Ok((bundle.create_and_start()?, None)),
        Some(_) => start_at_terminal(&bundle),
    };
    let started = match group.filter(|_| is_in_group) {
        Some(group) => group
            .set_devices(&devices)
            .and_then(|()| group.start(start)),
        None => start(),
    };
    match started {
        Ok((pid, terminal)) => Ok((pid, Running { bundle, terminal })),
        Err(error) => {
            if let Err(error) = bundle.delete() {
                eprintln!("caprock launch: cannot clean up after the failed start: {error}");
            }
            Err(error)
        }
    }
}

fn start_at_terminal(bundle: &Bundle) -> Result<(u32, Option<Terminal>), Error> {
    let created = bundle.create()?;
    let terminal = created.terminal;
    let terminal = terminal.map(|terminal| Terminal::keep(terminal, &bundle.path));
    let terminal = terminal.transpose();
    let terminal = terminal.map_err(|error| Error::io("set up the terminal", error))?;
    bundle.start()?;
    Ok((created.pid, terminal))
}

impl Running {
    /// Cleans up after all processes have exited.
    pub fn finish(self) {
        if let Some(terminal) = self.terminal {
            terminal.finish();
        }
        if let Err(error) = self.bundle.forget() {
            eprintln!("caprock launch: cannot remove the runtime's state: {error}");
        }
    }
}
