//! The output of the instances, read from their sandboxes as it grows. It is written unchanged,
//! because it need not be text.

use std::io::{self, Write};

use bytes::{Buf, Bytes};
use caprock_client::log_batch::LogPart;
use caprock_client::sandbox::LogChunk;
use caprock_client::{Agent, ClientError, sandbox};

use crate::json_lines::JsonLines;

/// `--tail` searches backwards in blocks of this size.
const BLOCK_BYTES: u64 = 256 * 1024;

/// One file of one instance's sandbox.
#[derive(Debug)]
struct Tail {
    path: String,
    /// `stdout` or `stderr`.
    file: &'static str,
    /// The number of lines before the end at which the first read starts.
    last_lines: Option<usize>,
    json: Option<JsonLines>,
    /// How many of its bytes were read.
    offset: u64,
    to_stderr: bool,
    /// The start of an incomplete line. It is buffered so that the lines of different instances are
    /// not mixed.
    started_line: Vec<u8>,
}

/// stdout and stderr of one instance.
#[derive(Debug)]
pub struct Output {
    prefix: Option<String>,
    tails: Vec<Tail>,
}

/// Data to write to this process's stdout or stderr.
#[derive(Debug, PartialEq, Eq)]
pub struct Piece {
    to_stderr: bool,
    data: Bytes,
}

impl Output {
    /// Creates a reader for the output of the command task `task`. With several instances,
    /// each line is prefixed with the task's ID.
    pub fn new(framework: &str, task: &str, several: bool) -> Self {
        let tail = |file: &'static str, to_stderr: bool| Tail {
            path: sandbox::path_of(framework, task, file),
            file,
            last_lines: None,
            json: None,
            offset: 0,
            to_stderr,
            started_line: Vec::new(),
        };
        Output {
            prefix: several.then(|| format!("{task}: ")),
            tails: vec![tail("stdout", false), tail("stderr", true)],
        }
    }

    /// Reads a task of this executor's task group instead of the executor's own files.
    pub fn in_group(mut self, framework: &str, executor: &str, task: &str) -> Self {
        for tail in &mut self.tails {
            let file = tail.file;
            tail.path = sandbox::path_of(framework, executor, &format!("tasks/{task}/{file}"));
        }
        self
    }

    /// Starts each stream with its last lines.
    pub fn keep_last_lines(&mut self, lines: usize) {
        for tail in &mut self.tails {
            tail.last_lines = Some(lines);
        }
    }

    /// Starts each stream that has not been read yet at its beginning.
    pub fn keep_all_lines(&mut self) {
        for tail in &mut self.tails {
            tail.last_lines = None;
        }
    }

    /// Reads only the task's stderr, and writes it to stdout.
    pub fn keep_only_stderr(&mut self) {
        self.tails
            .retain_mut(|tail| std::mem::take(&mut tail.to_stderr));
    }

    /// Writes both streams to stdout, as one JSON object per line.
    pub fn write_as_json(&mut self, task: &str) {
        for tail in &mut self.tails {
            (tail.json, tail.to_stderr) = (Some(JsonLines::new(task, tail.file)), false);
        }
    }

    /// Names the task's entry in the `values` of its job wherever its ID is printed.
    pub fn show_value(&mut self, task: &str, value: &str) {
        if let Some(prefix) = &mut self.prefix {
            *prefix = format!("{task} ({}): ", crate::output::label(value));
        }
        for json in self.tails.iter_mut().filter_map(|it| it.json.as_mut()) {
            json.value = Some(value.to_owned());
        }
    }

    /// Reads the next piece of new output, or `None` if there is none.
    ///
    /// # Errors
    /// Fails if the agent does not respond or the sandbox is gone.
    pub async fn read_next(&mut self, agent: &mut Agent) -> Result<Option<Piece>, ClientError> {
        for tail in &mut self.tails {
            let chunk = agent.read(&tail.path, tail.offset).await?;
            if !chunk.data.is_empty() {
                return Ok(Some(tail.piece(self.prefix.as_deref(), chunk)));
            }
        }
        Ok(None)
    }

    /// Returns the path of each stream, with the offset at which it continues.
    pub fn positions(&self) -> impl Iterator<Item = (&str, u64)> {
        self.tails.iter().map(|it| (it.path.as_str(), it.offset))
    }

    /// Returns whether the start of a stream's last lines has yet to be found.
    pub fn starts_at_end(&self, stream: usize) -> bool {
        self.tails[stream].last_lines.is_some()
    }

    /// Takes what was read at the position of a stream, and returns what to write.
    ///
    /// # Errors
    /// Fails if the last lines lie beyond this part, and the agent cannot be asked for them.
    pub async fn accept(
        &mut self,
        agent: &mut Agent,
        stream: usize,
        part: LogPart,
    ) -> Result<Option<Piece>, ClientError> {
        let (tail, mut chunk) = (&mut self.tails[stream], part.chunk);
        if let Some(lines) = tail.last_lines {
            if part.has_more {
                tail.offset = Box::pin(start_of_tail(agent, &tail.path, lines)).await?;
                tail.last_lines = None;
                return Ok(None);
            }
            let skipped = length_before_last(&chunk.data, lines);
            chunk.data.advance(skipped);
            chunk.offset += skipped as u64;
            (tail.offset, tail.last_lines) = (chunk.offset, None);
        }
        let has_news = part.has_more || !chunk.data.is_empty();
        Ok(has_news.then(|| tail.piece(self.prefix.as_deref(), chunk)))
    }

    /// Returns the name of a stream, with the offset at which it continues.
    pub fn stream(&self, stream: usize) -> (&'static str, u64) {
        (self.tails[stream].file, self.tails[stream].offset)
    }

    /// Takes the saved end of a stream. Returns what to write, and how many of the wanted bytes
    /// before it are lost.
    pub fn accept_saved(&mut self, stream: usize, mut chunk: LogChunk) -> (Piece, u64) {
        let tail = &mut self.tails[stream];
        let lines = tail.last_lines.take();
        let skipped = lines.map_or(0, |lines| length_before_last(&chunk.data, lines));
        let lost = match skipped {
            0 => chunk.offset.saturating_sub(tail.offset),
            _ => 0,
        };
        chunk.data.advance(skipped);
        chunk.offset += skipped as u64;
        tail.offset = chunk.offset;
        (tail.piece(self.prefix.as_deref(), chunk), lost)
    }

    /// Returns whether both streams were empty so far.
    pub fn is_empty(&self) -> bool {
        self.tails.iter().all(|tail| tail.offset == 0)
    }

    /// Explains that a task has never run, with the message of its last status.
    pub fn describe_never_started(task: &str, message: &str) -> String {
        let text = format!("task {task} never started");
        match crate::output::first_paragraph(message) {
            "" => text,
            message => format!("{text}: {message}"),
        }
    }

    /// Explains to the user why the output of a task cannot be read.
    pub fn describe_failure(task: &str, error: &ClientError) -> String {
        let cause = match error {
            ClientError::Status {
                status: 404, text, ..
            } => {
                // An agent that knows the cause appends it to the status line.
                let cause = text.split_once('\n').map(|(_, cause)| cause.trim());
                let cause = cause.filter(|cause| !cause.is_empty());
                let usual = "its sandbox does not exist; the agent may have deleted it";
                cause.unwrap_or(usual).to_owned()
            }
            other => other.to_string(),
        };
        let text = format!("cannot read the output of {task}: {cause}");
        crate::output::visible(&text).into_owned()
    }

    /// Returns the unterminated last lines, once the instance has exited.
    pub fn rest(&mut self) -> Vec<Piece> {
        let rest = |tail: &mut Tail| {
            let data = match (tail.json.take(), &self.prefix) {
                (Some(json), _) => json.finish().into(),
                (None, Some(prefix)) if !tail.started_line.is_empty() => {
                    tail.whole_lines(prefix, b"\n")
                }
                (None, _) => return None,
            };
            let to_stderr = tail.to_stderr;
            Some(Piece { to_stderr, data })
        };
        self.tails.iter_mut().filter_map(rest).collect()
    }
}

/// Returns the offset at which the last `lines` lines of a file start.
pub async fn start_of_tail(
    agent: &mut Agent,
    path: &str,
    lines: usize,
) -> Result<u64, ClientError> {
    let size = agent.size(path).await?;
    if lines == 0 {
        return Ok(size);
    }
    // A newline at the very end does not start another line.
    let mut end = size.saturating_sub(1);
    let mut missing = lines;
    let oldest = agent.read(path, 0).await?.offset;
    while end > oldest {
        let start = end.saturating_sub(BLOCK_BYTES).max(oldest);
        // A block may span several rotated files.
        let (mut offsets, mut next) = (Vec::new(), start);
        while next < end {
            let chunk = agent.read(path, next).await?;
            if chunk.data.is_empty() {
                break;
            }
            let newlines = (chunk.offset..)
                .zip(&chunk.data)
                .filter(|(_, byte)| **byte == b'\n');
            offsets.extend(newlines.map(|(offset, _)| offset));
            next = chunk.offset + chunk.data.len() as u64;
        }
        for offset in offsets.into_iter().rev().filter(|offset| *offset < end) {
            missing -= 1;
            if missing == 0 {
                return Ok(offset + 1);
            }
        }
        end = start;
    }
    Ok(oldest)
}

/// Returns the number of bytes before the last `lines` lines.
fn length_before_last(data: &[u8], lines: usize) -> usize {
    let last = data
        .split_inclusive(|byte| *byte == b'\n')
        .rev()
        .take(lines);
    data.len() - last.map(<[u8]>::len).sum::<usize>()
}

/// Tells the user about output that log rotation deleted before it was read.
pub fn warn_if_skipped(requested: u64, received: u64) {
    if received > requested {
        let bytes = received - requested;
        eprintln!("caprock: {bytes} bytes of output were deleted by log rotation");
    }
}

/// Returns whether the agent has no such file or container.
pub fn is_not_found(error: &ClientError) -> bool {
    matches!(error, ClientError::Status { status: 404, .. })
}

impl Tail {
    /// Moves past a chunk, and formats it.
    fn piece(&mut self, prefix: Option<&str>, chunk: LogChunk) -> Piece {
        let data = chunk.data;
        warn_if_skipped(self.offset, chunk.offset);
        self.offset = chunk.offset + data.len() as u64;
        Piece {
            to_stderr: self.to_stderr,
            data: match (&mut self.json, prefix) {
                (Some(json), _) => json.convert(&data).into(),
                (None, Some(prefix)) => self.whole_lines(prefix, &data),
                (None, None) => data,
            },
        }
    }

    /// Returns the lines that this data completes, each with the prefix.
    fn whole_lines(&mut self, prefix: &str, data: &[u8]) -> Bytes {
        let Some(end) = data.iter().rposition(|byte| *byte == b'\n') else {
            self.started_line.extend_from_slice(data);
            return Bytes::new();
        };
        let (ended, started) = data.split_at(end + 1);
        let mut lines = std::mem::replace(&mut self.started_line, started.to_vec());
        lines.extend_from_slice(ended);
        let prefixed = lines
            .split_inclusive(|byte| *byte == b'\n')
            .flat_map(|line| [prefix.as_bytes(), line]);
        prefixed.collect::<Vec<_>>().concat().into()
    }
}

impl Piece {
    /// Returns the same data for stderr.
    pub fn on_stderr(&self) -> Self {
        Self {
            to_stderr: true,
            data: self.data.clone(),
        }
    }

    /// Writes the data to this process's stdout or stderr.
    ///
    /// # Errors
    /// Fails if the stream cannot be written. A closed pipe is not an error.
    pub fn write(&self) -> io::Result<()> {
        let written = if self.to_stderr {
            io::stderr().write_all(&self.data)
        } else {
            let mut stdout = io::stdout().lock();
            stdout.write_all(&self.data).and_then(|()| stdout.flush())
        };
        match written {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_several_instances_are_whole_and_have_a_prefix() {
        let mut output = Output::new("F", "t.1", true);
        let lines = |output: &mut Output, data: &[u8]| output.tails[0].whole_lines("t.1: ", data);
        assert_eq!(&lines(&mut output, b"gr\xfcn\nha")[..], b"t.1: gr\xfcn\n");
        assert_eq!(&lines(&mut output, b"l")[..], b"");
        assert_eq!(&lines(&mut output, b"f\n\n\xff")[..], b"t.1: half\nt.1: \n");
        let rest = output.rest();
        assert_eq!(rest.len(), 1);
        assert_eq!(&rest[0].data[..], b"t.1: \xff\n");
        assert!(output.rest().is_empty());
    }
}
