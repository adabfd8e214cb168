//! The process from which the agent's launchers are forked. Loading and relocating the binary takes
//! longer than a short task, and 2 MB of private memory. A forked launcher shares that memory with
//! the server and with all other launchers.
//!
//! The server must never start a thread, because a child could then inherit a lock that nobody
//! releases. It reads no spec, so that a launcher holds nothing of another container.

use std::fs::File;
use std::io;
use std::path::Path;

use fork::Fork;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::Shutdown;
use rustix::stdio::dup2_stdin;

use super::children::has_children;
use super::error::Error;
use super::supervision::{self, Agent};
use super::turns::Turns;
use super::{group, output, series, shutdown};
use crate::container::order::{Order, Work};

/// How long an exited launcher may remain a zombie. The agent does not wait for this.
const REAP_INTERVAL: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};

/// The server exits after this time without launchers, so that an idle agent has no extra process.
const IDLE_TIMEOUT: Timespec = Timespec {
    tv_sec: 5,
    tv_nsec: 0,
};

/// Forks a launcher for each order on stdin, until the agent closes the socket or exits.
/// `launchers` is the cgroup for this process and its launchers.
pub(super) fn run(mut launchers: Option<&Path>) -> Result<(), Error> {
    shutdown::survive().map_err(|error| Error::io("install signal handlers", error))?;
    crate::processes::load_boot_id();
    let turns = Turns::new().map_err(|error| Error::io("create a socket", error))?;
    let server = rustix::process::getpid();
    while let Some(order) = next_order().map_err(|error| Error::io("receive a container", error))? {
        let Order { reply, work } = order;
        let agent = Agent::new(&reply, server);
        // The move is tried for each order until it succeeds, so that the agent receives the cause.
        let forked = launchers
            .map_or(Ok(()), group::enter_launchers)
            .inspect(|()| launchers = None)
            .and_then(|()| fork::fork().map_err(|error| Error::io("start the launcher", error)));
        match forked {
            Ok(Fork::Parent(_)) => {}
            Ok(Fork::Child) => launch(work, &agent, &turns),
            Err(error) => agent.report_failure(&error),
        }
    }
    Ok(())
}

/// Waits for an order, and reaps launchers in the meantime.
fn next_order() -> io::Result<Option<Order>> {
    let socket = io::stdin();
    loop {
        let is_idle = !has_children();
        let timeout = if is_idle { IDLE_TIMEOUT } else { REAP_INTERVAL };
        match poll(&mut [PollFd::new(&socket, PollFlags::IN)], Some(&timeout)) {
            // An order that is already queued is still received. For a later one, the agent's call
            // fails, and it starts another server.
            Ok(0) if is_idle => rustix::net::shutdown(&socket, Shutdown::Read)?,
            Ok(0) | Err(Errno::INTR) => {}
            Ok(_) => return Order::receive(&socket),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Does the work and exits. The exit closes the reply socket, which is how the agent learns of it.
fn launch(work: Work, agent: &Agent<'_>, turns: &Turns) -> ! {
    shutdown::forget_signal();
    let report = |error: &Error| agent.report_failure(error);
    let outcome = replace_stdin()
        .map_err(|error| Error::io("redirect the input", error))
        .inspect_err(report)
        .and_then(|()| match work {
            Work::Container {
                spec_path,
                stdout,
                stderr,
            } => {
                output::use_logs(&stdout, &stderr).inspect_err(report)?;
                supervision::run(&spec_path, agent, turns)
            }
            Work::Series { ledger } => series::run(ledger.into(), agent, turns),
        });
    if let Err(error) = &outcome {
        eprintln!("caprock launch: {error}");
    }
    // The exit handlers of RocksDB would copy the shared pages that they free.
    signal_hook::low_level::exit(i32::from(outcome.is_err()))
}

/// Closes the server's socket, so that the agent can notice the death of the server on it.
fn replace_stdin() -> io::Result<()> {
    Ok(dup2_stdin(File::open("/dev/null")?)?)
}
