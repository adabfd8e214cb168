//! The messages between the agent and a reusable launcher, on the launcher's standard input. An
//! order tells the launcher to run one container. Both sides always run the same binary, because a
//! launcher accepts no more orders once its agent has exited.

use std::ffi::OsStr;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use rustix::io::{Errno, retry_on_intr};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

/// The line with which a launcher asks for an order.
pub const IDLE: &str = "idle";

const PATH_BYTES_MAX: usize = 4096;

/// A container for a launcher to run.
#[derive(Debug)]
pub struct Order {
    pub spec_path: PathBuf,
    /// The agent opens the logs, because the task's user can replace files in the sandbox.
    pub stdout: OwnedFd,
    pub stderr: OwnedFd,
}

impl Order {
    /// Sends the order. This never blocks, because the socket of an idle launcher is empty.
    pub fn send(&self, socket: impl AsFd) -> io::Result<()> {
        let files = [self.stdout.as_fd(), self.stderr.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        ancillary.push(SendAncillaryMessage::ScmRights(&files));
        let path = self.spec_path.as_os_str().as_bytes();
        let text = [IoSlice::new(path)];
        match sendmsg(socket, &text, &mut ancillary, SendFlags::NOSIGNAL)? {
            sent if sent == path.len() => Ok(()),
            _ => Err(io::ErrorKind::WriteZero.into()),
        }
    }

    /// Returns `None` if the agent has closed the socket.
    pub fn receive(socket: impl AsFd) -> io::Result<Option<Self>> {
        let mut path = [0; PATH_BYTES_MAX];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let received = retry_on_intr(|| {
            let mut text = [IoSliceMut::new(&mut path)];
            recvmsg(&socket, &mut text, &mut ancillary, RecvFlags::CMSG_CLOEXEC)
        });
        let length = match received.map(|message| message.bytes) {
            Ok(0) | Err(Errno::CONNRESET) => return Ok(None),
            other => other?,
        };
        let files = ancillary.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next().zip(files.next()),
            _ => None,
        });
        let (stdout, stderr) =
            files.ok_or_else(|| io::Error::other("the log files are missing"))?;
        Ok(Some(Self {
            spec_path: OsStr::from_bytes(&path[..length]).into(),
            stdout,
            stderr,
        }))
    }
}
