//! The process that unpacks trees into a sandbox, or packs its results. It follows no link. Under
//! an agent that is root, the kernel enforces that too: the sandbox becomes its root directory,
//! before it switches to the task's user.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::path::{Component, Path, PathBuf};
use std::process::ExitCode;

use caprock_model::job_task::INDEX_LINKS;
use caprock_trees::sandbox::{pattern_for, patterns_that_keep};
use caprock_trees::{Selection, Surroundings};
use rustix::fs::{Mode, OFlags, openat};

use crate::container::trees::{Action, Incoming, Packed, Place, Work, line_of, read_line};
use crate::logs;

/// How much of each log is stored.
const LOG_MAX_BYTES: u64 = 10 << 20;
const BUFFER_BYTES: usize = 64 << 10;
/// How the prologue of a job with `output`, or of a Slurm script, names the file that gets a log.
const REDIRECTION_NOTES: [&str; 2] = [
    "caprock: the output is in ",
    "caprock: the standard error is in ",
];

pub(super) fn run() -> ExitCode {
    match work() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn work() -> io::Result<()> {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, io::stdin().lock());
    let work: Option<Work> = read_line(&mut input)?;
    let Work { place, action } = work.ok_or(io::ErrorKind::UnexpectedEof)?;
    // The standard library would look for line ends in the archive.
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, output);
    let root = enter(&place).map_err(|error| explained("cannot enter the sandbox", &error))?;
    match action {
        Action::Unpack { links, seen_at } => {
            let mut patterns = unpack(&mut input, &root, &place.inner)?;
            super::input_links::add(&links, &root.join(&place.inner), &seen_at)
                .map_err(|error| explained("cannot link the inputs", &error))?;
            if !links.single_tasks.is_empty() {
                patterns.push(pattern_for(Path::new(INDEX_LINKS)));
            }
            output.write_all(&line_of(&patterns)?)?;
        }
        Action::PackResults(paths) => {
            open_directory(&root, &place.inner)?;
            let sandbox = root.join(&place.inner);
            let surroundings = Surroundings {
                aliases: place.aliases,
                temporary: place.temporary,
                volumes: place.volumes,
            };
            let selection = Selection::results(&sandbox, surroundings, &paths)?;
            selection.check_size()?;
            let missing = selection.missing().to_vec();
            let is_empty = paths.iter().all(|path| missing.contains(path));
            let packed = Packed {
                missing,
                lost_link: lost_link(&selection),
                size: selection.size(),
                is_empty,
                files: selection.files() as u64,
            };
            output.write_all(&line_of(&packed)?)?;
            caprock_trees::pack(&selection, &mut output)?;
        }
        Action::PackLogs => {
            output.write_all(&line_of(&Packed::default())?)?;
            let sandbox = open_directory(&root, &place.inner)?;
            pack_logs(&sandbox, &place.aliases, &mut output)?;
        }
    }
    output.flush()
}

/// Confines this process, and returns the path that [`Place::root`] then has.
fn enter(place: &Place) -> io::Result<PathBuf> {
    let is_confined = match std::os::unix::fs::chroot(&place.root) {
        Ok(()) => true,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => false,
        Err(error) => return Err(error),
    };
    let root = if is_confined {
        Path::new("/")
    } else {
        &place.root
    };
    std::env::set_current_dir(root)?;
    if let Some(account) = &place.account
        && !(is_confined && place.has_image_user)
    {
        account.switch_to()?;
    }
    Ok(root.to_owned())
}

fn lost_link(selection: &Selection) -> Option<String> {
    let (link, target) = selection.lost_links().first()?;
    Some(format!(
        "the link '{:.300}' points to '{:.300}', which is deleted with the task: copy that file \
         instead, for example with 'cp -L'",
        link.to_string_lossy(),
        target.to_string_lossy()
    ))
}

/// Returns the patterns that keep the workspace, and leave out the inputs.
fn unpack(input: &mut impl BufRead, root: &Path, inner: &Path) -> io::Result<Vec<String>> {
    let (sandbox, mut patterns) = (root.join(inner), Vec::new());
    while let Some(Incoming { path, size }) = read_line(input)? {
        // A workspace may have a directory `inputs` of its own.
        let is_new = |it: &&Path| sandbox.join(it).symlink_metadata().is_err();
        patterns.extend(path.ancestors().take_while(is_new).last().map(pattern_for));
        let mut tree = input.by_ref().take(size);
        // Nothing is replaced, or the task could lose its log or the link to a volume.
        let unpacked = caprock_trees::unpack_new(&mut tree, root, &inner.join(&path));
        let entries = unpacked.map_err(|error| {
            let name = path.to_str().filter(|it| !it.is_empty());
            let name = name.unwrap_or("the workspace");
            explained(&format!("Failed to unpack {name}"), &error)
        })?;
        if path.as_os_str().is_empty() {
            patterns.extend(patterns_that_keep(&sandbox, &entries));
        }
    }
    Ok(patterns)
}

/// Opens a task's sandbox. In a pod, the other tasks can replace the directories on the way.
fn open_directory(root: &Path, inner: &Path) -> io::Result<File> {
    let opened = File::open(root).and_then(|root| open_below(root, inner));
    opened.map_err(|error| explained("cannot open the sandbox", &error))
}

fn open_below(mut directory: File, path: &Path) -> io::Result<File> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    for part in path.components() {
        let Component::Normal(name) = part else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        directory = File::from(openat(&directory, name, flags, Mode::empty())?);
    }
    Ok(directory)
}

fn pack_logs(sandbox: &File, aliases: &[PathBuf], output: impl Write) -> io::Result<()> {
    // A task may delete its log or replace it with a link, which must not cost its results.
    let notice = |error: io::Error| {
        let notice = format!("caprock: cannot store this log: {error}\n");
        (0, notice.into_bytes())
    };
    let mut logs = ["stdout", "stderr"].map(|name| {
        let log = end_of_log(sandbox, name, LOG_MAX_BYTES);
        (name, log.unwrap_or_else(notice))
    });
    // Both logs usually name the same file.
    let mut previous: Option<PathBuf> = None;
    for (_, (_, data)) in &mut logs {
        let file = redirection_in(data, aliases).filter(|it| previous.as_ref() != Some(it));
        if let Some(file) = &file {
            data.extend(end_of_file(sandbox, file).unwrap_or_else(notice).1);
        }
        previous = file;
    }
    let mut archive = tar::Builder::new(output);
    let mut append = |name: &str, data: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header.set_size(data.len() as u64);
        archive.append_data(&mut header, name, data)
    };
    // The entries of a tree are sorted.
    for (name, (offset, data)) in logs.into_iter().rev() {
        append(name, &data)?;
        append(&format!("{name}.offset"), offset.to_string().as_bytes())?;
    }
    archive.finish()
}

/// Returns the file in the sandbox that a job's prologue has named as the rest of this log.
fn redirection_in(log: &[u8], aliases: &[PathBuf]) -> Option<PathBuf> {
    let start = String::from_utf8_lossy(&log[..log.len().min(BUFFER_BYTES)]);
    let path = start.lines().find_map(|line| {
        let mut notes = REDIRECTION_NOTES.iter();
        notes.find_map(|note| line.strip_prefix(*note))
    });
    let path = Path::new(path?);
    let inner = aliases.iter().find_map(|it| path.strip_prefix(it).ok());
    inner.map(Path::to_path_buf)
}

fn end_of_file(sandbox: &File, path: &Path) -> io::Result<(u64, Vec<u8>)> {
    let name = path.file_name().and_then(|it| it.to_str());
    let (parent, name) = path.parent().zip(name).ok_or(io::ErrorKind::InvalidInput)?;
    let directory = open_below(sandbox.try_clone()?, parent)?;
    end_of_log(&directory, name, LOG_MAX_BYTES)
}

/// Returns the end of a log across its rotated files, and where that begins in the whole log.
fn end_of_log(sandbox: &File, name: &str, max_bytes: u64) -> io::Result<(u64, Vec<u8>)> {
    // Opening a FIFO would otherwise block.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let open = |name: &str| -> io::Result<File> {
        Ok(File::from(openat(sandbox, name, flags, Mode::empty())?))
    };
    let end = logs::locate(open, name, u64::MAX)?.end;
    let (mut position, mut data) = (end.saturating_sub(max_bytes), Vec::new());
    while position < end {
        let mut segment = logs::locate(open, name, position)?;
        // The files before this one were deleted.
        if segment.start > position {
            position = segment.start;
            data.clear();
        }
        segment
            .file
            .seek(SeekFrom::Start(position - segment.start))?;
        let mut part = segment.file.take(end.saturating_sub(position));
        match part.read_to_end(&mut data)? {
            0 => break,
            read => position += read as u64,
        }
    }
    Ok((position - data.len() as u64, data))
}

fn explained(context: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{context}: {error}"))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::logs::{Rotation, Writer};

    #[test]
    fn end_of_a_log_spans_its_rotated_files() {
        let sandbox = tempfile::tempdir().unwrap();
        let mut options = File::options();
        let file = options.append(true).create(true);
        let file = file.open(sandbox.path().join("stdout")).unwrap();
        let rotation = Some(Rotation {
            max_bytes: 1024,
            max_files: 3,
        });
        let mut writer = Writer::new(sandbox.path(), "stdout", file, rotation).unwrap();
        let lines = Vec::from_iter((0..1000).map(|number| format!("{number:07}\n")));
        let whole = lines.concat().into_bytes();
        writer.append(&whole).unwrap();
        let directory = File::open(sandbox.path()).unwrap();
        let (offset, data) = end_of_log(&directory, "stdout", 1500).unwrap();
        assert_eq!((offset, data.as_slice()), (6500, &whole[6500..]));
        let (offset, data) = end_of_log(&directory, "stdout", 1 << 20).unwrap();
        assert_eq!((offset, data.as_slice()), (5120, &whole[5120..]));
    }

    #[test]
    fn workspace_must_not_replace_a_log() {
        let (project, sandbox) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::write(project.path().join("stdout"), "old").unwrap();
        fs::write(sandbox.path().join("stdout"), "").unwrap();
        let selection = Selection::paths(project.path(), &[".".to_owned()]).unwrap();
        let mut tree = Vec::new();
        caprock_trees::pack(&selection, &mut tree).unwrap();
        let input = |path: &str| {
            let (path, size) = (path.into(), tree.len() as u64);
            io::Cursor::new([line_of(&Incoming { path, size }).unwrap(), tree.clone()].concat())
        };
        let patterns = |path| unpack(&mut input(path), sandbox.path(), Path::new("")).unwrap();
        assert_eq!(
            ["inputs/a", "inputs/b"].map(patterns),
            [["/inputs"], ["/inputs/b"]]
        );
        assert!(sandbox.path().join("inputs/a/stdout").exists());
        let error = unpack(&mut input(""), sandbox.path(), Path::new("")).unwrap_err();
        assert!(error.to_string().contains("stdout"), "{error}");
    }

    #[test]
    fn neither_a_log_nor_a_sandbox_is_read_through_a_link() {
        let (sandbox, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::write(other.path().join("stdout"), "private").unwrap();
        symlink(other.path().join("stdout"), sandbox.path().join("stdout")).unwrap();
        symlink(other.path(), sandbox.path().join("containers")).unwrap();
        assert!(open_directory(sandbox.path(), Path::new("containers")).is_err());
        let mut archive = Vec::new();
        pack_logs(&File::open(sandbox.path()).unwrap(), &[], &mut archive).unwrap();
        let archive = String::from_utf8_lossy(&archive);
        assert!(archive.contains("cannot store this log") && !archive.contains("private"));
    }
}
