//! Passes terminal file descriptors over Unix sockets, as OCI runtimes do.

use std::fs::{self, File};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::container::WindowSize;

/// The name of the socket in the bundle directory.
pub const SOCKET: &str = "console.sock";

/// Listens in a directory, even if its path exceeds the length limit for sockets.
pub fn listen(dir: &Path) -> io::Result<UnixListener> {
    match fs::remove_file(dir.join(SOCKET)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let dir = File::open(dir)?;
    UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd()))
}

/// Connects to the socket in a directory.
pub fn connect(dir: &Path) -> io::Result<UnixStream> {
    let dir = File::open(dir)?;
    UnixStream::connect(format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd()))
}

/// Sends a terminal's file descriptor.
pub fn send(stream: &UnixStream, terminal: BorrowedFd<'_>) -> io::Result<()> {
    let files = [terminal];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    ancillary.push(SendAncillaryMessage::ScmRights(&files));
    let text = [IoSlice::new(b"terminal")];
    sendmsg(stream, &text, &mut ancillary, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Receives a terminal's file descriptor. A runtime sends it before it exits.
pub fn receive(stream: &UnixStream) -> io::Result<OwnedFd> {
    let mut name = [0; 4096];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let mut text = [IoSliceMut::new(&mut name)];
    recvmsg(stream, &mut text, &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
    let terminal = ancillary.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    terminal.ok_or_else(|| io::Error::other("the runtime sent no terminal"))
}

/// Sets a terminal's window size.
pub fn resize(terminal: impl AsFd, size: WindowSize) -> io::Result<()> {
    let size = Winsize {
        ws_row: size.rows,
        ws_col: size.columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    Ok(tcsetwinsize(terminal, size)?)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    #[test]
    fn file_descriptor_is_passed_over_the_socket() {
        let dir = tempfile::tempdir().unwrap();
        let listener = listen(dir.path()).unwrap();
        // Listening again must work, as after a crash.
        drop(listener);
        let listener = listen(dir.path()).unwrap();
        let client = connect(dir.path()).unwrap();
        let (mut reader, writer) = io::pipe().unwrap();
        send(&listener.accept().unwrap().0, writer.as_fd()).unwrap();
        drop(writer);
        File::from(receive(&client).unwrap())
            .write_all(b"hello")
            .unwrap();
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        assert_eq!(text, "hello");
    }
}
