//! An OCI bundle, and the operations of a container's lifecycle.

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use oci_spec::runtime::{Process, Spec};
use rustix::fs::Mode;
use serde::{Deserialize, Serialize};

use crate::container::Container;
use crate::error::Error;
use crate::propagation::{SharedMounts, follow_host};
use crate::runtime::{Created, ExecRequest, Runtime};
use crate::{
    compiled_filter, console, image_volumes, login, machine, mounts, new_volume, ownership, spec,
};

const CONFIG: &str = "config.json";

/// A container and the location of its files. The agent writes it as JSON for the launcher.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bundle {
    /// The container's own directory, on a file system that supports overlay upper directories. It
    /// is created if needed, and can be deleted after the container exits.
    pub path: PathBuf,
    /// An ID that is unique on this machine, made of letters, digits, `_`, `+`, `-` and `.`.
    pub id: String,
    pub root: Root,
    pub runtime: Runtime,
    pub container: Container,
    /// The launcher has entered the container's cgroup, so the runtime must not manage cgroups. See
    /// [`Runtime::can_skip_cgroups`].
    #[serde(default)]
    pub is_in_group: bool,
}

/// What the container sees as `/`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Root {
    /// The unpacked layers of an image, lowest first. Writes go to the bundle directory.
    Layers(Vec<PathBuf>),
    /// The host's root, with all its mounts.
    Host,
}

impl Bundle {
    /// Runs in the single-threaded launcher: enters a new mount namespace, mounts the root
    /// filesystem and writes `config.json`. The mounts disappear with the container. Returns the
    /// device rules as pairs of "allow" and the kernel's syntax, which the caller must apply if the
    /// runtime does not manage cgroups.
    pub fn prepare(&self) -> Result<Vec<(bool, String)>, Error> {
        let failed = |error: io::Error| {
            Error::io(format!("write the bundle {}", self.path.display()), error)
        };
        // The agent's umask must not affect the modes of the root, `/etc/hosts` or mount points.
        rustix::process::umask(Mode::from_raw_mode(0o022));
        fs::create_dir_all(&self.path).map_err(failed)?;
        // Runtimes refuse a root whose path contains symbolic links.
        let path = fs::canonicalize(&self.path).map_err(failed)?;
        let shared = SharedMounts::clone_from_host(&self.container.mounts)?;
        mounts::unshare_mounts().map_err(|error| Error::io("create a mount namespace", error))?;
        let root = match &self.root {
            Root::Layers(layers) => mounts::overlay(&path, layers)?,
            Root::Host => mounts::host(&path)?,
        };
        let image = matches!(self.root, Root::Layers(_)).then_some(root.as_path());
        let mut container = self.container.clone();
        shared.attach(&path, &mut container.mounts)?;
        if let Some(image) = image {
            image_volumes::add(&mut container, image, &path).map_err(failed)?;
        }
        let mounts = container.mounts.iter_mut().enumerate();
        for (index, mount) in mounts.filter(|(_, mount)| !mount.layers.is_empty()) {
            let dir = path.join(format!("image-{index}"));
            mount.source = mounts::overlay(&dir, &mount.layers)?;
        }
        new_volume::make_missing(&container.mounts, &container.user, image)?;
        let found = machine::look_up(&container, &self.root, root, &path)?;
        // Most programs run without the entry, so an unusual image is no reason to fail.
        if let Err(error) = login::provide(&mut container, &found.root, &found.account) {
            eprintln!("caprock launch: cannot add the user to the image's /etc/passwd: {error}");
        }
        if container.user.depends_on_image() {
            ownership::apply(&container.mounts, &found.account)?;
        }
        if self.runtime.is_crun() {
            mounts::hide_unified_cgroups()?;
        }
        let mut spec = container.to_spec(&found);
        let devices = device_rules(&spec);
        if self.is_in_group {
            skip_cgroups(&mut spec);
        }
        compiled_filter::reuse(&self.runtime, &mut spec, &path).map_err(failed)?;
        let text = serde_json::to_vec(&spec);
        text.map_err(io::Error::from)
            .and_then(|text| write_private(&path.join(CONFIG), &text))
            .map_err(failed)?;
        Ok(devices)
    }

    /// Creates the container without starting its command. If the caller is a subreaper, the
    /// process becomes its child. The container inherits stdout and stderr.
    pub fn create(&self) -> Result<Created, Error> {
        let wants_terminal = self.container.terminal.is_some();
        let listener = wants_terminal
            .then(|| console::listen(&self.path))
            .transpose();
        let listener = listener.map_err(|error| Error::io("listen for the terminal", error))?;
        let mut arguments = vec!["create", "--bundle", ".", "--pid-file", "pid"];
        if listener.is_some() {
            arguments.extend(["--console-socket", console::SOCKET]);
        }
        arguments.push(&self.id);
        self.run(&arguments)?;
        self.keep_filter();
        let pid = read_pid(&self.path);
        let pid = pid.map_err(|error| Error::io("read the pid of the container", error))?;
        if self.loses_propagation() {
            follow_host(pid, &self.path).map_err(|error| Error::io("read the mounts", error))?;
        }
        let terminal = listener.as_ref().map(take_terminal).transpose();
        let terminal = terminal.map_err(|error| Error::io("receive the terminal", error))?;
        if let (Some(terminal), Some(size)) = (&terminal, self.container.terminal) {
            let resized = console::resize(terminal, size);
            resized.map_err(|error| Error::io("resize the terminal", error))?;
        }
        Ok(Created { pid, terminal })
    }

    /// Starts the command of a created container.
    pub fn start(&self) -> Result<(), Error> {
        self.run(&["start", &self.id])
    }

    /// Creates and starts the container in one faster step. A container with a terminal cannot use
    /// this, because its window size must be set in between.
    pub fn create_and_start(&self) -> Result<u32, Error> {
        if self.loses_propagation() {
            let created = self.create()?;
            return self.start().map(|()| created.pid);
        }
        let arguments = ["run", "--detach", "--bundle", ".", "--pid-file", "pid"];
        self.run(&[&arguments[..], &[&self.id]].concat())?;
        self.keep_filter();
        let pid = read_pid(&self.path);
        pid.map_err(|error| Error::io("read the pid of the container", error))
    }

    fn loses_propagation(&self) -> bool {
        self.container.is_ordinary && self.runtime.is_crun()
    }

    fn keep_filter(&self) {
        if let Err(error) = compiled_filter::keep(&self.runtime, &self.id, &self.path) {
            tracing::warn!(%error, "cannot cache the compiled seccomp filter");
        }
    }

    /// Starts another command in the container. It inherits the caller's stdout and stderr, and
    /// becomes its child if the caller is a subreaper. A failure may leave a child to reap.
    pub fn exec(&self, request: &ExecRequest, input: Stdio) -> Result<u32, Error> {
        let failed = |error: io::Error| {
            Error::io(
                format!("start a command in the container {}", self.id),
                error,
            )
        };
        let config =
            Spec::load(self.path.join(CONFIG)).map_err(|error| failed(io::Error::other(error)))?;
        let process = process_of(&config, request);
        let file = request.dir.join("process.json");
        let text = serde_json::to_vec(&process).map_err(|error| failed(error.into()))?;
        write_private(&file, &text).map_err(failed)?;
        let mut arguments = vec!["exec", "--detach", "--pid-file", "pid"];
        arguments.extend(["--process", "process.json"]);
        if request.terminal.is_some() {
            arguments.extend(["--console-socket", console::SOCKET]);
        }
        if let Some(name) = &request.cgroup {
            arguments.extend(["--cgroup", name]);
        }
        arguments.push(&self.id);
        let arguments: Vec<&OsStr> = arguments.iter().map(OsStr::new).collect();
        let log = request.dir.join("exec.log");
        let started = self.call(&log, &arguments, &request.dir, input);
        // The file holds the environment, which may contain secrets.
        fs::remove_file(&file).map_err(failed)?;
        started?;
        read_pid(&request.dir).map_err(failed)
    }

    /// Sends a signal to PID 1 through the runtime, which also accepts real-time signals.
    pub fn kill(&self, signal: i32) -> Result<(), Error> {
        self.run(&["kill", &self.id, &signal.to_string()])
    }

    /// Removes the runtime's state of a container whose processes have all exited. This is faster
    /// than [`Self::delete`], but leaves the cgroup.
    pub fn forget(&self) -> io::Result<()> {
        Ok(caprock_process::tree::remove(
            &self.runtime.state_dir.join(&self.id),
        )?)
    }

    /// Kills any remaining processes and removes the runtime's state. Idempotent.
    pub fn delete(&self) -> Result<(), Error> {
        if !self.runtime.state_dir.join(&self.id).exists() {
            return Ok(());
        }
        self.run(&["delete", "--force", &self.id])
    }

    fn run(&self, arguments: &[&str]) -> Result<(), Error> {
        let arguments: Vec<&OsStr> = arguments.iter().map(OsStr::new).collect();
        let name = arguments.first().copied().unwrap_or_default();
        let log = self.path.join(name).with_extension("log");
        // The directory may be gone when leftovers are deleted after a crash.
        let dir = if self.path.is_dir() {
            &self.path
        } else {
            Path::new("/")
        };
        self.call(&log, &arguments, dir, Stdio::null())
    }

    fn call(
        &self,
        log: &Path,
        arguments: &[&OsStr],
        dir: &Path,
        input: Stdio,
    ) -> Result<(), Error> {
        let flags: &[&str] = match self.is_in_group {
            true => &["--cgroup-manager=disabled"],
            false => &[],
        };
        self.runtime.run(log, flags, arguments, dir, input)
    }
}

fn device_rules(spec: &Spec) -> Vec<(bool, String)> {
    let linux = spec.linux().as_ref();
    let resources = linux.and_then(|linux| linux.resources().as_ref());
    let rules = resources.and_then(|resources| resources.devices().as_ref());
    let rules = rules.into_iter().flatten();
    rules.map(|rule| (rule.allow(), rule.to_string())).collect()
}

fn skip_cgroups(spec: &mut Spec) {
    if let Some(linux) = spec.linux_mut() {
        linux.set_resources(None).set_cgroups_path(None);
    }
}

/// Returns the container's process configuration, with the overrides of an exec request.
fn process_of(config: &Spec, request: &ExecRequest) -> Process {
    let mut process = config.process().clone().unwrap_or_default();
    let mut environment = process.env().clone().unwrap_or_default();
    for (name, value) in &request.environment {
        let assigned = format!("{name}=");
        environment.retain(|known| !known.starts_with(&assigned));
        environment.push(assigned + value);
    }
    process
        .set_args(Some(request.args.clone()))
        .set_env(Some(environment))
        .set_terminal(Some(request.terminal.is_some()))
        .set_console_size(request.terminal.and_then(spec::console_size));
    if let Some(dir) = &request.working_dir {
        process.set_cwd(dir.clone());
    }
    if let Some(account) = &request.account {
        process
            .user_mut()
            .set_uid(account.uid)
            .set_gid(account.gid)
            .set_additional_gids(Some(account.groups.clone()));
    }
    process
}

/// Reads the PID file that the runtime wrote.
fn read_pid(dir: &Path) -> io::Result<u32> {
    let text = fs::read_to_string(dir.join("pid"))?;
    text.trim().parse().map_err(io::Error::other)
}

/// Receives the terminal. This does not block, because the runtime connects before it exits.
fn take_terminal(listener: &UnixListener) -> io::Result<OwnedFd> {
    listener.set_nonblocking(true)?;
    console::receive(&listener.accept()?.0)
}

/// Writes a file that only its owner can read, because the environment may contain secrets.
fn write_private(path: &Path, text: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(true).mode(0o600);
    file.open(path)?.write_all(text)
}
