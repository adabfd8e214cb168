//! Which parts of the confinement this host provides, and which of its directories they concern.

use std::io;
use std::path::{Path, PathBuf};

use caprock_model::{Confinement, Protection, Resources};
use rustix::mount::{MountFlags, mount};
use rustix::thread::UnshareFlags;

use super::error::SetupError;
use crate::config::{AgentConfig, Launcher};
use crate::container::sandbox::create_directories;
use crate::container::view::{self, Kind, Layer, View};

const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];
const SHARED_MEMORY: &str = "/dev/shm";

/// A protection that this agent cannot provide. Tasks run without it.
#[derive(Debug, Clone)]
pub struct Gap {
    pub protection: Protection,
    pub reason: String,
}

/// The package's directory for passwords and tokens. New files in it are usually world-readable.
const CONFIGURATION: &str = "/etc/caprock";

/// The means by which this agent confines tasks.
#[derive(Debug, Clone)]
pub struct Protections {
    pub gaps: Vec<Gap>,
    temporary: Vec<PathBuf>,
    /// The directories with the sandboxes, volumes, images and downloads of all teams, and the one
    /// with the configuration.
    hidden: Vec<PathBuf>,
    /// The directories for volumes on PATH disks, which exist only after the first volume.
    volume_dirs: Vec<PathBuf>,
}

impl Protections {
    /// `stores` are the directories of images and downloads. `without_limits` is the reason why
    /// tasks cannot be limited, if there is one.
    pub(super) fn find<'a>(
        config: &AgentConfig,
        stores: impl Iterator<Item = &'a Path>,
        without_limits: Option<String>,
    ) -> Result<Self, SetupError> {
        let given = config.resources.as_deref().unwrap_or_default();
        let given = Resources::parse(given, &config.default_role);
        let given = given.map_err(SetupError::Resources)?;
        let disks = || given.iter().filter_map(|it| it.disk()?.source.as_ref());
        let work_dir = &config.work_dir;
        let path_disks = disks().filter_map(|it| it.path.as_ref()?.root.as_ref());
        let volume_dirs = path_disks.map(|root| resolved(&work_dir.join(root)).join("volumes"));
        let volume_dirs: Vec<PathBuf> = volume_dirs.collect();
        let mount_disks = disks().filter_map(|it| it.mount.as_ref()?.root.as_deref());
        // An operator may have linked the sandboxes or the volumes to another disk.
        let parts = ["slaves", "volumes"].into_iter().chain(mount_disks);
        let parts = parts.map(|part| work_dir.join(part));
        let others = stores.map(Path::to_path_buf).chain([CONFIGURATION.into()]);
        let all = parts.chain(others);
        let all = all.map(|dir| resolved(&dir)).chain(volume_dirs.clone());
        let temporary = TEMPORARY.iter().map(Path::new).filter(|dir| dir.is_dir());
        let temporary = outermost(temporary.map(resolved).collect());
        let mut hidden = outermost(all.chain([work_dir.clone()]).collect());
        // A temporary directory is replaced anyway, and must stay writable.
        hidden.retain(|dir| !temporary.contains(dir));
        Ok(Self {
            gaps: gaps(config.containers.launcher, without_limits),
            temporary,
            hidden,
            volume_dirs,
        })
    }

    /// Returns what this agent provides of a confinement.
    pub fn of(&self, wanted: Confinement) -> Confinement {
        wanted.without(self.gaps.iter().map(|gap| gap.protection))
    }

    /// Returns the view of a container without an image, or `None` if it sees the host as it is.
    /// `shown` are its own files.
    pub(super) fn view(
        &self,
        wanted: Confinement,
        shm_bytes: u64,
        shown: impl Iterator<Item = PathBuf>,
    ) -> Option<View> {
        let has = |protection| self.of(wanted).has(protection);
        let mut view = View {
            has_own_processes: has(Protection::Processes),
            has_own_ipc: has(Protection::Tmp),
            ..View::default()
        };
        let mut layers = Vec::new();
        let mut add = |path, kind| layers.push(Layer { path, kind });
        if view.has_own_ipc {
            for dir in &self.temporary {
                add(dir.clone(), Kind::Temporary);
            }
            if Path::new(SHARED_MEMORY).is_dir() {
                add(SHARED_MEMORY.into(), Kind::Memory(shm_bytes));
            }
        }
        if has(Protection::Files) {
            for dir in self.existing_hidden() {
                add(dir, Kind::Hidden);
            }
        }
        if layers.is_empty() && !view.has_own_processes {
            return None;
        }
        let kind = Kind::Shown;
        layers.extend(shown.map(|path| Layer { path, kind }));
        view.set_layers(layers);
        Some(view)
    }

    /// Returns the directories that a task's fetcher must not see. It runs outside the container,
    /// where `/proc` leads to the files of other processes with the same user ID.
    pub(super) fn hidden_from_fetcher(&self, wanted: Confinement) -> Vec<PathBuf> {
        match self.of(wanted).has(Protection::Files) {
            true => self.existing_hidden().chain(["/proc".into()]).collect(),
            false => Vec::new(),
        }
    }

    fn existing_hidden(&self) -> impl Iterator<Item = PathBuf> {
        // A directory that appeared later would be visible to the tasks that run then.
        let on_disk = |dir: &&PathBuf| dir.parent().is_some_and(Path::is_dir);
        for dir in self.volume_dirs.iter().filter(on_disk) {
            if let Err(error) = create_directories(dir) {
                tracing::warn!(dir = %dir.display(), %error, "cannot create a directory");
            }
        }
        self.hidden.iter().filter(|dir| dir.is_dir()).cloned()
    }
}

fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_path_buf())
}

/// Drops the directories that are inside another one.
fn outermost(mut dirs: Vec<PathBuf>) -> Vec<PathBuf> {
    dirs.sort();
    dirs.dedup_by(|dir, before| dir.starts_with(before));
    dirs
}

fn gaps(launcher: Option<Launcher>, without_limits: Option<String>) -> Vec<Gap> {
    let lacks = |what: &str, probe: fn() -> io::Result<()>| {
        // As in Mesos, this launcher starts ordinary processes. It also runs no images.
        if launcher == Some(Launcher::Posix) {
            return Some(format!(
                "--launcher=posix creates no {what}; remove that flag"
            ));
        }
        // Namespaces belong to a thread, and disappear with it.
        let in_thread = move || {
            caprock_runtime::unshare_mounts()?;
            probe()
        };
        let probed = std::thread::spawn(in_thread).join();
        let error = probed.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let remedy = "run the agent as root, with the capability SYS_ADMIN";
        Some(format!("cannot create {what}: {}; {remedy}", error.err()?))
    };
    let reasons = [
        (Protection::Processes, lacks("PID namespaces", probe_pids)),
        (Protection::Tmp, lacks("IPC namespaces", probe_ipc)),
        (Protection::Files, lacks("private mounts", probe_mounts)),
        (Protection::Limits, without_limits),
    ];
    let gap =
        |(protection, reason): (_, Option<String>)| reason.map(|reason| Gap { protection, reason });
    reasons.into_iter().filter_map(gap).collect()
}

fn probe_pids() -> io::Result<()> {
    view::unshare(UnshareFlags::NEWPID)?;
    Ok(mount("proc", "/proc", "proc", MountFlags::NOSUID, None).or_else(same_mount)?)
}

/// Some kernels refuse to mount a file system on top of itself, which a container never does.
fn same_mount(error: rustix::io::Errno) -> rustix::io::Result<()> {
    (error == rustix::io::Errno::BUSY)
        .then_some(())
        .ok_or(error)
}

fn probe_ipc() -> io::Result<()> {
    view::unshare(UnshareFlags::NEWIPC)?;
    probe_mounts()
}

fn probe_mounts() -> io::Result<()> {
    let dir = Path::new("/dev");
    let copy = view::detached(dir)?;
    view::cover(dir, "mode=755".into())?;
    view::attach(&copy, dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_of_the_machine_is_hidden() {
        let found = Protections::find(&AgentConfig::default(), std::iter::empty(), None).unwrap();
        assert!(found.hidden.contains(&resolved(Path::new(CONFIGURATION))));
    }

    #[test]
    fn view_has_what_the_team_wants_and_the_agent_provides() {
        let work = tempfile::tempdir().unwrap();
        let sandbox = work.path().join("sandbox");
        std::fs::create_dir(&sandbox).unwrap();
        let mut protections = Protections {
            gaps: Vec::new(),
            temporary: vec!["/scratch".into()],
            hidden: vec![work.path().into(), "/no/such/disk".into()],
            volume_dirs: Vec::new(),
        };
        let view = |protections: &Protections, wanted| {
            let own = [sandbox.clone(), work.path().join("no-secrets")];
            let view = protections.view(wanted, 1, own.into_iter());
            view.map(View::without_missing)
        };
        assert_eq!(view(&protections, Confinement::NONE), None);
        let full = view(&protections, Confinement::FULL).unwrap();
        assert!(full.has_own_processes && full.covers(Path::new("/scratch/a")));
        assert!(full.covers(&work.path().join("other")) && !full.covers(&sandbox));
        assert_eq!(full.shown(), std::slice::from_ref(&sandbox));
        let (protection, reason) = (Protection::Files, String::new());
        protections.gaps.push(Gap { protection, reason });
        let wanted = Confinement::FULL.without([Protection::Tmp]);
        assert_eq!(view(&protections, wanted).unwrap().layers, []);
        assert!(protections.hidden_from_fetcher(wanted).is_empty());
    }
}
