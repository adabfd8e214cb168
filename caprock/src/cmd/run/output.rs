//! The output of the instances, read from their sandboxes as it grows. It is written unchanged,
//! because it need not be text.

use std::io::{self, Write};

use bytes::Bytes;
use caprock_client::{Agent, ClientError, sandbox};

/// One file of one instance's sandbox.
#[derive(Debug)]
struct Tail {
    path: String,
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
    agent: Agent,
    prefix: Option<String>,
    tails: [Tail; 2],
}

/// Data to write to this process's stdout or stderr.
#[derive(Debug, PartialEq, Eq)]
pub struct Piece {
    to_stderr: bool,
    data: Bytes,
}

impl Output {
    /// Creates a reader for the output of the command task `task` on an agent. With several
    /// instances, each line is prefixed with the task's ID.
    pub fn new(agent: Agent, framework: &str, task: &str, several: bool) -> Self {
        let tail = |file: &str, to_stderr: bool| Tail {
            path: sandbox::path_of(framework, task, file),
            offset: 0,
            to_stderr,
            started_line: Vec::new(),
        };
        Output {
            agent,
            prefix: several.then(|| format!("{task}: ")),
            tails: [tail("stdout", false), tail("stderr", true)],
        }
    }

    /// Reads a task of this executor's task group instead of the executor's own files.
    pub fn in_group(mut self, framework: &str, executor: &str, task: &str) -> Self {
        for (tail, file) in self.tails.iter_mut().zip(["stdout", "stderr"]) {
            tail.path = sandbox::path_of(framework, executor, &format!("tasks/{task}/{file}"));
        }
        self
    }

    /// Reads the next piece of new output, or `None` if there is none.
    ///
    /// # Errors
    /// Fails if the agent does not respond or the sandbox is gone.
    pub async fn read_next(&mut self) -> Result<Option<Piece>, ClientError> {
        for tail in &mut self.tails {
            let chunk = self.agent.read(&tail.path, tail.offset).await?;
            let data = chunk.data;
            if data.is_empty() {
                continue;
            }
            warn_if_skipped(tail.offset, chunk.offset);
            tail.offset = chunk.offset + data.len() as u64;
            return Ok(Some(Piece {
                to_stderr: tail.to_stderr,
                data: match &self.prefix {
                    Some(prefix) => tail.whole_lines(prefix, &data),
                    None => data,
                },
            }));
        }
        Ok(None)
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
        let Some(prefix) = &self.prefix else {
            return Vec::new();
        };
        let started = self.tails.iter_mut().filter(|t| !t.started_line.is_empty());
        let ended = started.map(|tail| Piece {
            to_stderr: tail.to_stderr,
            data: tail.whole_lines(prefix, b"\n"),
        });
        ended.collect()
    }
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
        let http = caprock_client::http::Http::default();
        let agent = Agent::new(http, "m:1".parse().unwrap(), "A", None);
        let mut output = Output::new(agent, "F", "t.1", true);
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
