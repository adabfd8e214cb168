//! Network namespaces that are mounted on files, so that they exist without a process. A child
//! process creates them, because `unshare` would move the calling thread.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Stdio;

use rustix::fs::statfs;
use rustix::mount::{UnmountFlags, mount_bind, unmount};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
use tokio::process::Command;

use crate::error::Error;

/// The file system type of namespace files, from `linux/magic.h`.
const NSFS_MAGIC: i64 = 0x6e73_6673;

/// Runs in the child process: creates a network namespace with its loopback interface up, and
/// mounts it on a new file. The calling thread stays in the new namespace.
pub fn make(file: &Path) -> Result<(), Error> {
    File::create(file).map_err(|error| Error::io(format!("create {}", file.display()), error))?;
    #[expect(
        deprecated,
        reason = "it is unsafe for file descriptors, not for networks"
    )]
    rustix::thread::unshare(UnshareFlags::NEWNET)
        .map_err(|error| Error::io("create a network namespace", error))?;
    raise_loopback().map_err(|error| Error::io("bring up the loopback interface", error))?;
    mount_bind("/proc/thread-self/ns/net", file)
        .map_err(|error| Error::io(format!("mount on {}", file.display()), error))
}

/// Brings up `lo`, the first interface of every namespace, with a netlink message that consists of
/// `struct nlmsghdr` and `struct ifinfomsg`.
fn raise_loopback() -> io::Result<()> {
    const LENGTH: u32 = 32;
    const RTM_NEWLINK: u16 = 16;
    const NLM_F_REQUEST_ACK: u16 = 5;
    const SEQUENCE: u32 = 1;
    const LOOPBACK: i32 = 1;
    const IFF_UP: u32 = 1;
    let mut message = Vec::new();
    message.extend(LENGTH.to_ne_bytes());
    message.extend(RTM_NEWLINK.to_ne_bytes());
    message.extend(NLM_F_REQUEST_ACK.to_ne_bytes());
    message.extend(SEQUENCE.to_ne_bytes());
    // The sender, address family and device type are left as zeros.
    message.extend([0; 8]);
    message.extend(LOOPBACK.to_ne_bytes());
    // Set the flags, and then the mask of the flags to change.
    message.extend(IFF_UP.to_ne_bytes());
    message.extend(IFF_UP.to_ne_bytes());

    let socket = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        None,
    )?;
    rustix::net::send(&socket, &message, SendFlags::empty())?;
    let mut answer = [0_u8; 1024];
    let (length, _) = rustix::net::recv(&socket, &mut answer[..], RecvFlags::empty())?;
    // The header is followed by 0 or a negative errno.
    match answer[..length].get(16..20).map(<[u8; 4]>::try_from) {
        Some(Ok(code)) => match i32::from_ne_bytes(code) {
            0 => Ok(()),
            code => Err(io::Error::from_raw_os_error(-code)),
        },
        _ => Err(io::Error::other("the netlink reply is too short")),
    }
}

/// Creates a namespace by running `command` with `file` as its last argument.
pub(crate) async fn create_in_child(command: &[OsString], file: &Path) -> Result<(), Error> {
    let failed = |output: &str| Error::Namespace {
        output: output.into(),
    };
    let Some((program, arguments)) = command.split_first() else {
        return Err(failed("no command is configured"));
    };
    let child = Command::new(program)
        .args(arguments)
        .arg(file)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = child
        .await
        .map_err(|error| Error::io("create a network namespace", error))?;
    if output.status.success() && is_mounted(file) {
        return Ok(());
    }
    match String::from_utf8_lossy(&output.stderr).trim() {
        "" => Err(failed(&output.status.to_string())),
        text => Err(failed(text)),
    }
}

/// Mounts the network namespace of a container's process on a file.
pub(crate) fn mount_from(pid: u32, file: &Path) -> io::Result<()> {
    let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
    // Plugins would later delete the host's interface in place of the container's.
    if namespace.metadata()?.ino() == fs::metadata("/proc/thread-self/ns/net")?.ino() {
        let cause = format!("process {pid} is in the host's network");
        return Err(io::Error::other(cause));
    }
    let source = format!("/proc/self/fd/{}", namespace.as_raw_fd());
    Ok(mount_bind(source, file)?)
}

/// Does blocking work in a namespace. The sockets and processes that it creates stay there.
pub(crate) fn enter<T: Send>(
    file: &Path,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    let namespace = File::open(file)?;
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            work()
        })?;
        let joined = thread.join();
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Returns whether a namespace is mounted on the file. After a reboot, none is.
pub(crate) fn is_mounted(file: &Path) -> bool {
    statfs(file).is_ok_and(|found| found.f_type == NSFS_MAGIC)
}

/// Unmounts a namespace. Without processes, the kernel then destroys it and its interfaces.
pub(crate) fn release(file: &Path) -> io::Result<()> {
    while is_mounted(file) {
        unmount(file, UnmountFlags::DETACH)?;
    }
    match fs::remove_file(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
