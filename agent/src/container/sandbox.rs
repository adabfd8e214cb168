//! Sandbox directories. Schedulers, the CLI and log shippers depend on Mesos' layout:
//! `slaves/<agent>/frameworks/<framework>/executors/<executor>/runs/<container>` in the work
//! directory (Mesos: src/slave/paths.hpp).

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use caprock_agent_core::LaunchSpec;
use caprock_model::ContainerId;
use caprock_model::owner::RunOwner;
use caprock_process::atomic_file::unique_sibling;
use rustix::fs::{Mode, OFlags, openat};

use super::account::Account;

/// The sandbox of one container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    pub path: PathBuf,
    /// A symbolic link to the sandbox, such as `latest`.
    link: Option<Link>,
    /// The owner to store with the sandbox of an executor.
    owner: Option<RunOwner>,
    /// The mode of the directory with all runs of an executor.
    runs_mode: Option<u32>,
    /// The name of the sandbox beside it whose logs a restarted sidecar continues.
    previous: Option<OsString>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Link {
    path: PathBuf,
    target: PathBuf,
}

impl Sandbox {
    /// Creates a sandbox without a link.
    pub fn at(path: PathBuf) -> Self {
        Self {
            path,
            link: None,
            owner: None,
            runs_mode: None,
            previous: None,
        }
    }

    /// Returns the sandbox of an executor, a command task or a pod. IDs become path components, so
    /// those that would escape the directory are rejected here too.
    pub fn of_run(work_dir: &Path, spec: &LaunchSpec) -> io::Result<Self> {
        let container = spec.parent.as_ref().unwrap_or(&spec.container);
        let name = component(container.as_str())?;
        let (agent, framework) = (&spec.agent_id, &spec.framework_id);
        let runs = runs_dir(work_dir, agent, framework, &spec.executor_id)?;
        let latest = Link {
            path: runs.join("latest"),
            target: PathBuf::from(name),
        };
        Ok(Self {
            path: runs.join(name),
            link: Some(latest),
            owner: spec.owner.clone(),
            runs_mode: Some(0o755),
            previous: None,
        })
    }

    /// Lets only root reach the sandbox of an executor by its path on the host. Unlike the mode of
    /// the sandbox itself, this holds for its own user and group, and its task cannot change it.
    pub fn make_private(&mut self) {
        self.runs_mode = Some(0o700);
    }

    /// Returns the sandbox of a task, inside that of its pod.
    pub fn of_pod_task(pod: &Path, spec: &LaunchSpec) -> io::Result<Self> {
        let name = component(spec.container.as_str())?;
        let link = spec.task_id.as_deref().map(|task| {
            Ok::<_, io::Error>(Link {
                path: pod.join("tasks").join(component(task)?),
                target: Path::new("../containers").join(name),
            })
        });
        let link = link.transpose()?;
        // A job never uses a task ID twice, so the link exists only after a restart.
        let existing = link.as_ref().filter(|_| spec.is_job);
        let target = existing.and_then(|it| fs::read_link(&it.path).ok());
        Ok(Self {
            path: pod.join("containers").join(name),
            link,
            owner: None,
            runs_mode: None,
            previous: target.and_then(|it| Some(it.file_name()?.to_owned())),
        })
    }

    /// Creates the directory and its link, owned by the account if there is one.
    pub fn create(&self, account: Option<&Account>) -> io::Result<()> {
        // After any error, the general steps complete the work or report the cause.
        if self.create_first_run(account).is_ok() {
            return Ok(());
        }
        make_owned(&self.path, account)?;
        if let (Some(runs), Some(mode)) = (self.path.parent(), self.runs_mode) {
            fs::set_permissions(runs, Permissions::from_mode(mode))?;
        }
        if let Some(owner) = &self.owner {
            super::stored_owner::write(&self.path, owner);
        }
        let Some(link) = &self.link else {
            return Ok(());
        };
        if let Some(dir) = link.path.parent()
            && !dir.exists()
        {
            make_owned(dir, account)?;
        }
        replace_link(&link.target, &link.path)
    }

    /// Creates the first sandbox of an executor whose framework has a directory. That is the case
    /// of nearly all command tasks, and needs half the calls, because nothing can be in the way.
    fn create_first_run(&self, account: Option<&Account>) -> io::Result<()> {
        let runs = self.path.parent();
        let (Some(executor), Some(runs), Some(runs_mode), Some(link)) = (
            runs.and_then(Path::parent),
            runs,
            self.runs_mode,
            &self.link,
        ) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        for (dir, mode) in [
            (executor, 0o755),
            (runs, runs_mode),
            (self.path.as_path(), 0o750),
        ] {
            fs::create_dir(dir)?;
            fs::set_permissions(dir, Permissions::from_mode(mode))?;
        }
        own(&self.path, account)?;
        if let Some(owner) = &self.owner {
            super::stored_owner::write(&self.path, owner);
        }
        symlink(&link.target, &link.path)
    }

    /// Opens `stdout` and `stderr` for the container to append to.
    pub fn open_outputs(&self, account: Option<&Account>) -> io::Result<(File, File)> {
        let open = |name: &str| {
            if let Some(previous) = &self.previous {
                match self.take_output(previous, name, account) {
                    Ok(file) => return Ok(file),
                    Err(error) => tracing::warn!(%error, name, "cannot continue a sidecar's log"),
                }
            }
            let path = self.path.join(name);
            let file = OpenOptions::new()
                .append(true)
                .create(true)
                .mode(0o644)
                .open(&path)?;
            own(&path, account)?;
            Ok::<_, io::Error>(file)
        };
        Ok((open("stdout")?, open("stderr")?))
    }

    /// Moves a log here from another sandbox of the pod, and opens it for appending. The tasks of
    /// the pod can replace everything in its sandbox, so no link is followed.
    fn take_output(
        &self,
        previous: &OsStr,
        name: &str,
        account: Option<&Account>,
    ) -> io::Result<File> {
        let pod = self.path.ancestors().nth(2).zip(self.path.file_name());
        let (pod, own) = pod.ok_or(io::ErrorKind::InvalidInput)?;
        let open = |parent: &File, name: &OsStr, flags: OFlags| {
            let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            openat(parent, name, flags, Mode::empty()).map(File::from)
        };
        let sandboxes = open(&File::open(pod)?, "containers".as_ref(), OFlags::DIRECTORY)?;
        let from = open(&sandboxes, previous, OFlags::DIRECTORY)?;
        let to = open(&sandboxes, own, OFlags::DIRECTORY)?;
        // Opening a FIFO would otherwise block.
        let flags = OFlags::WRONLY | OFlags::APPEND | OFlags::NONBLOCK;
        let file = open(&from, name.as_ref(), flags)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() || account.is_some_and(|it| it.uid != metadata.uid()) {
            return Err(io::Error::other(
                "it is not a regular file of the task's user",
            ));
        }
        crate::logs::move_stream(&from, &to, name)?;
        Ok(file)
    }
}

/// The executor that a container belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    pub agent: String,
    pub framework: String,
    pub executor: String,
}

impl Owner {
    /// Returns the owner of a container that is launched.
    pub fn of(spec: &LaunchSpec) -> Self {
        Self {
            agent: spec.agent_id.clone(),
            framework: spec.framework_id.clone(),
            executor: spec.executor_id.clone(),
        }
    }

    /// Derives the owner of a running container from the path of its sandbox.
    pub fn of_sandbox(work_dir: &Path, sandbox: &Path) -> Option<Self> {
        let inner = sandbox.strip_prefix(work_dir.join("slaves")).ok()?;
        let mut ids = inner.iter().step_by(2);
        let mut next = || ids.next()?.to_str().map(String::from);
        Some(Self {
            agent: next()?,
            framework: next()?,
            executor: next()?,
        })
    }
}

/// Returns the directory that holds all runs of an executor.
pub fn runs_dir(
    work_dir: &Path,
    agent: &str,
    framework: &str,
    executor: &str,
) -> io::Result<PathBuf> {
    Ok(work_dir
        .join("slaves")
        .join(component(agent)?)
        .join("frameworks")
        .join(component(framework)?)
        .join("executors")
        .join(component(executor)?)
        .join("runs"))
}

/// Returns the sandbox of a top-level container.
pub fn run_path(
    work_dir: &Path,
    agent: &str,
    framework: &str,
    executor: &str,
    container: &ContainerId,
) -> io::Result<PathBuf> {
    Ok(runs_dir(work_dir, agent, framework, executor)?.join(component(container.as_str())?))
}

fn component(id: &str) -> io::Result<&str> {
    if id.is_empty() || id == "." || id == ".." || id.contains(['/', '\0']) {
        let message = format!("'{id}' cannot be part of a path");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
    }
    Ok(id)
}

/// Creates the missing directories of a path with mode 0755, whatever the agent's umask is, so
/// that tasks of other users can reach their files.
pub fn create_directories(path: &Path) -> io::Result<()> {
    let ancestors = path.ancestors();
    let missing = ancestors.take_while(|one| !one.as_os_str().is_empty() && !one.exists());
    let missing: Vec<&Path> = missing.collect();
    fs::create_dir_all(path)?;
    let mut missing = missing.into_iter();
    missing.try_for_each(|one| fs::set_permissions(one, Permissions::from_mode(0o755)))
}

/// Creates a directory that the account owns.
pub fn make_owned(path: &Path, account: Option<&Account>) -> io::Result<()> {
    create_directories(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o750))?;
    own(path, account)
}

/// Changes the owner of a path to the account, without following a symbolic link.
pub fn own(path: &Path, account: Option<&Account>) -> io::Result<()> {
    match account {
        Some(account) => std::os::unix::fs::lchown(path, Some(account.uid), Some(account.gid)),
        None => Ok(()),
    }
}

/// Replaces a symbolic link atomically.
fn replace_link(target: &Path, link: &Path) -> io::Result<()> {
    if fs::read_link(link).is_ok_and(|current| current == target) {
        return Ok(());
    }
    let temporary = unique_sibling(link);
    symlink(target, &temporary)?;
    fs::rename(&temporary, link)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::run_dir::RunDir;
    use crate::container::test_support::launch_spec;

    #[test]
    fn a_sandbox_names_its_owner() {
        let work_dir = Path::new("/work");
        let path = run_path(work_dir, "a", "f", "e", &ContainerId::from("c")).unwrap();
        let owner = Owner::of_sandbox(work_dir, &path.join("containers/d")).unwrap();
        assert_eq!(
            [owner.agent, owner.framework, owner.executor],
            ["a", "f", "e"]
        );
        assert_eq!(Owner::of_sandbox(work_dir, Path::new("/work/other")), None);
    }

    #[test]
    fn task_sandbox_has_the_mesos_layout_and_a_latest_link() {
        let work = tempfile::tempdir().unwrap();
        for container in ["c1", "c2"] {
            let sandbox = Sandbox::of_run(work.path(), &launch_spec(container)).unwrap();
            let runs = work
                .path()
                .join("slaves/S0/frameworks/F0/executors/e1/runs");
            assert_eq!(sandbox.path, runs.join(container));
            sandbox.create(None).unwrap();
            sandbox.create(None).unwrap();
            assert_eq!(
                fs::read_link(runs.join("latest")).unwrap(),
                Path::new(container)
            );
            sandbox.open_outputs(None).unwrap();
            assert!(runs.join("latest/stdout").is_file());
        }
    }

    fn pod_task(container: &str, task: &str) -> LaunchSpec {
        LaunchSpec {
            parent: Some(ContainerId::from("pod")),
            task_id: Some(task.into()),
            ..launch_spec(container)
        }
    }

    #[test]
    fn pod_task_sandboxes_are_inside_that_of_the_pod() {
        let work = tempfile::tempdir().unwrap();
        let spec = pod_task("c2", "web");
        let pod = Sandbox::of_run(work.path(), &spec).unwrap();
        let runs = work
            .path()
            .join("slaves/S0/frameworks/F0/executors/e1/runs");
        assert_eq!(pod.path, runs.join("pod"));
        pod.create(None).unwrap();
        let sandbox = Sandbox::of_pod_task(&pod.path, &spec).unwrap();
        sandbox.create(None).unwrap();
        assert_eq!(sandbox.path, pod.path.join("containers/c2"));
        assert_eq!(
            fs::canonicalize(pod.path.join("tasks/web")).unwrap(),
            sandbox.path.canonicalize().unwrap()
        );
    }

    #[test]
    fn restarted_sidecar_continues_its_logs_but_follows_no_link() {
        let pod = tempfile::tempdir().unwrap();
        let start = |container: &str| {
            let mut spec = pod_task(container, "side");
            spec.is_job = true;
            let sandbox = Sandbox::of_pod_task(pod.path(), &spec).unwrap();
            sandbox.create(None).unwrap();
            for mut file in <[File; 2]>::from(sandbox.open_outputs(None).unwrap()) {
                io::Write::write_all(&mut file, container.as_bytes()).unwrap();
            }
        };
        let (logs, other) = (pod.path().join("tasks/side"), pod.path().join("other"));
        start("a");
        fs::write(&other, "").unwrap();
        replace_link(&other, &logs.join("stderr")).unwrap();
        start("b");
        let files = [logs.join("stdout"), logs.join("stderr"), other];
        assert_eq!(
            files.map(|it| fs::read_to_string(it).unwrap()),
            ["ab", "b", ""]
        );
    }

    #[test]
    fn pod_task_sandboxes_can_be_created_concurrently() {
        let work = tempfile::tempdir().unwrap();
        let create = |number: usize| {
            let spec = pod_task(&format!("c{number}"), &format!("t{number}"));
            let run = RunDir::new(work.path(), &ContainerId::from("pod"));
            let pod = Sandbox::of_run(work.path(), &spec).unwrap();
            run.record_sandbox(&pod.path).unwrap();
            pod.create(None).unwrap();
            let sandbox = Sandbox::of_pod_task(&pod.path, &spec).unwrap();
            sandbox.create(None).unwrap();
        };
        std::thread::scope(|scope| {
            for number in 0..16 {
                scope.spawn(move || create(number));
            }
        });
    }

    #[test]
    fn ids_cannot_escape_the_work_directory() {
        for bad in ["", ".", "..", "a/b", "../../etc", "a\0b"] {
            let mut spec = launch_spec("c1");
            spec.executor_id = bad.into();
            assert!(Sandbox::of_run(Path::new("/w"), &spec).is_err(), "{bad:?}");
            let spec = pod_task("c1", bad);
            assert!(
                Sandbox::of_pod_task(Path::new("/w"), &spec).is_err(),
                "{bad:?}"
            );
        }
    }
}
