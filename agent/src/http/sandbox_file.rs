//! Opens files in sandboxes for API clients. Tasks can create links in their sandboxes, so the
//! kernel resolves paths beneath the sandbox, which is safe even against concurrent changes. A link
//! to one of the container's volumes is allowed: its target is compared with the known volumes, and
//! the volume is opened by the agent's own path.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};

use caprock_model::{ContainerId, ExecutorId, FrameworkId};
use rustix::fs::{Dir, Mode, OFlags, ResolveFlags, Stat};

/// Components of a sandbox's path below the work dir: `slaves/A/frameworks/F/executors/E/runs/R`.
const SANDBOX_DEPTH: usize = 8;
/// The fixed components and their positions.
const FIXED: [(usize, &str); 4] = [
    (0, "slaves"),
    (2, "frameworks"),
    (4, "executors"),
    (6, "runs"),
];
/// Maximum number of volume links in one path, which prevents loops.
const LINKS_MAX: usize = 40;

/// A path inside of a sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SandboxFile {
    /// The sandbox; its last component may be the link `latest`.
    root: PathBuf,
    inner: PathBuf,
    /// Directories of the volumes that links may lead to.
    volumes: Vec<PathBuf>,
}

impl SandboxFile {
    /// Parses a sandbox's real path, or the virtual path that starts with `/frameworks`. Returns
    /// `None` for any other path.
    pub fn parse(work_dir: &Path, agent_id: Option<&str>, path: &str) -> Option<Self> {
        let path = Path::new(path);
        let below = match path.strip_prefix(work_dir) {
            Ok(below) => below.to_path_buf(),
            Err(_) => {
                let below = path.strip_prefix("/").ok()?;
                below.starts_with("frameworks").then_some(())?;
                Path::new("slaves").join(agent_id?).join(below)
            }
        };
        let parts: Vec<&std::ffi::OsStr> = below
            .components()
            .map(|part| match part {
                Component::Normal(part) => Some(part),
                _ => None,
            })
            .collect::<Option<_>>()?;
        let fits = |(index, name): &(usize, &str)| parts.get(*index).is_some_and(|p| p == name);
        if parts.len() < SANDBOX_DEPTH || !FIXED.iter().all(fits) {
            return None;
        }
        let root = work_dir.join(parts[..SANDBOX_DEPTH].iter().collect::<PathBuf>());
        let inner: PathBuf = parts[SANDBOX_DEPTH..].iter().collect();
        let inner = if inner.as_os_str().is_empty() {
            PathBuf::from(".")
        } else {
            inner
        };
        Some(Self {
            root,
            inner,
            volumes: Vec::new(),
        })
    }

    /// Resolves `latest`, and determines the sandbox's owner.
    pub fn settle(&mut self) -> io::Result<ContainerId> {
        // The agent creates the link `latest`, so it can be trusted. Everything below it is
        // controlled by the task.
        self.root = fs::canonicalize(&self.root)?;
        let name = self.root.file_name().unwrap_or_default();
        Ok(ContainerId::from(&*name.to_string_lossy()))
    }

    pub fn sandbox(&self) -> &Path {
        &self.root
    }

    /// Returns the path below the sandbox.
    pub fn inner(&self) -> &Path {
        &self.inner
    }

    /// Returns the executor that the path names.
    pub fn executor(&self) -> Option<(FrameworkId, ExecutorId)> {
        let mut upwards = self.root.iter().rev();
        let executor = upwards.nth(2)?.to_str()?;
        let framework = upwards.nth(1)?.to_str()?;
        Some((framework.into(), executor.into()))
    }

    /// Returns the sandbox without `latest`. Unlike [`Self::settle`], it needs one system call.
    pub fn run_directory(&self) -> io::Result<PathBuf> {
        match fs::read_link(&self.root) {
            Ok(run) => Ok(self.root.with_file_name(run)),
            // It exists, and is not a link.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(self.root.clone()),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the sandbox lacks the first component of the path.
    pub fn is_missing(&self) -> bool {
        let first = self.root.join(self.inner.iter().next().unwrap_or_default());
        fs::symlink_metadata(first).is_err()
    }

    /// Lets links lead to these directories.
    pub fn allow(&mut self, volumes: Vec<PathBuf>) {
        self.volumes = volumes;
    }

    /// Opens the file or directory for reading.
    pub fn open(&self) -> io::Result<File> {
        // Opening a pipe that has no writer must not block.
        let opened = self.reach(&self.inner, OFlags::RDONLY | OFlags::NONBLOCK)?;
        Ok(opened.into())
    }

    /// Opens another file in the directory of this one.
    pub fn open_sibling(&self, name: &str) -> io::Result<File> {
        let inner = self.inner.with_file_name(name);
        Ok(self
            .reach(&inner, OFlags::RDONLY | OFlags::NONBLOCK)?
            .into())
    }

    /// Returns the target of a link in this directory, if it is accessible.
    pub fn behind(&self, name: &Path) -> io::Result<Stat> {
        let reached = self.reach(&self.inner.join(name), OFlags::PATH)?;
        Ok(rustix::fs::fstat(reached)?)
    }

    fn reach(&self, inner: &Path, how: OFlags) -> io::Result<OwnedFd> {
        let (mut root, mut inner) = (self.root.as_path(), self.with_real_names(inner)?);
        for _ in 0..LINKS_MAX {
            let dir = rustix::fs::open(
                root,
                OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
                Mode::empty(),
            )?;
            match self.follow(&dir, &inner) {
                Some(next) => (root, inner) = next,
                None => return open_beneath(dir, &inner, how),
            }
        }
        Err(io::ErrorKind::NotFound.into())
    }

    /// Restores the real names in a path. Names that are not UTF-8 are listed and requested with
    /// U+FFFD for the invalid bytes.
    fn with_real_names(&self, inner: &Path) -> io::Result<PathBuf> {
        let mut real = PathBuf::new();
        for part in inner {
            let reported = part.to_str().filter(|name| name.contains('\u{fffd}'));
            let name = match reported {
                Some(reported) => self.name_reported_as(&real, reported)?,
                None => None,
            };
            real.push(name.as_deref().unwrap_or(part));
        }
        Ok(real)
    }

    fn name_reported_as(&self, dir: &Path, reported: &str) -> io::Result<Option<OsString>> {
        let dir = self.reach(
            &Path::new(".").join(dir),
            OFlags::RDONLY | OFlags::DIRECTORY,
        )?;
        for entry in Dir::read_from(dir)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy() == reported {
                let name = entry.file_name().to_bytes().to_vec();
                return Ok(Some(OsString::from_vec(name)));
            }
        }
        Ok(None)
    }

    /// Rewrites a path that passes through a link to a volume, or through an absolute link into the
    /// sandbox. The kernel would reject both kinds of link as escaping the sandbox.
    fn follow(&self, dir: &OwnedFd, inner: &Path) -> Option<(&Path, PathBuf)> {
        let mut way = PathBuf::new();
        let mut rest = inner.components();
        while let Some(part) = rest.next() {
            way.push(part);
            let found = open_beneath(dir, &way, OFlags::PATH | OFlags::NOFOLLOW).ok()?;
            let Ok(target) = rustix::fs::readlinkat(found, "", Vec::new()) else {
                continue;
            };
            let target = PathBuf::from(OsString::from_vec(target.into_bytes()));
            let mut roots = self.volumes.iter().chain([&self.root]);
            let led = roots.find_map(|root| Some((root, target.strip_prefix(root).ok()?)));
            if let Some((root, below)) = led {
                // The leading `.` keeps the path non-empty when it refers to the root itself.
                let parts = [Component::CurDir].into_iter().chain(below.components());
                return Some((root.as_path(), parts.chain(rest).collect()));
            }
        }
        None
    }
}

/// Opens a file in a sandbox for reading, unless an absolute link or a volume is on its path.
pub fn open_plain(sandbox: &File, inner: &Path) -> io::Result<File> {
    Ok(open_beneath(sandbox, inner, OFlags::RDONLY | OFlags::NONBLOCK)?.into())
}

fn open_beneath(dir: impl AsFd, inner: &Path, how: OFlags) -> io::Result<OwnedFd> {
    let opened = rustix::fs::openat2(
        dir,
        inner,
        how | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS,
    );
    opened.map_err(|error| match error {
        // A path that escapes is reported as missing.
        rustix::io::Errno::XDEV | rustix::io::Errno::LOOP => io::ErrorKind::NotFound.into(),
        other => other.into(),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Read;
    use std::os::unix::fs::symlink;

    use super::*;

    const RUN: &str = "slaves/S0/frameworks/F/executors/E/runs";

    #[test]
    fn only_sandbox_paths_are_accepted() {
        let parse = |path: &str| SandboxFile::parse(Path::new("/w"), Some("S0"), path);
        let real = parse(&format!("/w/{RUN}/c1/a/b")).unwrap();
        assert_eq!(real.root, Path::new("/w").join(RUN).join("c1"));
        assert_eq!(real.inner, Path::new("a/b"));
        assert_eq!(real.executor(), Some(("F".into(), "E".into())));
        let virtual_path = parse("/frameworks/F/executors/E/runs/latest").unwrap();
        assert_eq!(virtual_path.root, Path::new("/w").join(RUN).join("latest"));
        for bad in [
            "/etc/passwd",
            "/w/meta/CURRENT",
            "/w/slaves/S0/frameworks/F/executors/E/runs",
            "/w/slaves/S0/frameworks/F/executors/E/runs/../../../../../../meta",
            "/w/slaves/S0/frameworks/F/executors/E/runs/c1/../../x",
            "/w/slaves/S0/other/F/executors/E/runs/c1/x",
            "relative",
            "",
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
        assert_eq!(
            SandboxFile::parse(Path::new("/w"), None, "/frameworks/F/executors/E/runs/x"),
            None
        );
    }

    #[test]
    fn links_cannot_escape_the_sandbox() {
        let work = tempfile::tempdir().unwrap();
        let run = work.path().join(RUN).join("c1");
        fs::create_dir_all(run.join("dir")).unwrap();
        fs::write(run.join("dir/file"), "inside").unwrap();
        fs::write(work.path().join("secret"), "outside").unwrap();
        symlink("c1", work.path().join(RUN).join("latest")).unwrap();
        symlink("dir/file", run.join("fine")).unwrap();
        symlink(work.path().join("secret"), run.join("absolute")).unwrap();
        symlink("../../../../../../../../secret", run.join("relative")).unwrap();
        symlink(work.path(), run.join("door")).unwrap();
        let open = |inner: &str| {
            let path = format!("{}/{RUN}/latest/{inner}", work.path().display());
            let mut text = String::new();
            SandboxFile::parse(work.path(), Some("S0"), &path)
                .unwrap()
                .open()
                .and_then(|mut file| file.read_to_string(&mut text))
                .map(|_| text)
        };
        assert_eq!(open("dir/file").unwrap(), "inside");
        assert_eq!(open("fine").unwrap(), "inside");
        for bad in ["absolute", "relative", "door/secret", "missing"] {
            assert_eq!(
                open(bad).unwrap_err().kind(),
                io::ErrorKind::NotFound,
                "{bad}"
            );
        }
    }

    #[test]
    fn non_utf8_names_can_be_opened_as_listed() {
        let work = tempfile::tempdir().unwrap();
        let run = work.path().join(RUN).join("c1");
        let dir = run.join(OsString::from_vec(b"f\xfcr".to_vec()));
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join(OsString::from_vec(b"\xe4".to_vec())), "text").unwrap();
        let open = |inner: &str| {
            let path = format!("{}/{RUN}/c1/{inner}", work.path().display());
            let file = SandboxFile::parse(work.path(), None, &path).unwrap();
            file.open().and_then(io::read_to_string)
        };
        assert_eq!(open("f\u{fffd}r/\u{fffd}").unwrap(), "text");
        assert!(open("f\u{fffd}r/\u{fffd}\u{fffd}").is_err());
        assert!(open("\u{fffd}").is_err());
    }

    #[test]
    fn links_lead_to_the_containers_own_volumes() {
        let work = tempfile::tempdir().unwrap();
        let work = work.path().canonicalize().unwrap();
        let run = work.join(RUN).join("c1");
        let (own, other) = (work.join("volumes/own"), work.join("volumes/other"));
        fs::create_dir_all(run.join("containers/c2")).unwrap();
        fs::create_dir(run.join("tasks")).unwrap();
        symlink("c1", work.join(RUN).join("latest")).unwrap();
        symlink("../containers/c2", run.join("tasks/t")).unwrap();
        for (volume, name) in [(&own, "own"), (&other, "other")] {
            fs::create_dir_all(volume.join("dir")).unwrap();
            fs::write(volume.join("dir/file"), name).unwrap();
            symlink(volume, run.join(name)).unwrap();
        }
        symlink(&own, run.join("containers/c2/data")).unwrap();
        symlink(run.join("own"), run.join("containers/c2/shared")).unwrap();
        symlink(own.join("../other"), run.join("aside")).unwrap();
        symlink(&other, own.join("out")).unwrap();
        symlink(run.join("circle"), run.join("circle")).unwrap();
        let file = |inner: &str| {
            let path = format!("{}/{RUN}/latest/{inner}", work.display());
            let mut file = SandboxFile::parse(&work, Some("S0"), &path).unwrap();
            assert_eq!(file.settle().unwrap(), ContainerId::from("c1"));
            file.allow(vec![own.clone()]);
            file
        };
        for good in ["own", "tasks/t/data", "tasks/t/shared"] {
            let opened = file(&format!("{good}/dir/file")).open();
            assert_eq!(io::read_to_string(opened.unwrap()).unwrap(), "own");
            let (dir, name) = good.rsplit_once('/').unwrap_or((".", good));
            let stat = file(dir).behind(Path::new(name)).unwrap();
            assert_eq!(stat.st_mode & 0o170_000, 0o040_000, "{good} is a directory");
        }
        for bad in ["other", "aside", "own/out", "circle"] {
            let opened = file(&format!("{bad}/dir/file")).open();
            assert_eq!(opened.unwrap_err().kind(), io::ErrorKind::NotFound, "{bad}");
            assert!(file(bad).open().is_err(), "{bad}");
        }
    }
}
