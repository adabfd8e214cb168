//! A cgroup in all hierarchies: its creation, and moving processes into it.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};

use rustix::fs::Access;
use rustix::io::Errno;

use crate::controller::Controller;
use crate::detect::{Hierarchy, Version};
use crate::entrance::Entrance;
use crate::files::{self, errno, is_gone, named};
use crate::hierarchies::Hierarchies;

/// The child cgroup that holds a cgroup's processes.
pub const LEAF: &str = "leaf";
/// The child cgroup that the agent moves to, so that its own cgroup can delegate controllers.
const AGENT: &str = "agent";
/// The v2 controllers to enable, if available. `io` is needed for writeback accounting: see "The
/// agent's share" in the crate documentation.
pub(crate) const ENABLED: [&str; 4] = ["cpu", "memory", "pids", IO];
/// No limit needs this controller, and systemd does not delegate it to the units of a user.
const IO: &str = "io";
/// The v1 controllers that limit, measure or stop a plain command.
const PLAIN: [&str; 5] = ["cpu", "cpuacct", "memory", "pids", "freezer"];

/// A cgroup, identified by the same relative path in each hierarchy. It need not exist.
#[derive(Debug, Clone)]
pub struct Cgroup {
    hierarchies: Hierarchies,
    path: PathBuf,
    is_plain: bool,
}

impl Cgroup {
    pub(crate) fn new(hierarchies: Hierarchies, path: &Path) -> Self {
        // A leading slash must not lead out of the hierarchy.
        let inside =
            |part: &Component<'_>| matches!(part, Component::Normal(_) | Component::ParentDir);
        let path = path.components().filter(inside).collect();
        Self {
            hierarchies,
            path,
            is_plain: false,
        }
    }

    /// Returns the same cgroup with the layout for a plain command. Each v1 directory is expensive
    /// to create and remove, so this layout omits the leaf there, and the hierarchies that only OCI
    /// containers use. In those, a process that enters the cgroup stays where it is.
    #[must_use]
    pub fn plain(&self) -> Self {
        Self {
            is_plain: true,
            ..self.clone()
        }
    }

    /// Returns the path relative to the root of each hierarchy.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the child cgroup with this name.
    pub fn child(&self, name: impl AsRef<Path>) -> Self {
        let below = Self::new(self.hierarchies.clone(), name.as_ref());
        let path = match below.path.as_os_str().is_empty() {
            // An empty name must not refer to this cgroup, so the path is made invalid.
            true => self.path.join(".."),
            false => self.path.join(below.path),
        };
        Self { path, ..below }
    }

    /// Returns whether the cgroup exists in any hierarchy.
    pub fn exists(&self) -> bool {
        self.dirs()
            .is_ok_and(|dirs| dirs.iter().any(|(_, dir)| dir.exists()))
    }

    /// Creates the cgroup and its ancestors in all hierarchies that are in use. Idempotent.
    pub fn create(&self) -> io::Result<()> {
        for (hierarchy, dir) in self.process_dirs()? {
            // The ancestors usually exist, and a plain command needs nothing else of them in v1.
            let skips_ancestors = self.is_plain && hierarchy.version == Version::V1;
            if !skips_ancestors || make_one(hierarchy, &dir).is_err() {
                make(hierarchy, &dir).map_err(|error| explain(hierarchy, error))?;
            }
        }
        Ok(())
    }

    /// Creates a cgroup that only sets some processes of a container apart, in the hierarchies in
    /// which its ancestor `within` exists. It gets no leaf, and in v2 no controllers. Idempotent.
    pub fn create_enclosure(&self, within: &Self) -> io::Result<()> {
        let below = self.checked_path()?.strip_prefix(within.checked_path()?);
        let below = below.map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))?;
        for (hierarchy, mut dir) in within.existing_dirs()? {
            for name in below {
                dir.push(name);
                make_one(hierarchy, &dir)?;
            }
        }
        Ok(())
    }

    /// Moves the calling thread into a cgroup from [`Self::create_enclosure`].
    pub fn enter_enclosure(&self) -> io::Result<()> {
        Entrance::open(&self.existing_dirs()?)?.enter()
    }

    /// Fails if the cgroup exists in no hierarchy.
    fn existing_dirs(&self) -> io::Result<Vec<(&Hierarchy, PathBuf)>> {
        let mut dirs = self.dirs()?;
        dirs.retain(|(_, dir)| dir.is_dir());
        match dirs.is_empty() {
            true => Err(named("find the cgroup", &self.path, Errno::NOENT.into())),
            false => Ok(dirs),
        }
    }

    /// Moves a process with all its threads into this cgroup. Its future children inherit it.
    pub fn add(&self, pid: u32) -> io::Result<()> {
        for (_, dir) in self.process_dirs()? {
            files::write(&dir.join("cgroup.procs"), pid)?;
        }
        self.set_oom_score(pid)
    }

    /// Moves the calling thread, and so a single-threaded process, into this cgroup. Its future
    /// children inherit it.
    pub fn enter(&self) -> io::Result<()> {
        self.entrance()?.enter()
    }

    /// Does the first half of [`Self::enter`], for a thread that will no longer see the machine's
    /// files when it enters. This process gets the cgroup's OOM score at once.
    pub fn entrance(&self) -> io::Result<Entrance> {
        let entrance = Entrance::open(&self.process_dirs()?)?;
        self.set_oom_score(std::process::id())?;
        Ok(entrance)
    }

    pub(crate) fn hierarchies(&self) -> &Hierarchies {
        &self.hierarchies
    }

    /// Returns the cgroup's directory in each hierarchy.
    pub(crate) fn dirs(&self) -> io::Result<Vec<(&Hierarchy, PathBuf)>> {
        let path = self.checked_path()?;
        let all = self.hierarchies.all().iter();
        Ok(all
            .map(|hierarchy| (hierarchy, hierarchy.mount.join(path)))
            .collect())
    }

    /// Returns the directories that hold the processes, in the hierarchies that are in use. Earlier
    /// versions and runtimes may have created others.
    pub(crate) fn process_dirs(&self) -> io::Result<Vec<(&Hierarchy, PathBuf)>> {
        let mut found = Vec::new();
        for (hierarchy, dir) in self.dirs()? {
            let has = |name: &&str| hierarchy.controllers.iter().any(|found| found == name);
            if self.is_plain && hierarchy.version == Version::V1 {
                found.extend(PLAIN.iter().any(has).then_some((hierarchy, dir)));
            } else if self.hierarchies.is_in_use(hierarchy) {
                found.push((hierarchy, leaf_of(&dir)));
            }
        }
        Ok(found)
    }

    /// Returns the directory in the hierarchy that has a controller.
    pub(crate) fn dir_with(&self, controller: Controller) -> io::Result<(Version, PathBuf)> {
        let hierarchy = self.hierarchies.find(controller)?;
        Ok((
            hierarchy.version,
            hierarchy.mount.join(self.checked_path()?),
        ))
    }

    /// Rejects the root cgroup, which contains every process of the host.
    fn checked_path(&self) -> io::Result<&Path> {
        let leads_up = self
            .path
            .components()
            .any(|part| part == Component::ParentDir);
        if leads_up || self.path.as_os_str().is_empty() {
            let text = format!(
                "'{}' does not name a cgroup below the root",
                self.path.display()
            );
            return Err(io::Error::new(ErrorKind::InvalidInput, text));
        }
        Ok(&self.path)
    }
}

/// Adds advice to an error from creating a cgroup.
fn explain(hierarchy: &Hierarchy, error: io::Error) -> io::Error {
    let mount = hierarchy.mount.display();
    let cure = match errno(&error) {
        Some(Errno::ROFS) => format!(
            "{mount} is mounted read-only: mount it read-write, \
             or start the container that this runs in with --privileged"
        ),
        Some(Errno::ACCESS | Errno::PERM) => {
            "run as root, or in a cgroup that is delegated to this user: \
             under systemd by Delegate=yes in the unit, with a cgroups root below its cgroup"
                .to_string()
        }
        _ => return error,
    };
    io::Error::new(error.kind(), format!("{error}: {cure}"))
}

/// Returns the leaf directory of a cgroup. A path that already names a leaf is returned unchanged.
pub(crate) fn leaf_of(dir: &Path) -> PathBuf {
    match dir.ends_with(LEAF) {
        true => dir.to_owned(),
        false => dir.join(LEAF),
    }
}

/// Creates a cgroup and its ancestors.
fn make(hierarchy: &Hierarchy, dir: &Path) -> io::Result<()> {
    if let Some(above) = dir.parent() {
        if above != hierarchy.mount {
            make(hierarchy, above)?;
        }
        // A leaf needs no controllers, because the limits are on its parent.
        if hierarchy.version == Version::V2 && !dir.ends_with(LEAF) {
            enable_controllers(hierarchy, above)?;
        }
    }
    make_one(hierarchy, dir)
}

pub(crate) fn make_one(hierarchy: &Hierarchy, dir: &Path) -> io::Result<()> {
    match fs::create_dir(dir) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && dir.is_dir() => {}
        made => made.map_err(|error| named("create", dir, error))?,
    }
    let has = |name: &str| hierarchy.controllers.iter().any(|found| found == name);
    if hierarchy.version == Version::V1 && has("cpuset") {
        // A cpuset without CPUs and memory nodes accepts no processes.
        for name in ["cpuset.cpus", "cpuset.mems"] {
            let file = dir.join(name);
            if files::read(&file)?.is_empty() {
                let above = dir.parent().unwrap_or(dir).join(name);
                files::write(&file, files::read(&above)?)?;
            }
        }
    }
    if hierarchy.version == Version::V1 && has("memory") {
        // Before Linux 5.11, a limit applies to child cgroups only if this is on.
        let counts_below = dir.join("memory.use_hierarchy");
        if files::read_if_there(&counts_below)?.as_deref() == Some("0") {
            files::write(&counts_below, 1)?;
        }
    }
    Ok(())
}

/// Enables the controllers for the children of `dir`.
fn enable_controllers(hierarchy: &Hierarchy, dir: &Path) -> io::Result<()> {
    let file = dir.join("cgroup.subtree_control");
    let enabled = files::read(&file)?;
    let is_missing = |name: &&str| {
        let is_offered = hierarchy.controllers.iter().any(|offered| offered == name);
        is_offered && !enabled.split(' ').any(|enabled| enabled == *name)
    };
    let mut missing: Vec<&str> = ENABLED.into_iter().filter(is_missing).collect();
    if missing.contains(&IO) && !can_enable(dir, IO)? {
        missing.retain(|name| *name != IO);
    }
    if !missing.is_empty() && dir == hierarchy.mount.join(&hierarchy.own) {
        leave_for_leaf(hierarchy, dir)?;
    }
    for name in missing {
        files::write(&file, format!("+{name}"))?;
    }
    Ok(())
}

/// Returns whether `dir` has a controller, and this process may pass it on to the children.
fn can_enable(dir: &Path, name: &str) -> io::Result<bool> {
    let offered = files::read(&dir.join("cgroup.controllers"))?;
    let access = rustix::fs::access(dir.join("cgroup.subtree_control"), Access::WRITE_OK);
    Ok(access.is_ok() && offered.split(' ').any(|offered| offered == name))
}

/// Moves the processes in the agent's own cgroup to a child. Except for the root, a cgroup with
/// processes cannot enable controllers for its children.
fn leave_for_leaf(hierarchy: &Hierarchy, dir: &Path) -> io::Result<()> {
    let is_top = !dir.join("cgroup.type").exists();
    if is_top {
        return Ok(());
    }
    let leaf = dir.join(AGENT);
    for pid in files::read(&dir.join("cgroup.procs"))?.lines() {
        make_one(hierarchy, &leaf)?;
        match files::write(&leaf.join("cgroup.procs"), pid) {
            // The process has exited.
            Err(error) if errno(&error) == Some(Errno::SRCH) => {}
            other => other?,
        }
    }
    Ok(())
}

/// Returns the directories of a cgroup and its descendants, deepest first.
pub(crate) fn subtree(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(found),
        Err(error) => return Err(named("list", dir, error)),
    };
    for entry in entries {
        let entry = match entry.and_then(|entry| Ok((entry.file_type()?, entry.path()))) {
            Ok(entry) => entry,
            Err(error) if is_gone(&error) => continue,
            Err(error) => return Err(named("list", dir, error)),
        };
        if entry.0.is_dir() {
            found.extend(subtree(&entry.1)?);
        }
    }
    found.push(dir.to_owned());
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::Unified;

    #[test]
    fn controllers_are_enabled_in_every_ancestor() {
        let tree = Unified::new("cpu io memory hugetlb pids");
        tree.file("cgroup.controllers", "cpu io memory hugetlb pids");
        tree.file("cgroup.subtree_control", "memory io");
        tree.file("caprock/cgroup.subtree_control", "");
        tree.file("caprock/cgroup.controllers", "cpu io memory pids");
        tree.hierarchies().group("/caprock/c1").create().unwrap();
        // The kernel accumulates the writes, but a plain file keeps only the last one.
        assert_eq!(tree.read("cgroup.subtree_control"), "+pids");
        assert_eq!(tree.read("caprock/cgroup.subtree_control"), "+io");
        assert!(tree.path("caprock/c1/leaf").is_dir());
        // A path may name the leaf itself, whose parent gets no controllers.
        tree.hierarchies()
            .group("caprock/c1")
            .child("leaf")
            .create()
            .unwrap();
        assert!(!tree.path("caprock/c1/leaf/leaf").exists());
    }

    #[test]
    fn io_controller_is_not_enabled_where_it_was_not_delegated() {
        let tree = Unified::new("cpu io memory pids");
        tree.file("unit/cgroup.controllers", "cpu memory pids");
        tree.file("unit/cgroup.subtree_control", "");
        tree.hierarchies().group("unit/tasks").create().unwrap();
        assert_eq!(tree.read("unit/cgroup.subtree_control"), "+pids");
    }

    #[test]
    fn agent_moves_to_a_child_of_its_own_cgroup() {
        let mut tree = Unified::new("memory");
        tree.own = PathBuf::new();
        tree.file("cgroup.subtree_control", "");
        tree.file("cgroup.procs", "12");
        tree.file("agent/cgroup.procs", "");
        tree.hierarchies().group("caprock").create().unwrap();
        assert_eq!(
            tree.read("agent/cgroup.procs"),
            "",
            "all is allowed at the top"
        );
        tree.file("cgroup.subtree_control", "");
        tree.file("cgroup.type", "domain");
        tree.hierarchies().group("caprock").create().unwrap();
        assert_eq!(tree.read("agent/cgroup.procs"), "12");
        assert_eq!(tree.read("cgroup.subtree_control"), "+memory");
    }

    #[test]
    fn root_cgroup_cannot_be_named() {
        let tree = Unified::new("memory");
        for name in ["", "/", ".", "..", "caprock/..", "../init.scope"] {
            let group = tree.hierarchies().group(name);
            assert_eq!(
                group.create().unwrap_err().kind(),
                ErrorKind::InvalidInput,
                "{name}"
            );
            assert!(group.add(1).is_err() && !group.exists(), "{name}");
        }
        let group = tree.hierarchies().group("caprock");
        assert_eq!(group.child("/etc").path(), Path::new("caprock/etc"));
        for name in ["", ".", ".."] {
            assert!(group.child(name).create().is_err(), "{name}");
        }
    }

    #[test]
    fn failure_to_create_a_cgroup_includes_advice() {
        let tree = Unified::new("memory");
        let hierarchies = tree.hierarchies();
        let reported = |errno: Errno| {
            let error = named("make", Path::new("/x"), errno.into());
            explain(&hierarchies.all()[0], error).to_string()
        };
        assert!(reported(Errno::ROFS).contains("mounted read-only"));
        assert!(reported(Errno::ACCESS).contains("run as root"));
        assert!(reported(Errno::ACCESS).contains("Delegate=yes"));
        assert!(reported(Errno::NOSPC).starts_with("cannot make /x"));
    }
}
