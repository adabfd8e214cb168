//! The message in which the agent asks its fork server to run one container. Both always run the
//! same binary, because the server exits with its agent.

use std::ffi::OsStr;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use rustix::io::{Errno, retry_on_intr};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
    sockopt,
};

const PATH_BYTES_MAX: usize = 4096;
/// Only about twenty orders fit into a buffer of this size. That matters because the kernel limits
/// the descriptors that an unprivileged user has in transit.
const QUEUE_BYTES: usize = 2 * PATH_BYTES_MAX;

/// A container for a launcher to run.
#[derive(Debug)]
pub struct Order {
    pub spec_path: PathBuf,
    /// The launcher answers with one line on this socket, and keeps it open until it exits.
    pub reply: OwnedFd,
    /// The agent opens the logs, because the task's user can replace files in the sandbox.
    pub stdout: OwnedFd,
    pub stderr: OwnedFd,
}

impl Order {
    /// Creates a socket for orders. Returns the sender's end, and the fork server's.
    pub fn channel() -> io::Result<(OwnedFd, OwnedFd)> {
        let (kind, flags) = (SocketType::SEQPACKET, SocketFlags::CLOEXEC);
        let (sender, server) = socketpair(AddressFamily::UNIX, kind, flags, None)?;
        sockopt::set_socket_send_buffer_size(&sender, QUEUE_BYTES)?;
        Ok((sender, server))
    }

    /// Sends the order, either whole or not at all.
    pub fn send(&self, socket: impl AsFd) -> io::Result<()> {
        let files = [&self.reply, &self.stdout, &self.stderr].map(AsFd::as_fd);
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        ancillary.push(SendAncillaryMessage::ScmRights(&files));
        let text = [IoSlice::new(self.spec_path.as_os_str().as_bytes())];
        sendmsg(socket, &text, &mut ancillary, SendFlags::NOSIGNAL)?;
        Ok(())
    }

    /// Returns `None` if the agent has closed the socket.
    pub fn receive(socket: impl AsFd) -> io::Result<Option<Self>> {
        let mut path = [0; PATH_BYTES_MAX];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let received = retry_on_intr(|| {
            let mut text = [IoSliceMut::new(&mut path)];
            recvmsg(&socket, &mut text, &mut ancillary, RecvFlags::CMSG_CLOEXEC)
        });
        let length = match received.map(|message| message.bytes) {
            Ok(0) | Err(Errno::CONNRESET) => return Ok(None),
            other => other?,
        };
        let order = ancillary.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => Some(Self {
                spec_path: OsStr::from_bytes(&path[..length]).into(),
                reply: files.next()?,
                stdout: files.next()?,
                stderr: files.next()?,
            }),
            _ => None,
        });
        let incomplete = || io::Error::other("the file descriptors are missing");
        order.ok_or_else(incomplete).map(Some)
    }
}
