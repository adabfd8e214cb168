//! Puts the contents of secret volumes, which include a job's `files`, into a sandbox.
//!
//! A file that is free of secrets is an ordinary file there. Any other is a link to a directory of
//! the agent, because users can browse a sandbox and it outlives its task. Programs such as Python
//! resolve that link and then look beside the file, so the directory mirrors the sandbox: it has
//! the secret files under their own names, and links to everything else.
//!
//! This happens after the downloads, so that a task's own files win over them.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use caprock_proto::mesos::v1::ContainerInfo;
use caprock_proto::mesos::v1::volume::source::Type;
use rustix::fs::{AtFlags, Dir, Mode, OFlags, mkdirat, openat, symlinkat, unlinkat};
use rustix::io::Errno;

use super::{FileModes, MountError, path_in_sandbox};
use crate::container::account::Account;
use crate::container::run_dir::RunDir;

const DEFAULT_MODE: u32 = 0o400;

/// What the job runner states about the files of a container, by their container paths.
#[derive(Debug, Default)]
pub struct Marks {
    pub modes: FileModes,
    pub free_of_secrets: BTreeSet<String>,
}

/// The files of one container.
#[derive(Debug, Default)]
pub struct Files {
    sandbox: PathBuf,
    /// The sandbox of its pod, whose other tasks can replace the directories on the way to its own.
    pod: Option<PathBuf>,
    account: Option<Account>,
    entries: Vec<Entry>,
    /// Whether a file replaces what is at its path. Otherwise that is an error.
    replaces: bool,
    /// Whether the container sees mounts at these paths instead.
    are_copies: bool,
}

#[derive(Debug)]
struct Entry {
    path: String,
    data: Bytes,
    mode: u32,
    is_secret: bool,
}

impl Entry {
    /// Returns its directory relative to the sandbox, and its name.
    fn split(&self, sandbox: &Path) -> io::Result<(PathBuf, &OsStr)> {
        let path = Path::new(&self.path);
        path_in_sandbox(path.strip_prefix(sandbox).unwrap_or(path))
    }

    fn failed(&self, source: io::Error) -> MountError {
        let target = self.path.clone();
        MountError::Volume { target, source }
    }
}

impl Files {
    /// Collects the files of a container whose secrets and templates have their values.
    pub fn of(
        info: &ContainerInfo,
        marks: &Marks,
        sandbox: &Path,
        pod: Option<&Path>,
        account: Option<&Account>,
    ) -> Self {
        let entries = info.volumes.iter().filter_map(|volume| {
            let source = volume.source.as_ref();
            let source = source.filter(|it| it.r#type() == Type::Secret)?;
            let path = &volume.container_path;
            Some(Entry {
                path: path.clone(),
                data: source.secret.as_ref()?.value.as_ref()?.data.clone(),
                mode: marks.modes.get(path).copied().unwrap_or(DEFAULT_MODE),
                is_secret: !marks.free_of_secrets.contains(path),
            })
        });
        Self {
            sandbox: sandbox.to_owned(),
            pod: pod.map(Path::to_owned),
            account: account.cloned(),
            entries: entries.collect(),
            ..Self::default()
        }
    }

    /// Keeps what readers of the sandbox may see of files that a runtime mounts. They would
    /// otherwise find empty mount points.
    #[must_use]
    pub fn into_copies(mut self) -> Self {
        self.entries
            .retain(|it| !it.is_secret && !it.path.starts_with('/'));
        self.replaces = true;
        self.are_copies = true;
        self
    }

    /// Lets the files replace downloads. Their directories are created now, because an archive
    /// could otherwise make them read-only.
    pub fn expect_downloads(&mut self) -> Result<(), MountError> {
        self.replaces = true;
        self.entries.iter().try_for_each(|entry| {
            let create = |(parent, _): (PathBuf, _)| self.directory(&parent).map(drop);
            let created = entry.split(&self.sandbox).and_then(create);
            created.map_err(|error| entry.failed(error))
        })
    }

    /// Writes the files. Secrets go below `private`, which is deleted with the files of `run`.
    pub fn place(&self, run: &RunDir, private: &Path) -> Result<(), MountError> {
        let mirror = private.join("files");
        let secret = self.entries.iter().find(|it| it.is_secret);
        if let Some(secret) = secret {
            create_mirror(run, private, &mirror).map_err(|error| secret.failed(error))?;
        }
        let mut mirrored = BTreeSet::new();
        for entry in &self.entries {
            match self.place_one(entry, &mirror, &mut mirrored) {
                Ok(()) => {}
                // The task has its file even if a download is in the way of the copy.
                Err(error) if self.are_copies => {
                    tracing::warn!(path = entry.path, %error, "cannot copy a file to the sandbox");
                }
                Err(error) => return Err(entry.failed(error)),
            }
        }
        secret.map_or(Ok(()), |secret| {
            let completed = self.complete_mirror(&mirror, &mirrored);
            completed.map_err(|error| secret.failed(error))
        })
    }

    /// Writes a file, and adds the directories that it needs in the mirror to `mirrored`.
    fn place_one(
        &self,
        entry: &Entry,
        mirror: &Path,
        mirrored: &mut BTreeSet<PathBuf>,
    ) -> io::Result<()> {
        let (parent, name) = entry.split(&self.sandbox)?;
        let directory = self.directory(&parent)?;
        if self.replaces {
            unless(Errno::NOENT, unlinkat(&directory, name, AtFlags::empty()))?;
        }
        if !entry.is_secret {
            return self.write(entry, &directory, name);
        }
        self.write(entry, &directory_below(mirror, &parent, None)?, name)?;
        mirrored.extend(parent.ancestors().map(Path::to_owned));
        Ok(symlinkat(
            mirror.join(&parent).join(name),
            &directory,
            name,
        )?)
    }

    /// Opens a directory of the sandbox, starting from one that no task can replace.
    fn directory(&self, inner: &Path) -> io::Result<File> {
        let base = self.pod.as_deref().unwrap_or(&self.sandbox);
        let sandbox = self.sandbox.strip_prefix(base).map_err(io::Error::other)?;
        directory_below(base, &sandbox.join(inner), self.account.as_ref())
    }

    fn write(&self, entry: &Entry, directory: &File, name: &OsStr) -> io::Result<()> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file = File::from(openat(directory, name, flags, Mode::RUSR)?);
        file.write_all(&entry.data)?;
        hand_over(&file, entry.mode, self.account.as_ref())
    }

    /// Links the neighbours of the secret files, and opens the mirror to the task.
    fn complete_mirror(&self, mirror: &Path, mirrored: &BTreeSet<PathBuf>) -> io::Result<()> {
        for inner in mirrored {
            let original = self.directory(inner)?;
            let directory = directory_below(mirror, inner, None)?;
            for neighbour in Dir::read_from(&original)? {
                let neighbour = neighbour?;
                let name = OsStr::from_bytes(neighbour.file_name().to_bytes());
                let target = self.sandbox.join(inner).join(name);
                unless(Errno::EXIST, symlinkat(target, &directory, name))?;
            }
        }
        // It admits the same users as the sandbox. What a program wrote here would be lost.
        hand_over(&File::open(mirror)?, 0o550, self.account.as_ref())
    }
}

/// Creates a directory that only the agent can enter until it is complete.
fn create_mirror(run: &RunDir, private: &Path, mirror: &Path) -> io::Result<()> {
    run.record_secrets(private)?;
    fs::create_dir_all(mirror)?;
    for (directory, mode) in mirror.ancestors().zip([0o700, 0o711, 0o711]) {
        fs::set_permissions(directory, Permissions::from_mode(mode))?;
    }
    Ok(())
}

/// Opens a directory below `base`, and creates what is missing. No link is followed, because
/// downloads and the other tasks of a pod can create links in a sandbox.
fn directory_below(base: &Path, inner: &Path, account: Option<&Account>) -> io::Result<File> {
    inner.iter().try_fold(File::open(base)?, |parent, name| {
        let created = mkdirat(&parent, name, Mode::RWXU);
        unless(Errno::EXIST, created)?;
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let directory = match openat(&parent, name, flags, Mode::empty()) {
            Err(Errno::NOTDIR | Errno::LOOP) => {
                return Err(io::Error::other(format!(
                    "'{}' is a file, a link or a volume; put this file elsewhere",
                    name.display()
                )));
            }
            opened => File::from(opened?),
        };
        if created.is_ok() {
            hand_over(&directory, 0o755, account)?;
        }
        Ok(directory)
    })
}

/// Sets the mode, whatever the umask is, and the owner.
fn hand_over(file: &File, mode: u32, account: Option<&Account>) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(mode))?;
    account.map_or(Ok(()), |it| fchown(file, Some(it.uid), Some(it.gid)))
}

/// Accepts one expected error.
fn unless(expected: Errno, result: Result<(), Errno>) -> Result<(), Errno> {
    match result {
        Err(error) if error == expected => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use caprock_proto::MesosMessage;
    use serde_json::json;

    use super::*;

    struct Fixture {
        work: tempfile::TempDir,
        sandbox: PathBuf,
        run: RunDir,
    }

    impl Fixture {
        fn new() -> Self {
            let work = tempfile::tempdir().unwrap();
            let sandbox = work.path().canonicalize().unwrap().join("sandbox");
            fs::create_dir(&sandbox).unwrap();
            let run = RunDir::new(&work.path().join("containers"), &"c".into());
            Self { work, sandbox, run }
        }

        /// Describes files that all contain `sesame`.
        fn files(&self, ordinary: &[&str], secret: &[&str]) -> Files {
            let contents = json!({"type": "VALUE", "value": {"data": "c2VzYW1l"}});
            let source = json!({"type": "SECRET", "secret": contents});
            let volume = |path| json!({"mode": "RO", "container_path": path, "source": source});
            let volumes = Vec::from_iter(ordinary.iter().chain(secret).map(volume));
            let info = json!({"type": "MESOS", "volumes": volumes}).to_string();
            let info = ContainerInfo::from_json(info.as_bytes()).unwrap();
            let marks = Marks {
                modes: [("run.sh".to_owned(), 0o755)].into(),
                free_of_secrets: ordinary.iter().map(ToString::to_string).collect(),
            };
            Files::of(&info, &marks, &self.sandbox, None, None)
        }

        fn place(&self, files: &Files) -> Result<(), MountError> {
            files.place(&self.run, &self.work.path().join("secrets/c"))
        }
    }

    #[test]
    fn every_file_has_its_name_and_its_neighbours_and_secrets_go_with_the_task() {
        let fixture = Fixture::new();
        let sandbox = &fixture.sandbox;
        fs::write(sandbox.join("download"), "sesame").unwrap();
        let (ordinary, secret) = (["run.sh", "a/b/x", "c/y"], ["key", "./a/b/key"]);
        fixture.place(&fixture.files(&ordinary, &secret)).unwrap();
        for path in ordinary.iter().chain(&secret) {
            let real = sandbox.join(path).canonicalize().unwrap();
            assert_eq!(real.starts_with(sandbox), ordinary.contains(path), "{path}");
            let mode = real.metadata().unwrap().permissions().mode() & 0o777;
            assert_eq!(mode, if *path == "run.sh" { 0o755 } else { 0o400 });
            let inner = path.trim_start_matches("./");
            let root = Path::new(real.to_str().unwrap().strip_suffix(inner).unwrap());
            for other in ordinary.iter().chain(&secret).chain(&["download"]) {
                assert_eq!(fs::read(root.join(other)).unwrap(), b"sesame", "{path}");
            }
        }
        fixture.run.clear().unwrap();
        assert!(ordinary.iter().all(|it| sandbox.join(it).exists()));
        assert!(!secret.iter().any(|it| sandbox.join(it).exists()));
    }

    #[test]
    fn files_replace_downloads_and_are_not_written_through_links() {
        let fixture = Fixture::new();
        let (sandbox, outside) = (&fixture.sandbox, fixture.work.path().join("outside"));
        fs::create_dir(&outside).unwrap();
        fs::write(sandbox.join("key"), "default").unwrap();
        symlink(outside.join("file"), sandbox.join("conf")).unwrap();
        symlink(&outside, sandbox.join("out")).unwrap();
        assert!(fixture.place(&fixture.files(&["conf"], &[])).is_err());
        let place = |ordinary: &[&str], secret: &[&str]| {
            let mut files = fixture.files(ordinary, secret);
            files.replaces = true;
            fixture.place(&files)
        };
        for path in ["out/file", "../outside/file", "/file", ""] {
            assert!(place(&[path], &[]).is_err(), "{path}");
            assert!(place(&[], &[path]).is_err(), "{path}");
        }
        fixture.files(&["etc/a"], &[]).expect_downloads().unwrap();
        assert!(sandbox.join("etc").is_dir());
        place(&["conf"], &["key"]).unwrap();
        for path in ["conf", "key"] {
            assert_eq!(fs::read(sandbox.join(path)).unwrap(), b"sesame");
        }
        assert_eq!(fs::read_dir(outside).unwrap().count(), 0);
    }

    #[test]
    fn sandbox_in_a_pod_is_not_reached_through_a_link() {
        let fixture = Fixture::new();
        let (pod, outside) = (&fixture.sandbox, fixture.work.path().join("outside"));
        fs::create_dir_all(outside.join("task")).unwrap();
        symlink(&outside, pod.join("containers")).unwrap();
        let mut files = fixture.files(&["conf"], &[]);
        (files.sandbox, files.pod) = (pod.join("containers/task"), Some(pod.clone()));
        assert!(fixture.place(&files).is_err());
        assert!(!outside.join("task/conf").exists());
        fs::remove_file(pod.join("containers")).unwrap();
        fixture.place(&files).unwrap();
        assert!(pod.join("containers/task/conf").is_file());
    }

    #[test]
    fn mounted_files_are_copied_only_if_they_are_free_of_secrets() {
        let fixture = Fixture::new();
        let files = fixture.files(&["index.html", "/etc/app.conf"], &["key"]);
        fixture.place(&files.into_copies()).unwrap();
        let entries = fs::read_dir(&fixture.sandbox).unwrap();
        let names = Vec::from_iter(entries.map(|it| it.unwrap().file_name()));
        assert_eq!(names, ["index.html"]);
    }
}
