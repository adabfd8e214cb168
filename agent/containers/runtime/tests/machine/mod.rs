//! Runs containers from a small image with each installed runtime, in the same way as the launcher.

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo};
use caprock_runtime::{Bundle, Defaults, Request, Resolved, Root, Runtime, describe};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};

const PASSWD: &str = "root:x:0:0::/:/bin/sh\nweb:x:33:34::/tmp:/bin/sh\n";
const GROUP: &str = "root:x:0:\nweb:x:34:\naudio:x:29:web\nvideo:x:44:\n";

/// A directory with layers, sandboxes and the state of a runtime.
#[derive(Debug)]
pub struct Machine {
    dir: tempfile::TempDir,
    pub runtime: Runtime,
    pub layers: Vec<PathBuf>,
}

/// Runs a test with each runtime, or prints why it is skipped.
pub fn with_each_runtime(test: impl Fn(&mut Machine)) {
    if caprock_process::prerequisites::skip_without_root() {
        return;
    }
    rustix::process::set_child_subreaper(Some(rustix::process::getpid())).unwrap();
    for name in ["crun", "runc"] {
        eprintln!("with {name}");
        test(&mut Machine::new(name));
    }
}

impl Machine {
    fn new(runtime: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let state = dir.path().join("state");
        // script/test installs both runtimes.
        let runtime = Runtime::find(Some(Path::new(runtime)), state).unwrap();
        let layer = dir.path().join("layer");
        for part in ["bin", "etc", "tmp", "proc", "sys", "dev"] {
            fs::create_dir_all(layer.join(part)).unwrap();
        }
        fs::copy("/bin/busybox", layer.join("bin/busybox")).unwrap();
        let names = std::process::Command::new("/bin/busybox")
            .arg("--list")
            .output();
        let names = String::from_utf8(names.unwrap().stdout).unwrap();
        for name in names.lines().filter(|name| *name != "busybox") {
            symlink("busybox", layer.join("bin").join(name)).unwrap();
        }
        fs::write(layer.join("etc/passwd"), PASSWD).unwrap();
        fs::write(layer.join("etc/group"), GROUP).unwrap();
        Self {
            dir,
            runtime,
            layers: vec![layer],
        }
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Adds a layer with a unique file and a file that all layers have.
    pub fn add_layer(&mut self) {
        let number = self.layers.len();
        let layer = self.path().join(format!("layer-{number}"));
        fs::create_dir(&layer).unwrap();
        fs::write(layer.join(format!("in-{number}")), number.to_string()).unwrap();
        fs::write(layer.join("level"), number.to_string()).unwrap();
        self.layers.push(layer);
    }

    /// Starts a container that runs a shell command, from a description in Mesos' JSON.
    pub fn container(&self, info: &str, script: &str) -> Running {
        self.try_container(info, script, |_| {}).unwrap()
    }

    pub fn try_container(
        &self,
        info: &str,
        script: &str,
        change: impl FnOnce(&mut Resolved),
    ) -> Result<Running, Box<dyn std::error::Error + Send + Sync>> {
        let info = ContainerInfo::from_json(info.as_bytes()).unwrap();
        let command = CommandInfo {
            value: Some(script.into()),
            ..CommandInfo::default()
        };
        let number = fs::read_dir(self.path()).unwrap().count();
        let id = format!("caprock-test-{}-{number}", std::process::id());
        let sandbox = self.path().join(format!("sandbox-{number}"));
        fs::create_dir(&sandbox).unwrap();
        fs::set_permissions(&sandbox, fs::Permissions::from_mode(0o777)).unwrap();
        let mut resolved = Resolved {
            sandbox: sandbox.clone(),
            environment: vec![("MESOS_SANDBOX".into(), sandbox.to_str().unwrap().into())],
            cgroup: Some(Path::new("/").join(&id)),
            ..Resolved::default()
        };
        change(&mut resolved);
        let has_image = info.docker.is_some() || info.mesos.is_some();
        let image = serde_json::from_str(r#"{"Env":["PATH=/bin"]}"#).unwrap();
        let request = Request {
            info: &info,
            command: &command,
            image: has_image.then_some(&image),
        };
        let container = describe(request, resolved, &Defaults::default())?;
        let bundle = Bundle {
            path: self.path().join(format!("bundle-{number}")),
            id,
            root: if has_image {
                Root::Layers(self.layers.clone())
            } else {
                Root::Host
            },
            runtime: self.runtime.clone(),
            container,
            is_in_group: false,
        };
        // Serialize it, as the agent does for the launcher.
        let text = serde_json::to_string(&bundle).unwrap();
        let read: Bundle = serde_json::from_str(&text).unwrap();
        assert_eq!(read, bundle);
        // Use a separate thread, because it enters a new mount namespace.
        let created = std::thread::spawn(move || {
            read.prepare()?;
            let created = read.create()?;
            read.start().map(|()| created)
        });
        match created.join().unwrap() {
            Ok(created) => Ok(Running {
                bundle,
                sandbox,
                pid: Pid::from_raw(created.pid.try_into().unwrap()).unwrap(),
                terminal: created.terminal,
            }),
            Err(error) => {
                bundle.delete().unwrap();
                Err(error.into())
            }
        }
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn output(&self, info: &str, script: &str) -> String {
        let running = self.container(info, &format!("exec > $MESOS_SANDBOX/out 2>&1; {script}"));
        let sandbox = running.sandbox.clone();
        let status = running.wait();
        let output = fs::read_to_string(sandbox.join("out")).unwrap();
        assert_eq!(status, Ended::Code(0), "{output}");
        output
    }
}

/// A container that was started.
#[derive(Debug)]
pub struct Running {
    pub bundle: Bundle,
    pub sandbox: PathBuf,
    pub pid: Pid,
    pub terminal: Option<OwnedFd>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Ended {
    Code(i32),
    Signal(i32),
}

impl Running {
    /// Waits for the container to exit, and checks that it leaves nothing behind.
    pub fn wait(self) -> Ended {
        let ended = wait_for(self.pid.as_raw_pid().try_into().unwrap());
        self.bundle.delete().unwrap();
        self.bundle.delete().unwrap();
        let state = self.bundle.runtime.state_dir.join(&self.bundle.id);
        assert!(!state.exists(), "{}", state.display());
        for group in fs::read_dir("/sys/fs/cgroup").unwrap() {
            let group = group.unwrap().path().join(&self.bundle.id);
            assert!(!group.exists(), "{}", group.display());
        }
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        assert!(
            !mounts.contains(self.bundle.path.to_str().unwrap()),
            "{mounts}"
        );
        ended
    }

    pub fn kill(&self) {
        kill_process(self.pid, Signal::KILL).unwrap();
    }

    /// Waits until the container has written a file.
    pub fn wait_for(&self, file: &str) -> String {
        let end = Instant::now() + Duration::from_secs(60);
        loop {
            if let Ok(text) = fs::read_to_string(self.sandbox.join(file)) {
                return text;
            }
            assert!(Instant::now() < end, "{file} does not appear");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// Waits for a child and reaps all orphans, without which the container cannot end.
pub fn wait_for(pid: u32) -> Ended {
    loop {
        let (ended, status) = wait(WaitOptions::empty()).unwrap().unwrap();
        if u32::try_from(ended.as_raw_pid()) != Ok(pid) {
            continue;
        }
        return match status.exit_status() {
            Some(code) => Ended::Code(code),
            None => Ended::Signal(status.terminating_signal().unwrap()),
        };
    }
}
