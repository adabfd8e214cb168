//! The thread that holds the namespaces of a confined plain container. Checks and sessions join
//! them through it, because the task cannot change what a thread of root is in.

use std::io;
use std::sync::mpsc;

use super::error::Error;
use super::namespaces::Namespaces;
use crate::processes::Identity;

/// Starts a thread that stays in the namespaces until this process exits.
pub(super) fn start(namespaces: Namespaces) -> Result<Identity, Error> {
    let (report, reported) = mpsc::sync_channel(1);
    let hold = move || {
        let id = rustix::thread::gettid().as_raw_pid().unsigned_abs();
        let entered = namespaces
            .prepare_thread()
            .and_then(|()| namespaces.enter());
        // The receiver waits for this message.
        let _ = report.send(entered.map(|()| id));
        loop {
            std::thread::park();
        }
    };
    let failed = |error| Error::io("hold the namespaces of the container", error);
    std::thread::Builder::new().spawn(hold).map_err(failed)?;
    let id = reported
        .recv()
        .map_err(io::Error::other)
        .map_err(failed)??;
    Identity::of(id).map_err(failed)
}
