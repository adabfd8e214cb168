//! `/files/*`, LIST_FILES and READ_FILE, which give access to sandboxes (Mesos:
//! src/files/files.cpp).

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use bytes::BytesMut;
use caprock_agent_core::view::{AgentView, ExecutorKind, ExecutorView};
use caprock_auth::acl::Action;
use caprock_http::{Reply, query, reply, stream};
use caprock_model::Millis;
use caprock_proto::mesos::v1::FileInfo;
use http::header::{
    ACCEPT_RANGES, CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_RANGE, HeaderValue,
};
use http::{HeaderMap, StatusCode};
use rustix::fs::{AtFlags, Dir, FileType};
use serde_json::{Map, Value, json};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::byte_range::{self, Wanted};
use super::legacy::write;
use super::sandbox_file::SandboxFile;
use super::sandboxes::{self, Named};
use super::{Context, Refusal, access};
use crate::container::{account, sandbox, stored_owner};
use crate::{logs, volumes};

type Query = BTreeMap<String, String>;

/// Maximum size of one READ_FILE: 16 pages.
const PART_MAX_BYTES: u64 = 16 * 4096;
/// The size of a download chunk, and the number of chunks that wait for the reader.
const CHUNK_BYTES: usize = 256 * 1024;
const CHUNKS_WAITING: usize = 2;
/// How long to wait for the rest of a UTF-8 character, because buffered output can end in the
/// middle of one.
const LETTER_TIME: Duration = Duration::from_secs(10);

/// A piece of a file.
#[derive(Debug, PartialEq, Eq)]
pub struct Part {
    /// Size of the whole file.
    pub size: u64,
    pub offset: u64,
    pub data: Vec<u8>,
    /// Whether the file was modified very recently.
    pub is_fresh: bool,
}

/// Serves `/files/browse`.
pub async fn browse(
    context: &Context,
    headers: &HeaderMap,
    query: &Query,
) -> Result<Reply, Refusal> {
    let found = list(context, path_of(query)?).await?;
    let rows: Value = found.iter().map(row).collect();
    Ok(write(headers, query, &rows))
}

fn row(info: &FileInfo) -> Value {
    let seconds = info
        .mtime
        .as_ref()
        .map_or(0, |time| time.nanoseconds / 1_000_000_000);
    json!({
        "path": info.path,
        "mode": mode_text(info.mode()),
        "nlink": info.nlink(),
        "size": info.size(),
        "mtime": seconds,
        "uid": info.uid(),
        "gid": info.gid(),
    })
}

/// Serves `/files/read`.
pub async fn read(context: &Context, headers: &HeaderMap, query: &Query) -> Result<Reply, Refusal> {
    let path = path_of(query)?;
    let offset = number_of(query, "offset")?;
    let length = number_of(query, "length")?;
    let part = part(context, path, offset, length).await?;
    let at_end = part.offset + part.data.len() as u64 >= part.size;
    let text = text_of(&part.data, part.is_fresh && at_end);
    Ok(write(
        headers,
        query,
        &json!({ "offset": part.offset, "data": text }),
    ))
}

/// Converts bytes to text of the same length, because readers add that length to their offset. Each
/// invalid byte becomes a question mark. A truncated character at the end is left for the next
/// read, unless it is all that remains of a file that cannot grow.
fn text_of(data: &[u8], may_grow: bool) -> String {
    let mut text = String::with_capacity(data.len());
    for chunk in data.utf8_chunks() {
        text.push_str(chunk.valid());
        let invalid = chunk.invalid();
        // The text so far has the same length as the bytes that it was decoded from.
        let is_last = text.len() + invalid.len() == data.len();
        let cut_off = str::from_utf8(invalid).is_err_and(|error| error.error_len().is_none());
        if !(is_last && cut_off && (may_grow || !text.is_empty())) {
            text.extend(invalid.iter().map(|_| '?'));
        }
    }
    text
}

/// Serves `/files/download`, which returns the raw bytes of a file or of a `Range`. With
/// `rotated=true`, the range refers to a whole log including its rotated files, and the response
/// has the bytes of one file.
pub async fn download(
    context: &Context,
    headers: &HeaderMap,
    query: &Query,
) -> Result<Reply, Refusal> {
    let path = path_of(query)?;
    let name = path
        .rsplit('/')
        .next()
        .unwrap_or_default()
        .replace(['"', '\\'], "_");
    let source = match byte_range::wanted(headers, u64::MAX) {
        Wanted::Part(range) if query::flag(query, "rotated")? => {
            Source::of_log(find(context, &path).await?, name.clone(), range).await?
        }
        _ => Source::of_file(open(context, path).await?, headers).await?,
    };
    let (mut file, first, size) = (source.file, source.first, source.size);
    let (status, content_range, wanted) = match source.wanted {
        Wanted::All => (StatusCode::OK, None, 0..size),
        Wanted::Part(part) => {
            let text = format!("bytes {}-{}/{size}", part.start, part.end - 1);
            (StatusCode::PARTIAL_CONTENT, Some(text), part)
        }
        Wanted::Nothing => {
            let text = format!("bytes */{size}");
            (StatusCode::RANGE_NOT_SATISFIABLE, Some(text), 0..0)
        }
    };
    let file = blocking(move || {
        file.seek(SeekFrom::Start(wanted.start.saturating_sub(first)))?;
        Ok(file)
    })
    .await?;
    let length = wanted.end - wanted.start;
    let (sender, mut reply) = stream::open("application/octet-stream", CHUNKS_WAITING);
    *reply.status_mut() = status;
    let headers = reply.headers_mut();
    headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    let disposition = format!("attachment; filename=\"{name}\"");
    let described = [
        (CONTENT_DISPOSITION, Some(disposition)),
        (CONTENT_RANGE, content_range),
    ];
    for (header, text) in described {
        if let Some(Ok(value)) = text.as_deref().map(HeaderValue::from_str) {
            headers.insert(header, value);
        }
    }
    let file = tokio::fs::File::from_std(file);
    tokio::spawn(send_chunks(file.take(length), sender));
    Ok(reply)
}

/// The file that a download reads. Positions in a rotated log count from the start of the log.
struct Source {
    file: File,
    /// The position of the file's first byte.
    first: u64,
    /// The position after the file's last byte.
    size: u64,
    wanted: Wanted,
}

impl Source {
    async fn of_file(file: File, headers: &HeaderMap) -> Result<Self, Refusal> {
        let (file, size) = blocking(move || {
            let metadata = file.metadata()?;
            if !metadata.is_file() {
                return Err(io::Error::from(io::ErrorKind::IsADirectory));
            }
            Ok((file, metadata.len()))
        })
        .await?;
        Ok(Self {
            file,
            first: 0,
            size,
            wanted: byte_range::wanted(headers, size),
        })
    }

    /// Opens the file of a rotated log in which the range starts.
    async fn of_log(log: SandboxFile, name: String, range: Range<u64>) -> Result<Self, Refusal> {
        let locate = move || logs::locate(|name| log.open_sibling(name), &name, range.start);
        let segment = blocking(locate).await?;
        // The response starts later than requested if older files have been deleted.
        let start = range.start.max(segment.start);
        let end = start.saturating_add(range.end - range.start);
        let part = start..segment.end.min(end);
        Ok(Self {
            file: segment.file,
            first: segment.start,
            size: segment.end,
            wanted: match part.is_empty() {
                true => Wanted::Nothing,
                false => Wanted::Part(part),
            },
        })
    }
}

/// Streams a file asynchronously, so that a slow reader does not occupy a thread.
async fn send_chunks(mut file: impl AsyncRead + Unpin, sender: stream::Sender) {
    loop {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        match file.read_buf(&mut chunk).await {
            Ok(0) => return,
            Ok(_) => {
                // The reader may have disconnected.
                if sender.send(chunk.freeze()).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                tracing::debug!(%error, "cannot read a file for download");
                return;
            }
        }
    }
}

/// Serves `/files/debug`, which lists the virtual paths and their real paths.
pub async fn debug(
    context: &Context,
    headers: &HeaderMap,
    query: &Query,
) -> Result<Reply, Refusal> {
    let mut view = AgentView::clone(&*context.view().await?);
    let viewer = context.permission.viewer(&[Action::ViewExecutors]).await?;
    viewer.hide_executors(&mut view);
    let work_dir = context.config.work_dir.clone();
    let rows = blocking(move || Ok(attached(&work_dir, &view))).await?;
    Ok(write(headers, query, &Value::Object(rows)))
}

/// Returns the existing sandboxes, under all their names.
fn attached(work_dir: &Path, view: &AgentView) -> Map<String, Value> {
    let agent = view.agent_id.as_ref().map_or("", |id| id.as_str());
    let mut rows = Map::new();
    // The last run of an executor is also called `latest`.
    for run in view.runs() {
        let (framework, executor) = (run.framework_id.as_str(), run.id.as_str());
        let found = sandbox::run_path(work_dir, agent, framework, executor, &run.container);
        let Some(real) = found.ok().filter(|path| path.exists()) else {
            continue;
        };
        let shown = real.display().to_string();
        let latest = real.with_file_name("latest").display().to_string();
        let short = format!("/frameworks/{framework}/executors/{executor}/runs/latest");
        if run.kind == ExecutorKind::Pods {
            for task in run.tasks() {
                let Some(container) = &task.container else {
                    continue;
                };
                let own = format!("{shown}/containers/{container}");
                rows.insert(format!("{shown}/tasks/{}", task.id), own.into());
            }
        }
        for name in [shown.clone(), latest, short] {
            rows.insert(name, shown.clone().into());
        }
    }
    rows
}

/// Returns the entries of a directory, by path, or nothing for a plain file.
pub async fn list(context: &Context, path: String) -> Result<Vec<FileInfo>, Refusal> {
    let found = find(context, &path).await?;
    blocking(move || list_dir(&found, path.trim_end_matches('/'))).await
}

fn list_dir(place: &SandboxFile, path: &str) -> io::Result<Vec<FileInfo>> {
    let dir = place.open()?;
    if !dir.metadata()?.is_dir() {
        return Ok(Vec::new());
    }
    // A lookup may ask a directory service, so each ID is looked up once.
    let (mut users, mut groups) = (BTreeMap::new(), BTreeMap::new());
    let mut found = Vec::new();
    for entry in Dir::read_from(&dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        // Skip an entry that was deleted meanwhile.
        let Ok(mut stat) = rustix::fs::statat(&dir, name, AtFlags::SYMLINK_NOFOLLOW) else {
            continue;
        };
        // A volume's link is listed as a directory.
        if FileType::from_raw_mode(stat.st_mode) == FileType::Symlink {
            let name = Path::new(OsStr::from_bytes(name.to_bytes()));
            stat = place.behind(name).unwrap_or(stat);
        }
        let user = users.entry(stat.st_uid);
        let group = groups.entry(stat.st_gid);
        found.push(FileInfo {
            path: format!("{path}/{}", name.to_string_lossy()),
            nlink: i32::try_from(stat.st_nlink).ok(),
            size: u64::try_from(stat.st_size).ok(),
            mtime: Some(Millis(stat.st_mtime.saturating_mul(1000)).to_proto()),
            mode: Some(stat.st_mode),
            uid: Some(
                user.or_insert_with_key(|id| account::user_name(*id))
                    .clone(),
            ),
            gid: Some(
                group
                    .or_insert_with_key(|id| account::group_name(*id))
                    .clone(),
            ),
        });
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(found)
}

/// Reads part of a file. Without an offset it returns only the size, which log followers need
/// first.
pub async fn part(
    context: &Context,
    path: String,
    offset: Option<u64>,
    length: Option<u64>,
) -> Result<Part, Refusal> {
    let file = open(context, path).await?;
    blocking(move || read_part(file, offset, length)).await
}

fn read_part(mut file: File, offset: Option<u64>, length: Option<u64>) -> io::Result<Part> {
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::from(io::ErrorKind::IsADirectory));
    }
    let size = metadata.size();
    // A time in the future counts as now, because the clock may have been set back.
    let age = metadata.modified()?.elapsed().unwrap_or_default();
    let is_fresh = age < LETTER_TIME;
    let Some(offset) = offset else {
        return Ok(Part {
            size,
            offset: size,
            data: Vec::new(),
            is_fresh,
        });
    };
    let mut data = Vec::new();
    if offset < size {
        file.seek(SeekFrom::Start(offset))?;
        let length = length.unwrap_or(PART_MAX_BYTES).min(PART_MAX_BYTES);
        file.take(length).read_to_end(&mut data)?;
    }
    Ok(Part {
        size,
        offset,
        data,
        is_fresh,
    })
}

/// Opens a file or a directory that the caller may read.
pub async fn open(context: &Context, path: String) -> Result<File, Refusal> {
    let found = find(context, &path).await?;
    blocking(move || found.open()).await
}

/// Finds the file, and allows links to the volumes of its container.
async fn find(context: &Context, path: &str) -> Result<SandboxFile, Refusal> {
    let mut named = sandboxes::look_up(context, vec![path.to_owned()]).await?;
    let Some(Named { mut file, runs }) = named.pop().flatten() else {
        return Err(reply::status_line(StatusCode::NOT_FOUND).into());
    };
    let settle = move || {
        let (settled, stored) = (file.settle(), stored_owner::read(file.sandbox()));
        // A deleted sandbox stays as long as a file system is mounted in it.
        Ok((settled, stored, file.is_missing(), file))
    };
    let (settled, stored, is_missing, mut file) = blocking(settle).await?;
    let deletion = || context.containerizer.deletion_of(file.sandbox());
    if let Some(deletion) = is_missing.then(deletion).flatten() {
        let run = runs.of(&deletion.container);
        let owner = run.and_then(|run| run.owner.clone());
        access::check_sandbox(context, owner.or(stored)).await?;
        let text = format!("404 Not Found.\n{}", deletion.explanation);
        return Err(reply::text(StatusCode::NOT_FOUND, text).into());
    }
    let container = settled.map_err(|error| refusal(&error))?;
    let run = runs.of(&container);
    let owner = run.and_then(|run| run.owner.clone());
    access::check_sandbox(context, owner.or(stored)).await?;
    let given = run.map(ExecutorView::volumes).unwrap_or_default();
    let work_dir = &context.config.work_dir;
    let dirs = given.iter().map(|of| volumes::path_of(work_dir, of));
    file.allow(dirs.filter_map(Result::ok).collect());
    Ok(file)
}

/// Runs file operations on another thread, and converts their error to a response.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Refusal> {
    let outcome = tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::other);
    outcome
        .and_then(|outcome| outcome)
        .map_err(|error| refusal(&error))
}

fn refusal(error: &io::Error) -> Refusal {
    Refusal::from(match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => {
            reply::status_line(StatusCode::NOT_FOUND)
        }
        io::ErrorKind::IsADirectory => reply::bad_request("Cannot read a directory."),
        _ => reply::text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    })
}

/// Returns the parameter `path`.
pub fn path_of(query: &Query) -> Result<String, Refusal> {
    match query.get("path") {
        Some(path) if !path.is_empty() => Ok(path.clone()),
        _ => Err(reply::bad_request("Expecting 'path=value' in query.").into()),
    }
}

/// Parses a numeric query parameter, for which -1 means absent.
fn number_of(query: &Query, name: &str) -> Result<Option<u64>, Refusal> {
    let Some(text) = query.get(name).filter(|text| *text != "-1") else {
        return Ok(None);
    };
    let number = text.parse().map_err(|_| {
        reply::bad_request(format!(
            "Failed to parse {name}: '{text}' is not a number of bytes."
        ))
    })?;
    Ok(Some(number))
}

/// Formats a mode as `ls -l` does.
fn mode_text(mode: u32) -> String {
    let kind = match mode & 0o170_000 {
        0o040_000 => 'd',
        0o120_000 => 'l',
        0o010_000 => 'p',
        0o140_000 => 's',
        0o020_000 => 'c',
        0o060_000 => 'b',
        _ => '-',
    };
    let bits = "rwxrwxrwx".chars().enumerate();
    let bits = bits.map(|(index, letter)| {
        if mode >> (8 - index) & 1 == 1 {
            letter
        } else {
            '-'
        }
    });
    std::iter::once(kind).chain(bits).collect()
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn modes_are_written_as_ls_does() {
        assert_eq!(mode_text(0o100_644), "-rw-r--r--");
        assert_eq!(mode_text(0o040_750), "drwxr-x---");
        assert_eq!(mode_text(0o120_777), "lrwxrwxrwx");
    }

    #[test]
    fn reads_honour_offset_and_length() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        std::fs::write(&path, vec![b'x'; 100_000]).unwrap();
        let read = |offset, length| read_part(File::open(&path).unwrap(), offset, length).unwrap();
        let at_end = read(None, None);
        assert_eq!(
            (at_end.size, at_end.offset, at_end.data.len()),
            (100_000, 100_000, 0)
        );
        assert_eq!(read(Some(0), None).data.len(), 65_536);
        assert_eq!(read(Some(99_990), Some(100)).data.len(), 10);
        assert_eq!(read(Some(5), Some(3)).data, b"xxx");
        assert!(read(Some(200_000), None).data.is_empty());
        assert!(read_part(File::open(dir.path()).unwrap(), None, None).is_err());
    }

    #[test]
    fn text_conversion_preserves_the_byte_length() {
        let cases: [(&[u8], &str); 8] = [
            (b"plain\n", "plain\n"),
            ("gr\u{fc}n".as_bytes(), "gr\u{fc}n"),
            (b"gr\xfcn\n", "gr?n\n"),
            (b"\xff\xfeh\0i\0", "??h\0i\0"),
            (b"a\xe2\x82z", "a??z"),
            // A truncated character is read again together with its remaining bytes.
            (b"a\xe2\x82", "a"),
            (b"\xe2\x82", "??"),
            (b"", ""),
        ];
        for (data, text) in cases {
            assert_eq!(text_of(data, false), text, "{data:?}");
        }
        assert_eq!(text_of(b"\xe2\x82", true), "");
        assert_eq!(
            text_of(b"\x82\xac", true),
            "??",
            "nothing makes this a letter"
        );
    }

    /// Continues at the end of the previous text, as log readers do.
    fn read_through(data: &[u8], page: usize) -> String {
        let (mut offset, mut text) = (0, String::new());
        while offset < data.len() {
            let end = data.len().min(offset + page);
            let read = text_of(&data[offset..end], false);
            offset += read.len();
            text += &read;
        }
        assert_eq!(offset, data.len());
        text
    }

    #[test]
    fn pages_end_on_character_boundaries() {
        let text = "na\u{ef}ve \u{20ac} \u{1f980}\n".repeat(50);
        for page in 4..40 {
            assert_eq!(read_through(text.as_bytes(), page), text, "{page}");
        }
        let latin = b"gr\xfcn 12345\n".repeat(9000);
        let read = read_through(&latin, 4096);
        assert_eq!(read, "gr?n 12345\n".repeat(9000));
    }

    #[test]
    fn dirs_are_listed_by_path() {
        let work = tempfile::tempdir().unwrap();
        let dir = (work.path()).join("slaves/S/frameworks/F/executors/E/runs/c");
        std::fs::create_dir_all(dir.join("a")).unwrap();
        std::fs::write(dir.join("b"), "1").unwrap();
        let file = SandboxFile::parse(work.path(), None, dir.to_str().unwrap());
        let found = list_dir(&file.unwrap(), "/v").unwrap();
        let paths: Vec<&str> = found.iter().map(|info| info.path.as_str()).collect();
        assert_eq!(paths, ["/v/a", "/v/b"]);
        assert_eq!(found[1].size(), 1);
        assert!(mode_text(found[0].mode()).starts_with('d'));
    }

    #[test]
    fn numeric_query_parameters_are_validated() {
        let query = |text: &str| query::parse(text);
        assert_eq!(number_of(&query("offset=-1"), "offset").ok(), Some(None));
        assert_eq!(number_of(&query(""), "offset").ok(), Some(None));
        assert_eq!(number_of(&query("offset=7"), "offset").ok(), Some(Some(7)));
        assert!(number_of(&query("offset=-2"), "offset").is_err());
        assert!(path_of(&query("path=")).is_err());
    }
}
