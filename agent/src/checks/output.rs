//! The end of what the command of a check prints.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::fs::{Mode, fchmod};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

const KEPT_BYTES: usize = 200;
/// How long the output is read after the command has exited. Its children may keep the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(20);

/// The reading end of a pipe.
pub struct Output {
    pipe: Receiver,
    tail: Vec<u8>,
}

impl Output {
    /// Also returns the writing end.
    pub fn open() -> io::Result<(Self, OwnedFd)> {
        let (reader, writer) = io::pipe()?;
        // A command of another user must be able to open `/dev/stderr`.
        fchmod(&writer, Mode::from_raw_mode(0o622))?;
        let (pipe, tail) = (Receiver::from_owned_fd(reader.into())?, Vec::new());
        Ok((Self { pipe, tail }, writer.into()))
    }

    /// Reads until `exit` completes. Returns its result, and the end of the output as one line.
    pub async fn read_until<T>(mut self, exit: impl Future<Output = T>) -> io::Result<(T, String)> {
        let mut exit = std::pin::pin!(exit);
        let result = tokio::select! {
            result = &mut exit => {
                let rest = tokio::time::timeout(DRAIN_TIMEOUT, self.read()).await;
                rest.unwrap_or(Ok(()))?;
                result
            }
            read = self.read() => {
                read?;
                exit.await
            }
        };
        let text = String::from_utf8_lossy(&self.tail);
        let words = text.split(|it: char| it.is_whitespace() || it.is_control());
        let words: Vec<&str> = words.filter(|it| !it.is_empty()).collect();
        Ok((result, words.join(" ")))
    }

    async fn read(&mut self) -> io::Result<()> {
        let mut buffer = vec![0; 1 << 14];
        while let count @ 1.. = self.pipe.read(&mut buffer).await? {
            self.tail.extend(&buffer[..count]);
            self.tail
                .drain(..self.tail.len().saturating_sub(KEPT_BYTES));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn end_of_a_long_output_is_kept_although_the_pipe_stays_open() {
        let (output, writer) = Output::open().unwrap();
        let mut command = tokio::process::Command::new("sh");
        command.args(["-c", r"seq 100000; printf 'no\033\ndatabase\n'"]);
        let mut child = command.stdout(writer).spawn().unwrap();
        let (status, text) = output.read_until(child.wait()).await.unwrap();
        assert!(status.unwrap().success());
        assert!(
            text.ends_with("100000 no database") && text.len() <= KEPT_BYTES,
            "{text}"
        );
    }
}
