//! Gives a container pipes as its standard output and error, and copies them to the log files.
//! With the files themselves, opening `/dev/stdout` would truncate the log, and rotation would be
//! impossible. The launcher does the copying, so output continues while the agent is down.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::mpsc;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, fchmod};
use rustix::io::{Errno, ioctl_fionread};
use rustix::stdio::{dup2_stderr, dup2_stdout};

use super::charge::{Charge, Effort};
use super::children::pidfd_of;
use super::error::Error;
use crate::logs::{Rotation, Writer};

const CHUNK_BYTES: usize = 64 * 1024;

/// While this exists, the standard output and error of the process are the pipes. Dropping it
/// copies the remaining output.
#[derive(Debug)]
pub(super) struct Output {
    /// The copier, which is kept here until its thread starts.
    copier: Option<Copier>,
    thread: Option<JoinHandle<()>>,
    /// Closed to stop the copier.
    stop: Option<PipeWriter>,
}

#[derive(Debug)]
struct Copier {
    streams: [Stream; 2],
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct Stream {
    pipe: PipeReader,
    log: Writer,
    /// The first write error, which is reported when the container exits.
    error: Option<io::Error>,
}

/// Makes the logs of a container the standard output and error of this process.
pub(super) fn use_logs(stdout: &OwnedFd, stderr: &OwnedFd) -> Result<(), Error> {
    let redirected = dup2_stdout(stdout).and_then(|()| dup2_stderr(stderr));
    redirected.map_err(|error| Error::io("redirect the output", error))
}

impl Output {
    /// Redirects the output to pipes. It starts no thread, because the launcher must be
    /// single-threaded until the command runs.
    pub fn redirect(sandbox: &Path, rotation: Option<Rotation>) -> io::Result<Self> {
        let (stdout, stdout_pipe) = Stream::new(io::stdout(), sandbox, "stdout", rotation)?;
        let (stderr, stderr_pipe) = Stream::new(io::stderr(), sandbox, "stderr", rotation)?;
        let output = Self {
            copier: Some(Copier {
                streams: [stdout, stderr],
                buffer: Vec::new(),
            }),
            thread: None,
            stop: None,
        };
        dup2_stdout(stdout_pipe)?;
        dup2_stderr(stderr_pipe)?;
        Ok(output)
    }

    /// Copies on this thread for a short time, because a thread costs more than most such output.
    /// Returns whether the command has exited.
    pub fn copy_until_exit(&mut self, child: u32, timeout: Duration) -> io::Result<bool> {
        let Some(copier) = &mut self.copier else {
            return Ok(false);
        };
        let (process, deadline) = (pidfd_of(child)?, Instant::now() + timeout);
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let timeout = Timespec::try_from(left).map_err(|_| io::ErrorKind::InvalidInput)?;
            let has_exited = copier.wait(process.as_fd(), Some(&timeout))?;
            if has_exited || left.is_zero() {
                return Ok(has_exited);
            }
            copier.copy_available();
        }
    }

    /// Starts copying on a thread.
    pub fn start(&mut self, charge: Option<Charge>) -> io::Result<()> {
        // The copier is passed to the thread after it has started, so that the pipes stay open if
        // it cannot start.
        let (sender, receiver) = mpsc::channel::<Copier>();
        let (stopped, stop) = io::pipe()?;
        self.stop = Some(stop);
        let copy = move || {
            if let Ok(copier) = receiver.recv() {
                copier.run(&stopped, charge);
            }
        };
        self.thread = Some(Builder::new().name("output".into()).spawn(copy)?);
        if let Some(copier) = self.copier.take() {
            self.copier = sender.send(copier).err().map(|unsent| unsent.0);
        }
        Ok(())
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(copier) = self.copier.take() {
            copier.finish();
        }
        if let Some(thread) = self.thread.take() {
            // After a panic there is no stream left to report it on.
            let _ = thread.join();
        }
    }
}

impl Copier {
    /// Copies until `stop` is closed.
    fn run(mut self, stop: &PipeReader, charge: Option<Charge>) {
        let mut effort = Effort::of_this_thread(charge);
        while self.wait(stop.as_fd(), None) == Ok(false) {
            self.copy_available();
            effort.review();
        }
        self.finish();
    }

    /// Waits for output or for `end`, and returns whether `end` is readable.
    fn wait(&self, end: BorrowedFd<'_>, timeout: Option<&Timespec>) -> Result<bool, Errno> {
        let [stdout, stderr] = &self.streams;
        let files = [stdout.pipe.as_fd(), stderr.pipe.as_fd(), end];
        let mut polled = files.map(|file| PollFd::from_borrowed_fd(file, PollFlags::IN));
        match poll(&mut polled, timeout) {
            Ok(_) => Ok(!polled[2].revents().is_empty()),
            Err(Errno::INTR | Errno::NOMEM) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn copy_available(&mut self) {
        for stream in &mut self.streams {
            stream.copy_available(&mut self.buffer);
        }
    }

    /// Copies the remaining output.
    fn finish(mut self) {
        self.copy_available();
        let [stdout, stderr] = self.streams;
        // Later messages of the launcher go to the files. If that fails they are lost.
        if dup2_stdout(stdout.log.file())
            .and(dup2_stderr(stderr.log.file()))
            .is_ok()
            && let Some(error) = stdout.error.or(stderr.error)
        {
            // The disk may still be full.
            let line = format!("caprock launch: output was lost or not rotated: {error}\n");
            let _ = rustix::io::write(io::stderr(), line.as_bytes());
        }
    }
}

impl Stream {
    fn new(
        original: impl AsFd,
        sandbox: &Path,
        name: &'static str,
        rotation: Option<Rotation>,
    ) -> io::Result<(Self, PipeWriter)> {
        let file = File::from(original.as_fd().try_clone_to_owned()?);
        let (pipe, writer) = io::pipe()?;
        // Any user in the container may reopen the pipe as `/dev/stdout`. Other users cannot reach
        // it.
        fchmod(&writer, Mode::from_raw_mode(0o622))?;
        let log = Writer::new(sandbox, name, file, rotation)?;
        Ok((
            Self {
                pipe,
                log,
                error: None,
            },
            writer,
        ))
    }

    /// Copies the available output without blocking on the pipe. Output that cannot be written is
    /// dropped, so that a full disk does not stop the container.
    fn copy_available(&mut self, buffer: &mut Vec<u8>) {
        let mut available = ioctl_fionread(&self.pipe).unwrap_or(0);
        // The buffer grows with the output, because most commands print little and each page of it
        // costs a fault.
        let wanted = usize::try_from(available).unwrap_or(CHUNK_BYTES);
        buffer.resize(buffer.len().max(wanted.min(CHUNK_BYTES)), 0);
        while available > 0 {
            let Ok(length @ 1..) = self.pipe.read(buffer) else {
                return;
            };
            available = available.saturating_sub(length as u64);
            if let Err(error) = self.log.append(&buffer[..length]) {
                self.error.get_or_insert(error);
            }
        }
    }
}
