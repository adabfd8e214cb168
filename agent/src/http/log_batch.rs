//! `/files/logs`, which reads many logs with one request.
//!
//! The response has only sandboxes of one owner, so one decision about access covers all of it,
//! here and on a master. It skips any other log, and one that is not simply readable. The client
//! asks `/files/download` for that log, which serves it or explains why it cannot.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use caprock_http::reply::Content;
use caprock_http::{Reply, query, reply};
use caprock_model::ContainerId;
use caprock_model::owner::RunOwner;

use super::files::blocking;
use super::sandbox_file::{self, SandboxFile};
use super::sandboxes::{self, Named};
use super::{Context, Refusal, access};
use crate::container::stored_owner;
use crate::logs;

const LOGS_MAX: usize = 1000;
const BYTES_MAX: u64 = 4 << 20;

#[derive(Debug, PartialEq, Eq)]
struct Batch {
    paths: Vec<String>,
    offsets: Vec<u64>,
    /// The maximum number of bytes of all logs together.
    length: u64,
}

/// A log whose sandbox exists.
struct Located {
    file: SandboxFile,
    run: Run,
}

#[derive(Clone)]
struct Run {
    directory: PathBuf,
    owner: Option<RunOwner>,
}

/// Serves `/files/logs`.
pub async fn read(context: &Context, query: &str) -> Result<Reply, Refusal> {
    let Batch {
        paths,
        offsets,
        length,
    } = parse(query)?;
    let named = sandboxes::look_up(context, paths).await?;
    let mut located = blocking(move || Ok(locate(named))).await?;
    let first = located.iter().flatten().next();
    let owner = first.and_then(|log| log.run.owner.clone());
    for log in &mut located {
        log.take_if(|log| log.run.owner != owner);
    }
    access::check_sandbox(context, owner).await?;
    let body = blocking(move || Ok(encode(&located, &offsets, length))).await?;
    Ok(Content::new(body, false).reply("application/octet-stream"))
}

fn parse(query: &str) -> Result<Batch, Refusal> {
    let invalid = |name: &str, value: &str, expected: &str| {
        let text = format!("Invalid value '{value}' of the parameter '{name}'");
        reply::bad_request(format!("{text}: expected {expected}"))
    };
    let (mut prefix, mut length) = (String::new(), BYTES_MAX);
    let (mut paths, mut offsets) = (Vec::new(), Vec::new());
    for (name, value) in query::pairs(query) {
        match name.as_str() {
            "prefix" => prefix = value,
            "length" => {
                let number = value.parse::<u64>().ok().filter(|number| *number > 0);
                length = number.ok_or_else(|| invalid(&name, &value, "a positive number"))?;
            }
            "log" => {
                let log = value.split_once(':');
                let log = log.and_then(|(offset, path)| Some((offset.parse::<u64>().ok()?, path)));
                let (offset, path) = log.ok_or_else(|| invalid(&name, &value, "OFFSET:PATH"))?;
                offsets.push(offset);
                paths.push(path.to_owned());
            }
            _ => {}
        }
    }
    if !(1..=LOGS_MAX).contains(&paths.len()) {
        let text = format!("Expecting 'log=OFFSET:PATH' in query, from 1 to {LOGS_MAX} times.");
        return Err(reply::bad_request(text).into());
    }
    Ok(Batch {
        paths: paths.iter().map(|path| format!("{prefix}{path}")).collect(),
        offsets,
        length: length.min(BYTES_MAX),
    })
}

/// Finds the directories and their owners. Neighbouring logs of one sandbox share the lookup.
fn locate(named: Vec<Option<Named>>) -> Vec<Option<Located>> {
    let mut all: Vec<Option<Located>> = Vec::with_capacity(named.len());
    for log in named {
        let previous = all.last().and_then(Option::as_ref);
        let located = log.and_then(|Named { file, runs }| {
            if let Some(same) = previous.filter(|it| it.file.sandbox() == file.sandbox()) {
                let run = same.run.clone();
                return Some(Located { file, run });
            }
            let directory = file.run_directory().ok()?;
            let container = ContainerId::from(directory.file_name()?.to_str()?);
            let remembered = runs.of(&container).and_then(|run| run.owner.clone());
            let owner = remembered.or_else(|| stored_owner::read(&directory));
            let run = Run { directory, owner };
            Some(Located { file, run })
        });
        all.push(located);
    }
    all
}

/// Writes the logs in their order, and stops after the first one that has more bytes.
fn encode(located: &[Option<Located>], offsets: &[u64], mut length: u64) -> Vec<u8> {
    let mut body = Vec::new();
    let mut open: Option<(&Path, File)> = None;
    for (log, offset) in located.iter().zip(offsets) {
        let before = body.len();
        let appended = log.as_ref().and_then(|log| {
            let path = log.run.directory.as_path();
            if open.as_ref().is_none_or(|(known, _)| *known != path) {
                open = File::open(path).ok().map(|directory| (path, directory));
            }
            let (_, directory) = open.as_ref()?;
            append(&mut body, directory, log.file.inner(), *offset, &mut length).ok()
        });
        match appended {
            Some(true) => break,
            Some(false) => {}
            None => {
                body.truncate(before);
                body.extend_from_slice(b"skipped\n");
            }
        }
    }
    body
}

/// Appends the bytes of one of a log's files, and subtracts them from `length`. Returns whether the
/// log has more.
fn append(
    body: &mut Vec<u8>,
    sandbox: &File,
    log: &Path,
    offset: u64,
    length: &mut u64,
) -> io::Result<bool> {
    let name = log.file_name().and_then(|name| name.to_str());
    let name = name.ok_or(io::ErrorKind::NotFound)?;
    let open = |name: &str| sandbox_file::open_plain(sandbox, &log.with_file_name(name));
    let mut segment = logs::locate(open, name, u64::MAX)?;
    let size = segment.end;
    if segment.start > offset {
        segment = logs::locate(open, name, offset)?;
    }
    let start = offset.clamp(segment.start, segment.end);
    let count = (segment.end - start).min(*length);
    let has_more = start + count < size;
    let state = if has_more { "more" } else { "end" };
    writeln!(body, "{start} {count} {state}")?;
    let at = body.len();
    body.resize(at + usize::try_from(count).map_err(io::Error::other)?, 0);
    segment
        .file
        .read_exact_at(&mut body[at..], start - segment.start)?;
    *length -= count;
    Ok(has_more)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::logs::{Rotation, Writer};

    /// Creates a sandbox, and returns its `stdout`.
    fn stdout_of(work: &Path, executor: &str) -> Located {
        let runs = format!("/frameworks/F/executors/{executor}/runs");
        let directory = work.join(format!("slaves/S{runs}/c"));
        fs::create_dir_all(&directory).unwrap();
        symlink("c", directory.with_file_name("latest")).unwrap();
        let file = SandboxFile::parse(work, Some("S"), &format!("{runs}/latest/stdout")).unwrap();
        assert_eq!(file.run_directory().unwrap(), directory);
        let owner = None;
        let run = Run { directory, owner };
        Located { file, run }
    }

    #[test]
    fn logs_share_the_length_and_unreadable_ones_are_skipped() {
        let work = tempfile::tempdir().unwrap();
        let logs = ["a", "link", "missing", "b", "c"].map(|name| stdout_of(work.path(), name));
        let path = |index: usize| logs[index].run.directory.join("stdout");
        for (index, text) in [(0, "first\n"), (3, "second\n"), (4, "")] {
            fs::write(path(index), text).unwrap();
        }
        symlink("../../../a/runs/c/stdout", path(1)).unwrap();
        let logs = logs.map(Some);
        let read = |length| String::from_utf8(encode(&logs, &[2, 0, 0, 0, 9], length)).unwrap();
        let start = "2 4 end\nrst\nskipped\nskipped\n";
        assert_eq!(read(99), format!("{start}0 7 end\nsecond\n0 0 end\n"));
        assert_eq!(read(7), format!("{start}0 3 more\nsec"));
    }

    #[test]
    fn rotated_log_has_more_until_its_current_file_is_read() {
        let work = tempfile::tempdir().unwrap();
        let log = stdout_of(work.path(), "a");
        let directory = &log.run.directory;
        let mut options = File::options();
        let file = options.append(true).create(true);
        let file = file.open(directory.join("stdout")).unwrap();
        let rotation = Rotation {
            max_bytes: 1024,
            max_files: 2,
        };
        let mut writer = Writer::new(directory, "stdout", file, Some(rotation)).unwrap();
        let line = "x".repeat(999) + "\n";
        for _ in 0..3 {
            writer.append(line.as_bytes()).unwrap();
        }
        let logs = [Some(log)];
        let read = |offset| String::from_utf8(encode(&logs, &[offset], BYTES_MAX)).unwrap();
        assert_eq!(read(0), format!("1000 1000 more\n{line}"));
        assert_eq!(read(2000), format!("2000 1000 end\n{line}"));
    }

    #[test]
    fn query_is_validated() {
        let batch = parse("log=7:a:b&prefix=/p/&length=999999999&log=0:c").ok();
        let expected = Batch {
            paths: vec!["/p/a:b".to_owned(), "/p/c".to_owned()],
            offsets: vec![7, 0],
            length: BYTES_MAX,
        };
        assert_eq!(batch, Some(expected));
        let too_many = "log=0:a&".repeat(LOGS_MAX + 1);
        for query in ["", "log=a", "log=-1:a", "log=0:a&length=0", &too_many] {
            assert!(parse(query).is_err(), "{query}");
        }
    }
}
