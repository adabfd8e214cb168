//! One container on its way: the folder that the runtime reads, and the steps of its life.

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

use crate::container::{Container, User};
use crate::propagation::SharedMounts;
use crate::runtime::{Created, ExecRequest, Runtime};
use crate::{
    compiled_filter, console, image_volumes, machine, new_volume, own_mounts, ownership, spec,
};

const CONFIG: &str = "config.json";

/// A container and where its files are. The agent writes it as JSON, the launcher runs it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bundle {
    /// A folder for this container alone, on a disk that overlays can write to. It is made, and
    /// may be deleted when the container has ended.
    pub path: PathBuf,
    /// Unique on this machine: letters, digits, `_`, `+`, `-` and `.`.
    pub id: String,
    pub root: Root,
    pub runtime: Runtime,
    pub container: Container,
    /// Whoever calls the runtime is in the control group of the container, which begins there: then
    /// the runtime leaves groups alone. Only some can, see [`Runtime::can_leave_groups_alone`].
    #[serde(default)]
    pub is_in_group: bool,
}

/// What the container sees as `/`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Root {
    /// The unpacked layers of an image, lowest first; what is written goes to the bundle.
    Layers(Vec<PathBuf>),
    /// `/` of the host, with everything that is mounted there.
    Host,
}

impl Bundle {
    /// For the launcher, which has one thread: leaves the mounts of the others, mounts the root and
    /// writes `config.json`. The host never sees these mounts, and they end with the container.
    /// Returns the rules for devices, which the group must have if the runtime leaves it alone:
    /// whether a device is allowed, and which in the words of the kernel.
    pub fn prepare(&self) -> Result<Vec<(bool, String)>, String> {
        let failed = |error: io::Error| {
            format!(
                "Failed to write the bundle {}: {error}",
                self.path.display()
            )
        };
        // The agent's umask must not affect the modes of the root, `/etc/hosts` or mount points.
        rustix::process::umask(Mode::from_raw_mode(0o022));
        fs::create_dir_all(&self.path).map_err(failed)?;
        // Runtimes refuse roots behind links.
        let path = fs::canonicalize(&self.path).map_err(failed)?;
        let shared = SharedMounts::clone_from_host(&self.container.mounts)?;
        own_mounts::leave_those_of_others()
            .map_err(|error| format!("Failed to separate mounts: {error}"))?;
        let root = match &self.root {
            Root::Layers(layers) => own_mounts::overlay(&path, layers)?,
            Root::Host => own_mounts::host(&path)?,
        };
        let image = matches!(self.root, Root::Layers(_)).then_some(root.as_path());
        let mut container = self.container.clone();
        shared.attach(&path, &mut container.mounts)?;
        if let Some(image) = image {
            image_volumes::add(&mut container, image, &path).map_err(failed)?;
        }
        let mounts = container.mounts.iter_mut().enumerate();
        for (index, mount) in mounts.filter(|(_, mount)| !mount.layers.is_empty()) {
            let folder = path.join(format!("image-{index}"));
            mount.source = own_mounts::overlay(&folder, &mount.layers)?;
        }
        new_volume::make_missing(&container.mounts, &container.user, image)?;
        let found = machine::look_up(&container, &self.root, root, &path)?;
        if matches!(container.user, User::Named(_)) {
            ownership::apply(&container.mounts, &found.account)?;
        }
        if self.runtime.is_crun() {
            own_mounts::hide_second_cgroups()?;
        }
        let mut spec = container.to_spec(&found);
        let devices = device_rules(&spec);
        if self.is_in_group {
            leave_groups_alone(&mut spec);
        }
        compiled_filter::reuse(&self.runtime, &mut spec, &path).map_err(failed)?;
        let text = serde_json::to_vec(&spec);
        text.map_err(io::Error::from)
            .and_then(|text| write_private(&path.join(CONFIG), &text))
            .map_err(failed)?;
        Ok(devices)
    }

    /// Makes the container; its program does not run yet. The pid becomes a child of the caller, if
    /// that is a subreaper. The container inherits standard output and error.
    pub fn create(&self) -> Result<Created, String> {
        let failed =
            |what: &str, error: &dyn std::fmt::Display| format!("Failed to {what}: {error}");
        let wants_terminal = self.container.terminal.is_some();
        let listener = wants_terminal
            .then(|| console::listen(&self.path))
            .transpose();
        let listener = listener.map_err(|error| failed("listen for the terminal", &error))?;
        let mut arguments = vec!["create", "--bundle", ".", "--pid-file", "pid"];
        if listener.is_some() {
            arguments.extend(["--console-socket", console::SOCKET]);
        }
        arguments.push(&self.id);
        self.run(&arguments)?;
        self.keep_filter();
        let pid = read_pid(&self.path);
        let pid = pid.map_err(|error| failed("read the pid of the container", &error))?;
        let terminal = listener.as_ref().map(take_terminal).transpose();
        let terminal = terminal.map_err(|error| failed("take the terminal", &error))?;
        if let (Some(terminal), Some(size)) = (&terminal, self.container.terminal) {
            let resized = console::resize(terminal, size);
            resized.map_err(|error| failed("size the terminal", &error))?;
        }
        Ok(Created { pid, terminal })
    }

    /// Lets the program run.
    pub fn start(&self) -> Result<(), String> {
        self.run(&["start", &self.id])
    }

    /// Both in one step, which is faster. For containers without a terminal, whose size has to be
    /// known before.
    pub fn create_and_start(&self) -> Result<u32, String> {
        let arguments = ["run", "--detach", "--bundle", ".", "--pid-file", "pid"];
        self.run(&[&arguments[..], &[&self.id]].concat())?;
        self.keep_filter();
        let pid = read_pid(&self.path);
        pid.map_err(|error| format!("Failed to read the pid of the container: {error}"))
    }

    fn keep_filter(&self) {
        if let Err(error) = compiled_filter::keep(&self.runtime, &self.id, &self.path) {
            tracing::warn!("the next container compiles its filter of system calls again: {error}");
        }
    }

    /// Starts another program in the container, from anywhere on the host. Its pid becomes a child
    /// of the caller, if that is a subreaper, and it inherits the caller's standard output and
    /// error. Where it fails, a child may be left to wait for.
    pub fn exec(&self, request: &ExecRequest, input: Stdio) -> Result<u32, String> {
        let failed = |error: &dyn std::fmt::Display| {
            format!(
                "Failed to start a command in the container {}: {error}",
                self.id
            )
        };
        let config = Spec::load(self.path.join(CONFIG)).map_err(|error| failed(&error))?;
        let process = process_of(&config, request);
        let file = request.folder.join("process.json");
        let text = serde_json::to_vec(&process).map_err(|error| failed(&error))?;
        write_private(&file, &text).map_err(|error| failed(&error))?;
        let mut arguments = vec!["exec", "--detach", "--pid-file", "pid"];
        arguments.extend(["--process", "process.json"]);
        if request.terminal.is_some() {
            arguments.extend(["--console-socket", console::SOCKET]);
        }
        arguments.push(&self.id);
        let arguments: Vec<&OsStr> = arguments.iter().map(OsStr::new).collect();
        let log = request.folder.join("exec.log");
        let started = self.call(&log, &arguments, &request.folder, input);
        // It holds the environment, which may be secret, and nobody reads it any more.
        fs::remove_file(&file).map_err(|error| failed(&error))?;
        started?;
        read_pid(&request.folder).map_err(|error| failed(&error))
    }

    /// Sends a signal to PID 1 through the runtime, which also accepts real-time signals.
    pub fn kill(&self, signal: i32) -> Result<(), String> {
        self.run(&["kill", &self.id, &signal.to_string()])
    }

    /// Forgets a container all of whose processes have ended, without asking the runtime, which
    /// takes its time. Its control group stays.
    pub fn forget(&self) -> io::Result<()> {
        match fs::remove_dir_all(self.runtime.state_dir.join(&self.id)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Ends what is left of the container and forgets it; also after a crash, and more than once.
    pub fn delete(&self) -> Result<(), String> {
        if !self.runtime.state_dir.join(&self.id).exists() {
            return Ok(());
        }
        self.run(&["delete", "--force", &self.id])
    }

    fn run(&self, arguments: &[&str]) -> Result<(), String> {
        let arguments: Vec<&OsStr> = arguments.iter().map(OsStr::new).collect();
        let name = arguments.first().copied().unwrap_or_default();
        let log = self.path.join(name).with_extension("log");
        // The folder may be gone when what is left of a container is deleted.
        let folder = if self.path.is_dir() {
            &self.path
        } else {
            Path::new("/")
        };
        self.call(&log, &arguments, folder, Stdio::null())
    }

    fn call(
        &self,
        log: &Path,
        arguments: &[&OsStr],
        folder: &Path,
        input: Stdio,
    ) -> Result<(), String> {
        let flags: &[&str] = match self.is_in_group {
            true => &["--cgroup-manager=disabled"],
            false => &[],
        };
        self.runtime.run(log, flags, arguments, folder, input)
    }
}

fn device_rules(spec: &Spec) -> Vec<(bool, String)> {
    let linux = spec.linux().as_ref();
    let resources = linux.and_then(|linux| linux.resources().as_ref());
    let rules = resources.and_then(|resources| resources.devices().as_ref());
    let rules = rules.into_iter().flatten();
    rules.map(|rule| (rule.allow(), rule.to_string())).collect()
}

fn leave_groups_alone(spec: &mut Spec) {
    if let Some(linux) = spec.linux_mut() {
        linux.set_resources(None).set_cgroups_path(None);
    }
}

/// The process of another program: as that of the container, but for what is asked for.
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
    if let Some(folder) = &request.working_dir {
        process.set_cwd(folder.clone());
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

/// What a runtime has written.
fn read_pid(folder: &Path) -> io::Result<u32> {
    let text = fs::read_to_string(folder.join("pid"))?;
    text.trim().parse().map_err(io::Error::other)
}

/// Nobody waits here: the runtime has connected before it ended.
fn take_terminal(listener: &UnixListener) -> io::Result<OwnedFd> {
    listener.set_nonblocking(true)?;
    console::receive(&listener.accept()?.0)
}

/// Writes a file that only its owner may read: the environment has secrets.
fn write_private(path: &Path, text: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(true).mode(0o600);
    file.open(path)?.write_all(text)
}
