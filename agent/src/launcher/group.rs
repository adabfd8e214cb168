//! The launcher's view of a container's cgroup.

use std::io::{self, PipeWriter};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use caprock_cgroups::{Cgroup, Kept};
use caprock_runtime::Bundle;

use super::charge::Charge;
use super::error::Error;

use crate::container::hierarchies;
use crate::container::run_dir::{GroupPaths, LimitExceeded};

/// Moves this process into the launchers' cgroup, so that stopping the agent's service does not
/// kill its children. The cgroup is created again if a cleanup script has removed it while it was
/// empty, and so is its parent with the limits for all containers.
pub(super) fn enter_launchers(path: &Path) -> Result<(), Error> {
    let hierarchies = hierarchies().map_err(failed)?;
    let launchers = hierarchies.group(path);
    let entered = match (launchers.enter(), path.parent()) {
        (Err(error), Some(root)) if error.kind() == io::ErrorKind::NotFound => {
            hierarchies.prepare(root).and_then(|_| launchers.enter())
        }
        (entered, _) => entered,
    };
    entered.map_err(failed)
}

/// The cgroups of the container and of the launchers.
#[derive(Debug)]
pub(super) struct Group {
    container: Cgroup,
    launchers: Cgroup,
    /// The cgroup of a check or a session, inside the container's.
    enclosure: Option<Cgroup>,
    pub charge: Charge,
    /// The open files of a cgroup that is used for many commands.
    pub kept: Option<Arc<Kept>>,
}

/// The thread that watches for OOM kills. Dropping this stops it.
#[derive(Debug)]
pub(super) struct OomWatch(Option<(PipeWriter, JoinHandle<()>)>);

impl Drop for OomWatch {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            // A panic has already been printed.
            let _ = thread.join();
        }
    }
}

impl Group {
    pub fn open(paths: &GroupPaths) -> Result<Self, Error> {
        Self::open_at(&paths.container, paths)
    }

    /// Opens a new cgroup for many plain commands.
    pub fn keep(paths: &GroupPaths) -> Result<(Self, Arc<Kept>), Error> {
        let mut group = Self::open(paths)?;
        let kept = Kept::open(&group.container.plain(), &group.launchers.plain());
        let kept = Arc::new(kept.map_err(failed)?);
        group.kept = Some(Arc::clone(&kept));
        Ok((group, kept))
    }

    /// Removes the container's cgroup.
    pub fn remove(&self) -> Result<(), Error> {
        self.container.remove().map_err(failed)
    }

    /// Returns the user and the system CPU time of all commands so far, as statistics report them.
    pub fn cpu_seconds(&self) -> io::Result<(f64, f64)> {
        let used = self.container.usage()?.statistics;
        Ok((used.cpus_user_time_secs(), used.cpus_system_time_secs()))
    }

    /// Returns the cgroup that a command must enter to run inside another container, or `None` if
    /// the runtime moves it there.
    pub fn of_inside(bundle: &Bundle, paths: Option<&GroupPaths>) -> Result<Option<Self>, Error> {
        let path = bundle.container.cgroup.as_deref();
        let path = path.filter(|_| bundle.is_in_group).zip(paths);
        path.map(|(path, paths)| Self::open_at(path, paths))
            .transpose()
    }

    fn open_at(container: &Path, paths: &GroupPaths) -> Result<Self, Error> {
        let hierarchies = hierarchies().map_err(failed)?;
        Ok(Self {
            charge: Charge::new(
                hierarchies.group(container),
                hierarchies.group(&paths.launchers),
            ),
            container: hierarchies.group(container),
            launchers: hierarchies.group(&paths.launchers),
            enclosure: paths.enclosure.as_ref().map(|it| hierarchies.group(it)),
            kept: None,
        })
    }

    /// Starts a process in the container's cgroup. A child starts in its parent's cgroup, so the
    /// launcher enters it briefly, which is faster than an intermediate process.
    pub fn start<T>(&self, start: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        self.container.enter().map_err(failed)?;
        self.enter_enclosure()?;
        let started = start();
        enter_launchers(self.launchers.path())?;
        started
    }

    /// Enters the cgroup of a command that runs without an OCI runtime, so that this thread can
    /// start it there. It stays in the launchers' cgroup in the hierarchies that it does not use.
    pub fn enter_plain(&self) -> Result<(), Error> {
        match &self.kept {
            Some(kept) => kept.enter().map_err(failed),
            None => self.container.plain().enter().map_err(failed),
        }
    }

    /// Like [`Self::enter_plain`], but does `first` outside the cgroup. That may change which files
    /// this thread sees.
    pub fn enter_plain_after<T>(
        &self,
        first: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, Error> {
        if let Some(kept) = &self.kept {
            let outcome = first()?;
            kept.enter().map_err(failed)?;
            return Ok(outcome);
        }
        let entrance = self.container.plain().entrance().map_err(failed)?;
        let outcome = first()?;
        entrance.enter().map_err(failed)?;
        Ok(outcome)
    }

    /// Returns to the launchers' cgroup. This is also needed after another thread has entered,
    /// because the OOM score, and in v2 the cgroup, belong to the whole process.
    pub fn leave_plain(&self) -> Result<(), Error> {
        match &self.kept {
            Some(kept) => kept.leave().map_err(failed),
            None => self.launchers.plain().enter().map_err(failed),
        }
    }

    /// Moves this process into the cgroup of a running plain command.
    pub fn join_plain(&self) -> Result<(), Error> {
        enter_launchers(self.launchers.path())?;
        self.enter_plain()?;
        self.enter_enclosure()
    }

    fn enter_enclosure(&self) -> Result<(), Error> {
        let entered = self.enclosure.as_ref().map(Cgroup::enter_enclosure);
        entered.unwrap_or(Ok(())).map_err(failed)
    }

    /// Applies the device rules, for a runtime that does not manage cgroups.
    pub fn set_devices(&self, rules: &[(bool, String)]) -> Result<(), Error> {
        self.container.set_devices(rules).map_err(failed)
    }

    /// Returns the OOM score for processes that the runtime moves into the cgroup. Processes that
    /// start there inherit it.
    pub fn oom_score(&self) -> Result<Option<i32>, Error> {
        let score = self.container.oom_score().map_err(failed)?;
        Ok((score > 0).then_some(score))
    }

    /// Kills the whole container when any of its processes is OOM-killed, as Mesos does.
    pub fn end_when_out_of_memory(&self) -> io::Result<OomWatch> {
        let (group, charge) = (self.container.clone(), self.charge.clone());
        let (stopped, stop) = io::pipe()?;
        let watch = move || {
            let ended = match group.wait_for_oom(stopped.as_fd()) {
                Ok(true) => charge.end().and_then(|()| group.kill()),
                Ok(false) => Ok(()),
                Err(error) => Err(error),
            };
            if let Err(error) = ended {
                eprintln!("caprock launch: cannot kill the container after an OOM kill: {error}");
            }
        };
        let thread = std::thread::Builder::new().name("out-of-memory".into());
        Ok(OomWatch(Some((stop, thread.spawn(watch)?))))
    }

    /// Returns the exceeded memory limit, if a process was OOM-killed.
    pub fn exceeded(&self) -> io::Result<Option<LimitExceeded>> {
        if self.container.oom_kills()? == 0 {
            return Ok(None);
        }
        Ok(Some(LimitExceeded {
            message: self.limiting()?.oom_message()?,
            used_bytes: self
                .container
                .usage()?
                .memory_peak_bytes
                .unwrap_or_default(),
            is_disk: false,
            is_processes: false,
        }))
    }

    /// Explains a failure that the limit on processes may have caused. Programs only report that a
    /// resource is temporarily unavailable.
    pub fn reached_process_limit(&self) -> io::Result<Option<LimitExceeded>> {
        let limit = self.container.reached_process_limit()?;
        Ok(limit.map(|limit| LimitExceeded {
            message: format!(
                "The task has reached its limit of {limit} processes and threads; start fewer, or \
                 request more `mem`"
            ),
            used_bytes: 0,
            is_disk: false,
            is_processes: true,
        }))
    }

    /// Returns the cgroup of the container's pod, or else the container's own.
    pub fn outermost(&self) -> io::Result<Cgroup> {
        let (root, own) = (self.launchers.path().parent(), self.container.path());
        let path = own.ancestors().find(|path| path.parent() == root);
        Ok(hierarchies()?.group(path.unwrap_or(own)))
    }

    /// Returns the cgroup whose memory limit applies: the container's own, or that of its pod.
    fn limiting(&self) -> io::Result<Cgroup> {
        let root = self.launchers.path().parent();
        let paths = self.container.path().ancestors();
        for path in paths.take_while(|path| Some(*path) != root) {
            let group = hierarchies()?.group(path);
            if group.usage()?.statistics.mem_limit_bytes.is_some() {
                return Ok(group);
            }
        }
        Ok(self.container.clone())
    }
}

fn failed(error: io::Error) -> Error {
    Error::io("use the cgroup", error)
}
