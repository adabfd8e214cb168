//! Gives a container pipes as its standard output and error, and copies them to the log files.
//! With the files themselves, opening `/dev/stdout` would truncate the log, and rotation would be
//! impossible. The launcher does the copying, so output continues while the agent is down.

use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::mpsc;
use std::thread::{Builder, JoinHandle};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{Mode, fchmod};
use rustix::io::{Errno, ioctl_fionread};
use rustix::stdio::{dup2_stderr, dup2_stdout};

use super::charge::{Charge, Effort};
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
    stop: PipeReader,
}

#[derive(Debug)]
struct Stream {
    pipe: PipeReader,
    log: Writer,
    /// The first write error, which is reported when the container exits.
    error: Option<io::Error>,
}

impl Output {
    /// Redirects the output to pipes. It starts no thread, because the launcher must be
    /// single-threaded until the command runs.
    pub fn redirect(sandbox: &Path, rotation: Option<Rotation>) -> io::Result<Self> {
        let (stdout, stdout_pipe) = Stream::new(io::stdout(), sandbox, "stdout", rotation)?;
        let (stderr, stderr_pipe) = Stream::new(io::stderr(), sandbox, "stderr", rotation)?;
        let (stopped, stop) = io::pipe()?;
        let output = Self {
            copier: Some(Copier {
                streams: [stdout, stderr],
                stop: stopped,
            }),
            thread: None,
            stop: Some(stop),
        };
        dup2_stdout(stdout_pipe)?;
        dup2_stderr(stderr_pipe)?;
        Ok(output)
    }

    /// Starts copying.
    pub fn start(&mut self, charge: Option<Charge>) -> io::Result<()> {
        // The copier is passed to the thread after it has started, so that the pipes stay open if
        // it cannot start.
        let (sender, receiver) = mpsc::channel::<Copier>();
        let copy = move || {
            if let Ok(copier) = receiver.recv() {
                copier.run(charge);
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
            copier.run(None);
        }
        if let Some(thread) = self.thread.take() {
            // After a panic there is no stream left to report it on.
            let _ = thread.join();
        }
    }
}

impl Copier {
    fn run(mut self, charge: Option<Charge>) {
        let mut effort = Effort::of_this_thread(charge);
        let mut buffer = Vec::new();
        loop {
            let [stdout, stderr] = &self.streams;
            let pipes = [&stdout.pipe, &stderr.pipe, &self.stop];
            let mut polled = pipes.map(|pipe| PollFd::new(pipe, PollFlags::IN));
            let is_stopped = match poll(&mut polled, None) {
                Ok(_) => !polled[2].revents().is_empty(),
                Err(error) => !matches!(error, Errno::INTR | Errno::NOMEM),
            };
            for stream in &mut self.streams {
                stream.copy_available(&mut buffer);
            }
            if is_stopped {
                break;
            }
            effort.review();
        }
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
