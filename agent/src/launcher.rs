//! The launcher: a small process between the agent and a container's command. It outlives the
//! agent, so the exit status is always recorded. It also adopts the command's orphans, and kills
//! them when the command exits, unless the agent has started a grace period.
//!
//! A launcher is synchronous. It may have to fork, so until the command runs, it waits for every
//! thread that it starts. Later threads copy output, hold namespaces, watch for OOM kills and
//! sample memory.
//!
//! Reading order: `fork_server` creates the launchers, and `supervision` is what each one does for
//! a container. `series` runs many short tasks in one launcher. The other modes of `caprock launch`
//! are the agent's helper processes.

mod bundle;
mod charge;
mod children;
mod command;
mod error;
mod fetch;
mod fork_server;
mod gpus;
mod group;
mod holder;
mod input_links;
mod inside;
mod meter;
mod namespaces;
mod output;
mod pod_init;
mod series;
mod shutdown;
mod signals;
mod supervision;
mod team_init;
mod terminal;
mod trees;
mod turns;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use caprock_process::open_files;

use error::Error;
use pod_init::POD_INIT;
use team_init::TEAM_INIT;

pub use crate::container::order::{Order, Work};

/// The first argument of the fork server, which receives each [`Order`] on stdin. The launchers'
/// cgroup may follow.
pub const FORK_SERVER: &str = "--fork-server";

/// The argument of a fetcher process. It reads its work from stdin, and prints an error to stdout.
pub(crate) const FETCH: &str = "--fetch";

/// The argument of a process that unpacks or packs trees: see [`crate::container::trees`].
pub(crate) const TREES: &str = "--trees";

/// The first argument of a process that runs a session's command, with stdin as its controlling
/// terminal if that is a terminal.
pub const SESSION: &str = "--session";

/// The argument of a process that becomes the check of a plain container. It reads the check from
/// stdin, so that checks also work while the disk is full.
pub const CHECK: &str = "--check";

/// The first argument of a process that asks NVIDIA's driver: see [`crate::nvidia`].
pub(crate) const GPUS: &str = "--gpus";

/// Lets that process create the device nodes that CUDA needs.
pub(crate) const CREATE_NODES: &str = "--create-nodes";

/// The first argument of a process that creates a network namespace and mounts it on a file.
pub(crate) const NETWORK_NAMESPACE: &str = "--network-namespace";

/// First argument of a process that creates the PID and IPC namespaces of a pod.
pub(crate) const POD_NAMESPACES: &str = "--pod-namespaces";

/// This option precedes all other arguments, and passes the agent's original soft limit on open
/// files. The agent raises its own limit, but containers get the original one.
pub(crate) const OPEN_FILES: &str = "--open-files";

/// Resets the process attributes that commands would otherwise inherit from the agent.
fn reset_inherited_state() {
    for (attribute, outcome) in [
        ("signals", signals::reset()),
        ("CPU affinity", crate::scheduling::unpin()),
        ("priority", crate::scheduling::drop_priority()),
    ] {
        if let Err(error) = outcome {
            eprintln!("caprock launch: cannot reset the inherited {attribute}: {error}");
        }
    }
}

/// Runs the launcher with the arguments that follow `launch`.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mut arguments: Vec<OsString> = arguments.into_iter().collect();
    if let [word, soft, ..] = arguments.as_slice()
        && word == OPEN_FILES
    {
        let soft = soft.to_str().and_then(|soft| soft.parse().ok());
        if let Some(Err(error)) = soft.map(open_files::restore) {
            eprintln!("caprock launch: cannot restore the limit of open files: {error}");
        }
        arguments.drain(..2);
    }
    // All other processes that run a user's command descend from these.
    let starts_commands = |word: &OsString| word == FORK_SERVER || word == CHECK || word == SESSION;
    if arguments.first().is_some_and(starts_commands) {
        reset_inherited_state();
    }
    let outcome = match arguments.as_slice() {
        [word] if word == FETCH => fetch::run(),
        [word] if word == GPUS => gpus::run(false),
        [word, option] if word == GPUS && option == CREATE_NODES => gpus::run(true),
        [word] if word == TREES => return trees::run(),
        [word] if word == CHECK => return command::begin_check().report_to_session(),
        [word] if word == FORK_SERVER => fork_server::run(None),
        [word, group] if word == FORK_SERVER => fork_server::run(Some(Path::new(group))),
        [word, file] if word == NETWORK_NAMESPACE => {
            caprock_networks::namespace::make(Path::new(file)).map_err(Error::from)
        }
        [word, spec] if word == POD_NAMESPACES => pod_init::start(Path::new(spec)),
        [word, file] if word == TEAM_INIT => team_init::run(Path::new(file)),
        [word, _] if word == POD_INIT => pod_init::run(),
        [word, spec] if word == SESSION => {
            return command::begin_session(Path::new(spec)).report_to_session();
        }
        _ => Err(Error::Usage),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("caprock launch: {error}");
            ExitCode::FAILURE
        }
    }
}
