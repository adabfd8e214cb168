//! The PID and IPC namespaces that a container shares with its parent. A pod has no process of its
//! own, so an init process is started for it when the first task asks to share.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use caprock_model::{Confinement, ContainerId, Protection};
use caprock_proto::mesos::v1::ContainerInfo;
use caprock_proto::mesos::v1::linux_info::IpcMode;
use caprock_runtime::Resolved;
use serde::{Deserialize, Serialize};

use super::state::Containerizer;
use crate::container::run_dir::{NAMESPACES, RunDir};
use crate::launcher::POD_NAMESPACES;

/// Which namespaces a container shares with its parent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sharing {
    pid: bool,
    ipc: bool,
}

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    init: u32,
    /// A directory that only root can enter. Its subdirectory `shm` is the pod's `/dev/shm`.
    directory: PathBuf,
}

impl Sharing {
    pub fn of(info: &ContainerInfo) -> Self {
        let linux = info.linux_info.as_ref();
        Self {
            pid: linux.is_some_and(|linux| linux.share_pid_namespace()),
            ipc: linux.is_some_and(|linux| linux.ipc_mode() == IpcMode::ShareParent),
        }
    }

    /// Narrows these namespaces to those that the pod explicitly keeps private.
    pub fn with_private(self, pod: &ContainerInfo) -> Self {
        let linux = pod.linux_info.as_ref();
        Self {
            pid: self.pid && linux.is_some_and(|linux| linux.share_pid_namespace == Some(false)),
            ipc: self.ipc && linux.is_some_and(|linux| linux.ipc_mode() == IpcMode::Private),
        }
    }

    /// Returns the field for which a confined container needs an OCI runtime: a plain one would get
    /// namespaces of its own instead of those that it asks for.
    pub fn needs_root(self, confinement: Confinement) -> Option<&'static str> {
        let pid = self.pid && confinement.has(Protection::Processes);
        let ipc = self.ipc && confinement.has(Protection::Tmp);
        (pid || ipc).then_some("ContainerInfo.linux_info")
    }

    pub fn is_any(self) -> bool {
        self.pid || self.ipc
    }

    /// Joins the namespaces of a process, or of a thread that holds them from outside.
    pub fn join(self, pid: u32, resolved: &mut Resolved) {
        let file = |kind: &str| PathBuf::from(format!("/proc/{pid}/ns/{kind}"));
        resolved.pid_namespace = self.pid.then(|| file("pid_for_children"));
        resolved.ipc_namespace = self.ipc.then(|| file("ipc"));
    }
}

impl Containerizer {
    /// Gives a task the namespaces of its pod. They are the agent's if the pod shares those.
    pub(super) fn share_with_pod(
        &self,
        task: &ContainerInfo,
        pod_id: &str,
        pod: &ContainerInfo,
        resolved: &mut Resolved,
    ) -> io::Result<()> {
        let (task, with_agent) = (Sharing::of(task), Sharing::of(pod));
        let sharing = Sharing {
            pid: task.pid && !with_agent.pid,
            ipc: task.ipc && !with_agent.ipc,
        };
        if sharing.is_any() {
            let record = self.pod_init(pod_id)?;
            sharing.join(record.init, resolved);
            resolved.shm = Some(record.directory.join("shm"));
        }
        Ok(())
    }

    /// Starts the init process of a pod, unless it is running.
    fn pod_init(&self, pod: &str) -> io::Result<Record> {
        let _making = self.shared.making_pod.lock();
        let run = self.run_dir(&ContainerId::from(pod));
        let spec = run.spec_path();
        // The PID may have been reused, but only the init process has this last argument.
        let is_running = |record: &Record| {
            let arguments = crate::processes::command_line(record.init);
            arguments.last().is_some_and(|last| Path::new(last) == spec)
        };
        if let Some(record) = run.read_record(NAMESPACES).filter(is_running) {
            return Ok(record);
        }
        remove(&run)?;
        let mut command = self.launcher_command([POD_NAMESPACES.into(), spec.into()]);
        let output = command.stdin(Stdio::null()).output()?;
        let init = String::from_utf8_lossy(&output.stdout).trim().parse();
        let cause = String::from_utf8_lossy(&output.stderr);
        let init = init.map_err(|_| io::Error::other(cause.trim().to_string()))?;
        let name = format!("caprock-pod-{:016x}", rand::random::<u64>());
        let directory = Path::new("/dev/shm").join(name);
        let record = Record { init, directory };
        run.write_record(NAMESPACES, &record)?;
        DirBuilder::new().mode(0o700).create(&record.directory)?;
        let shm = record.directory.join("shm");
        fs::create_dir(&shm)?;
        fs::set_permissions(shm, Permissions::from_mode(0o1777))?;
        Ok(record)
    }
}

/// Deletes the shared memory of a pod whose processes have exited.
pub(super) fn remove(run: &RunDir) -> io::Result<()> {
    let Some(record) = run.read_record::<Record>(NAMESPACES) else {
        return Ok(());
    };
    caprock_process::tree::remove(&record.directory)?;
    run.remove_record(NAMESPACES)
}
