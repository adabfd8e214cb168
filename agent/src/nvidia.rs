//! Asks NVIDIA's driver about its GPUs, through a helper process that loads NVML.
//!
//! A thread would not do. If it hung in the driver, the agent could not even exit, and would keep
//! its port and the lock on its work directory. The helper also ends between questions while no
//! task has a GPU, because an open library prevents a reset, a change of MIG or a driver upgrade.

use std::collections::BTreeMap;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use caprock_agent_core::gpus::{Card, Sample};
use caprock_process::pauses::{self, Stopwatch};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::config::AgentConfig;
use crate::launcher::{CREATE_NODES, GPUS};

/// The problem of a driver that hangs.
pub const NO_RESPONSE: &str = "it does not respond";

/// A helper is killed if it takes longer to answer. The limit then doubles, because the driver of a
/// large machine can take a minute to start its GPUs.
const FIRST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a killed helper may take to exit before the agent stops waiting for it.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// What the helper prints for each line on its stdin.
#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    NoLibrary,
    Failed(String),
    Found {
        cards: Vec<Card>,
        /// The measurements of cards and partitions, by UUID.
        samples: BTreeMap<String, Sample>,
    },
}

/// The agent's side of the helper.
#[derive(Debug)]
pub struct Driver {
    command: Command,
    helper: Option<Helper>,
    /// A killed helper that is stuck in the kernel. No other one starts until it has exited.
    stuck: Option<Child>,
    timeout: Duration,
}

#[derive(Debug)]
struct Helper {
    child: Child,
    questions: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
    /// Runs while a question is unanswered.
    asked: Option<Stopwatch>,
}

impl Driver {
    /// With `creates_nodes`, the helper also creates the device nodes that CUDA needs.
    pub fn new(config: &AgentConfig, creates_nodes: bool) -> Self {
        let mut command = Command::new(&config.launcher_program);
        command
            .args(&config.launcher_arguments)
            .arg(GPUS)
            .args(creates_nodes.then_some(CREATE_NODES))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        Self {
            command,
            helper: None,
            stuck: None,
            timeout: FIRST_TIMEOUT,
        }
    }

    /// Returns `None` if the answer takes longer than `wait`. The next call waits for the same one.
    ///
    /// # Errors
    /// The helper cannot be started, which says nothing about the driver.
    pub async fn ask(&mut self, wait: Duration) -> io::Result<Option<Answer>> {
        if let Some(stuck) = &mut self.stuck
            && stuck.try_wait()?.is_none()
        {
            return Ok(Some(Answer::Failed(NO_RESPONSE.to_owned())));
        }
        self.stuck = None;
        let mut helper = match self.helper.take() {
            Some(helper) => helper,
            None => Helper::start(&mut self.command)?,
        };
        let answer = pauses::timeout(wait, helper.answer()).await;
        let is_overdue = helper
            .asked
            .as_ref()
            .is_some_and(|it| it.elapsed() >= self.timeout);
        self.helper = Some(helper);
        let problem = match answer {
            Ok(Ok(answer)) => return Ok(Some(answer)),
            Ok(Err(error)) => format!("the process that loads its library has ended: {error}"),
            Err(_) if is_overdue => {
                self.timeout = self.timeout.saturating_mul(2);
                NO_RESPONSE.to_owned()
            }
            Err(_) => return Ok(None),
        };
        self.close().await;
        Ok(Some(Answer::Failed(problem)))
    }

    /// Returns whether a question is unanswered.
    pub fn is_asked(&self) -> bool {
        self.helper.as_ref().is_some_and(|it| it.asked.is_some())
    }

    /// Ends the helper, if there is one.
    pub async fn close(&mut self) {
        if let Some(Helper { mut child, .. }) = self.helper.take()
            && !matches!(
                pauses::timeout(EXIT_TIMEOUT, child.kill()).await,
                Ok(Ok(()))
            )
        {
            self.stuck = Some(child);
        }
    }
}

impl Helper {
    fn start(command: &mut Command) -> io::Result<Self> {
        let mut child = command.spawn()?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (questions, answers) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Self {
            child,
            questions,
            answers: BufReader::new(answers).lines(),
            asked: None,
        })
    }

    /// Asks, unless a question is open, and waits for the answer. This can be cancelled.
    async fn answer(&mut self) -> io::Result<Answer> {
        if self.asked.is_none() {
            self.questions.write_all(b"\n").await?;
            self.asked = Some(Stopwatch::start());
        }
        while let Some(line) = self.answers.next_line().await? {
            // The library prints its own warnings to stdout.
            if let Ok(answer) = serde_json::from_str(&line) {
                self.asked = None;
                return Ok(answer);
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}
