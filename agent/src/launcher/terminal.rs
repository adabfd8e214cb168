//! A container's terminal. Its output is copied to stdout. An agent can request the terminal
//! itself, to send input and the window size.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::thread::{Builder, JoinHandle};

use caprock_runtime::console;

const PIECE_BYTES: usize = 16 * 1024;

/// A terminal that is kept open until the container exits.
#[derive(Debug)]
pub(super) struct Terminal {
    written: JoinHandle<()>,
}

impl Terminal {
    /// Starts copying the output, and sends the terminal to each client of the socket in a
    /// directory.
    pub fn keep(terminal: OwnedFd, dir: &Path) -> io::Result<Self> {
        let listener = console::listen(dir)?;
        let reader = File::from(terminal.try_clone()?);
        let written = Builder::new()
            .name("terminal".into())
            .spawn(move || write_out(reader))?;
        // This thread ends with the process.
        Builder::new().name("attach".into()).spawn(move || {
            for stream in listener.incoming() {
                let sent = stream.and_then(|stream| console::send(&stream, terminal.as_fd()));
                if let Err(error) = sent {
                    eprintln!("caprock launch: cannot hand over the terminal: {error}");
                }
            }
        })?;
        Ok(Self { written })
    }

    /// Waits until all output is copied, which is when the terminal's last process has exited.
    pub fn finish(self) {
        if self.written.join().is_err() {
            eprintln!("caprock launch: some output of the terminal is lost");
        }
    }
}

fn write_out(mut from: File) {
    let mut piece = vec![0; PIECE_BYTES];
    let mut output = io::stdout().lock();
    // Reading fails once the terminal's last process has exited.
    while let Ok(length @ 1..) = from.read(&mut piece) {
        // On a full disk, output is dropped so that the container does not block.
        let _ = output.write_all(&piece[..length]);
        let _ = output.flush();
    }
}
