//! Takes a measurement that may never return, on a thread of its own. A disk that hangs then holds
//! one thread, delays no other measurement, and needs no new thread on a machine that has run out.

use std::io;
use std::time::Duration;

use caprock_process::pauses;
use tokio::sync::mpsc;

/// This is long, so that a busy disk is not mistaken for a broken one.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Probe<T> {
    questions: mpsc::UnboundedSender<()>,
    answers: mpsc::UnboundedReceiver<T>,
    is_asked: bool,
}

impl<T: Send + 'static> Probe<T> {
    pub fn start(measure: impl Fn() -> T + Send + 'static) -> io::Result<Self> {
        let (questions, mut asked) = mpsc::unbounded_channel();
        let (answer, answers) = mpsc::unbounded_channel();
        let serve =
            move || while asked.blocking_recv().is_some() && answer.send(measure()).is_ok() {};
        std::thread::Builder::new()
            .name("probe".into())
            .spawn(serve)?;
        Ok(Self {
            questions,
            answers,
            is_asked: false,
        })
    }

    /// Returns `None` after [`TIMEOUT`]. The next call waits for the same measurement.
    pub async fn measure(&mut self) -> Option<T> {
        if !std::mem::replace(&mut self.is_asked, true) {
            self.questions.send(()).ok()?;
        }
        let answer = pauses::timeout(TIMEOUT, self.answers.recv()).await.ok()??;
        self.is_asked = false;
        Some(answer)
    }
}
