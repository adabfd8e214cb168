//! The messages in which the agent asks its fork server for a launcher, and a reused launcher to
//! run a task. All always run the same binary, because they accept messages from only one agent.

use std::ffi::OsStr;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use rustix::io::{Errno, retry_on_intr};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
    sockopt,
};
use serde::{Deserialize, Serialize};

use super::run_dir::{GroupRecord, LaunchInfo};

const PATH_BYTES_MAX: usize = 4096;
/// Only about twenty orders fit into a buffer of this size. That matters because the kernel limits
/// the descriptors that an unprivileged user has in transit.
const QUEUE_BYTES: usize = 2 * PATH_BYTES_MAX;
/// Most tasks fit into one read of this size.
const TASK_BYTES: usize = 8 << 10;

/// A request for a launcher.
#[derive(Debug)]
pub struct Order {
    /// The launcher answers with lines on this socket, and keeps it open until it exits.
    pub reply: OwnedFd,
    pub work: Work,
}

/// What a launcher runs.
#[derive(Debug)]
pub enum Work {
    /// One container that has a run directory.
    Container {
        spec_path: PathBuf,
        /// The agent opens the logs, because the task's user can replace files in the sandbox.
        stdout: OwnedFd,
        stderr: OwnedFd,
    },
    /// The short tasks that arrive on the socket for replies, one after another.
    Series { ledger: OwnedFd },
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
        let reply = self.reply.as_fd();
        match &self.work {
            Work::Container {
                spec_path,
                stdout,
                stderr,
            } => {
                let files = [reply, stdout.as_fd(), stderr.as_fd()];
                send_with(socket, spec_path.as_os_str().as_bytes(), &files)?
            }
            // An empty message would look like the end of the socket.
            Work::Series { ledger } => send_with(socket, b"series", &[reply, ledger.as_fd()])?,
        };
        Ok(())
    }

    /// Returns `None` if the agent has closed the socket.
    pub fn receive(socket: impl AsFd) -> io::Result<Option<Self>> {
        let (mut path, mut files) = ([0; PATH_BYTES_MAX], Vec::new());
        let length = receive_with(socket, &mut path, &mut files)?;
        if length == 0 {
            return Ok(None);
        }
        let text = &path[..length];
        if text == b"series" {
            let [reply, ledger] = exactly(files)?;
            let work = Work::Series { ledger };
            return Ok(Some(Self { reply, work }));
        }
        let [reply, stdout, stderr] = exactly(files)?;
        let work = Work::Container {
            spec_path: OsStr::from_bytes(text).into(),
            stdout,
            stderr,
        };
        Ok(Some(Self { reply, work }))
    }
}

/// A task for a reused launcher, with all that its run directory would contain.
#[derive(Debug, Serialize, Deserialize)]
pub struct ShortTask {
    pub container: String,
    pub spec_path: PathBuf,
    pub info: LaunchInfo,
    pub group: GroupRecord,
}

impl ShortTask {
    /// Returns the line to send. Its first part carries the descriptors of `stdout` and `stderr`.
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        let mut line = Vec::with_capacity(TASK_BYTES);
        serde_json::to_writer(&mut line, self)?;
        line.push(b'\n');
        Ok(line)
    }

    /// Returns the next task and its logs, or `None` if the agent has closed the socket.
    pub fn receive(socket: impl AsFd) -> io::Result<Option<(Self, [OwnedFd; 2])>> {
        let (mut line, mut files) = (Vec::new(), Vec::new());
        let mut part = [0; TASK_BYTES];
        while line.last() != Some(&b'\n') {
            match receive_with(&socket, &mut part, &mut files)? {
                0 => return Ok(None),
                length => line.extend_from_slice(&part[..length]),
            }
        }
        // The parser's message is omitted, because it may quote a secret.
        let task = serde_json::from_slice(&line).map_err(|_| io::ErrorKind::InvalidData)?;
        Ok(Some((task, exactly(files)?)))
    }
}

/// Sends bytes with up to three descriptors, and returns how many bytes the socket has accepted.
pub fn send_with(socket: impl AsFd, bytes: &[u8], files: &[BorrowedFd<'_>]) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    ancillary.push(SendAncillaryMessage::ScmRights(files));
    let text = [IoSlice::new(bytes)];
    Ok(sendmsg(socket, &text, &mut ancillary, SendFlags::NOSIGNAL)?)
}

/// Returns the number of bytes, which is 0 if the peer has closed the socket.
fn receive_with(
    socket: impl AsFd,
    bytes: &mut [u8],
    files: &mut Vec<OwnedFd>,
) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let received = retry_on_intr(|| {
        let mut text = [IoSliceMut::new(bytes)];
        recvmsg(&socket, &mut text, &mut ancillary, RecvFlags::CMSG_CLOEXEC)
    });
    let length = match received.map(|message| message.bytes) {
        Err(Errno::CONNRESET) => 0,
        other => other?,
    };
    for message in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            files.extend(received);
        }
    }
    Ok(length)
}

fn exactly<const N: usize>(files: Vec<OwnedFd>) -> io::Result<[OwnedFd; N]> {
    let incomplete = |_| io::Error::other("the file descriptors are missing");
    files.try_into().map_err(incomplete)
}
