//! Writes the log to stderr from a thread of its own, so that a server never waits for the reader
//! of its log. Lines that do not fit into the queue, or cannot be written, are dropped and counted.

use std::io::{self, ErrorKind, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::metrics::Values;

/// The size of the waiting lines above which further ones are dropped.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// How long an exiting process waits for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a non-blocking stderr has refused a write.
const RETRY: Duration = Duration::from_millis(10);

static QUEUE: Queue = Queue::new();
static IS_STARTED: AtomicBool = AtomicBool::new(false);

struct Queue {
    state: Mutex<State>,
    filled: Condvar,
    written: Condvar,
}

struct State {
    lines: Vec<Vec<u8>>,
    bytes: usize,
    is_writing: bool,
    dropped: u64,
}

impl Queue {
    const fn new() -> Self {
        Self {
            state: Mutex::new(State {
                lines: Vec::new(),
                bytes: 0,
                is_writing: false,
                dropped: 0,
            }),
            filled: Condvar::new(),
            written: Condvar::new(),
        }
    }

    fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        if state.bytes >= QUEUED_BYTES_MAX {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        state.lines.push(line.to_vec());
        self.filled.notify_one();
    }

    /// Waits for lines and writes them. Returns whether the last one was written.
    fn write_next(&self, output: &mut impl Write) -> bool {
        let mut state = self.state.lock();
        self.filled.wait_while(&mut state, |it| it.lines.is_empty());
        let lines = std::mem::take(&mut state.lines);
        state.bytes = 0;
        state.is_writing = true;
        drop(state);
        let mut is_written = true;
        for line in lines {
            is_written = write_line(output, &line).is_ok();
            if !is_written {
                self.state.lock().dropped += 1;
            }
        }
        self.state.lock().is_writing = false;
        self.written.notify_all();
        is_written
    }

    fn dropped(&self) -> u64 {
        self.state.lock().dropped
    }

    fn flush(&self, timeout: Duration) {
        let is_busy = |state: &mut State| state.is_writing || !state.lines.is_empty();
        let mut state = self.state.lock();
        self.written.wait_while_for(&mut state, is_busy, timeout);
    }
}

/// Works like `write_all`, also if another process has made the shared pipe non-blocking.
fn write_line(output: &mut impl Write, mut line: &[u8]) -> io::Result<()> {
    while !line.is_empty() {
        match output.write(line) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(count) => line = &line[count..],
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(RETRY),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Starts the thread that writes the queued lines. The messages of panics are queued too.
///
/// # Errors
/// Fails if the system cannot start the thread.
pub fn start() -> io::Result<()> {
    let thread = std::thread::Builder::new().name("log".to_owned());
    thread.spawn(|| {
        let mut reported = 0;
        loop {
            // A report to a broken stderr would be dropped, and cause the next report.
            if QUEUE.write_next(&mut io::stderr()) && QUEUE.dropped() > reported {
                reported = QUEUE.dropped();
                tracing::warn!(
                    total = reported,
                    "log lines were dropped because stderr did not accept them"
                );
            }
        }
    })?;
    IS_STARTED.store(true, Ordering::Relaxed);
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("<unnamed>");
        let mut text = format!("thread '{name}' {panic}");
        let backtrace = std::backtrace::Backtrace::capture();
        if backtrace.status() == std::backtrace::BacktraceStatus::Captured {
            text += &format!("\n{backtrace}");
        }
        print(&text);
    }));
    Ok(())
}

/// Prints a line to stderr. After [`start`], it is queued behind the lines of the log.
pub fn print(line: &str) {
    if IS_STARTED.load(Ordering::Relaxed) {
        QUEUE.push(format!("{line}\n").as_bytes());
    } else {
        eprintln!("{line}");
    }
}

/// Waits briefly for the queued lines to be written. Call it before the process exits.
pub fn flush() {
    QUEUE.flush(FLUSH_TIMEOUT);
}

/// Adds the number of dropped lines.
pub fn counters(values: &mut Values) {
    values.set("caprock/log_lines_dropped", QUEUE.dropped() as f64);
}

/// A log destination that queues each write as one line.
#[derive(Debug)]
pub struct Writer;

impl Write for Writer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        QUEUE.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_drops_and_counts_lines_until_it_is_written() {
        let (queue, mut output) = (Queue::new(), Vec::new());
        let half = vec![b'a'; QUEUED_BYTES_MAX / 2];
        for _ in 0..5 {
            queue.push(&half);
        }
        // Nothing writes the lines, so only the timeout ends this wait.
        queue.flush(Duration::from_millis(1));
        assert!(queue.write_next(&mut output));
        queue.push(b"last");
        assert!(queue.write_next(&mut output));
        assert_eq!((queue.dropped(), output.len()), (3, QUEUED_BYTES_MAX + 4));
        assert!(output.ends_with(b"last"));
    }

    #[test]
    fn lines_for_a_closed_pipe_are_counted() {
        let (queue, (reader, mut writer)) = (Queue::new(), io::pipe().unwrap());
        drop(reader);
        queue.push(b"one\n");
        queue.push(b"two\n");
        assert!(!queue.write_next(&mut writer));
        assert_eq!(queue.dropped(), 2);
    }
}
