//! The output of one attempt: when it is complete, and what to say if it cannot be read.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use caprock_client::ClientError;
use caprock_jobs::view::Detail;
use caprock_model::job_task::JobTaskId;

use super::attempts::Attempt;
use crate::cli::LogsFlags;
use crate::cmd::run::output::{Output, is_not_found};
use crate::output::{Format, one_line, visible};

/// For how long an agent may have been unavailable before a finished job stops waiting for it.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// The situation in which logs are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// The job is not followed.
    Only,
    DuringJob,
    /// The followed job has finished.
    AfterJob,
}

/// The output of one attempt.
pub struct Log {
    /// What was known before the latest read began.
    pub attempt: Attempt,
    pub output: Output,
    sidecar: Option<String>,
    /// The attempt writes nothing that a further read should get.
    is_last_read: bool,
    /// The log is given up if its agent is unavailable.
    is_last_try: bool,
    failure: Option<Failure>,
}

/// Why the latest read has failed.
struct Failure {
    error: Rc<ClientError>,
    since: Instant,
    /// The read before it has not failed in this way.
    is_new: bool,
}

impl Log {
    pub fn new(attempt: Attempt, detail: &Detail, flags: &LogsFlags, tail: Option<usize>) -> Self {
        let (framework, id) = (&detail.framework_id, &attempt.id);
        let tasks = detail.runs.len().max(detail.results.len());
        // With an index, the response omits the other tasks of an array.
        let is_excerpt = flags.index.is_some() && detail.spec.is_batch() && detail.spec.count > 1;
        let mut output = Output::new(framework, id, tasks > 1 || is_excerpt);
        if attempt.has_sidecars {
            let sidecar = flags.sidecar.as_ref();
            let member = sidecar.map_or_else(|| id.clone(), |name| JobTaskId::of_sidecar(id, name));
            output = output.in_group(framework, id, &member);
        }
        if let Some(lines) = tail {
            output.keep_last_lines(lines);
        }
        if flags.stderr {
            output.keep_only_stderr();
        }
        if flags.output == Format::Json {
            output.write_as_json(id);
        }
        if let Some(value) = detail.spec.value_of(attempt.position().0) {
            output.show_value(id, value);
        }
        Self {
            attempt,
            output,
            sidecar: flags.sidecar.clone(),
            is_last_read: false,
            is_last_try: false,
            failure: None,
        }
    }

    /// Decides before a read whether it may be the last. A task that finishes during the read may
    /// have written more.
    pub fn prepare(&mut self, pass: Pass) {
        self.is_last_read = self.attempt.has_ended || pass != Pass::DuringJob;
        let failure = self.failure.as_ref();
        let is_overdue = failure.is_some_and(|it| it.since.elapsed() > OUTAGE_MAX);
        self.is_last_try = pass == Pass::Only || (pass == Pass::AfterJob && is_overdue);
    }

    /// Returns whether the store has the end of this log.
    pub fn is_saved(&self) -> bool {
        self.attempt.is_saved && self.sidecar.is_none()
    }

    pub fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns whether the latest read has failed because of the agent.
    pub fn is_unavailable(&self) -> bool {
        let failure = self.failure.as_ref();
        failure.is_some_and(|it| it.error.is_agent_unavailable())
    }

    /// Returns whether the output was read or is lost.
    pub fn is_done(&self) -> bool {
        self.is_last_read && (self.is_last_try || !self.is_unavailable())
    }

    /// Takes the outcome of a read, and reports it unless the agent is unavailable.
    ///
    /// # Errors
    /// Fails if access is denied, or if the output cannot be written.
    pub fn conclude(&mut self, error: Option<Rc<ClientError>>) -> anyhow::Result<()> {
        let error = match error {
            // The agent has not created the sandbox yet, so all later output is new.
            Some(error) if self.attempt.is_starting && is_not_found(&error) => {
                self.output.keep_all_lines();
                None
            }
            Some(error) if error.access_problem().is_some() => {
                let error = Rc::try_unwrap(error).map_or_else(|it| anyhow!("{it}"), Into::into);
                let id = &self.attempt.id;
                return Err(error.context(format!("cannot read the output of {id}")));
            }
            other => other,
        };
        let was_unavailable = self.is_unavailable();
        let previous = self.failure.take();
        self.failure = error.map(|error| {
            let same = previous.filter(|_| was_unavailable == error.is_agent_unavailable());
            Failure {
                error,
                is_new: same.is_none(),
                since: same.map_or_else(Instant::now, |it| it.since),
            }
        });
        if self.is_done() {
            for piece in self.output.rest() {
                piece.write().context("cannot write the output")?;
            }
        }
        if let Some(text) = self.remark().filter(|_| !self.is_unavailable()) {
            eprintln!("{}", visible(&text));
        }
        Ok(())
    }

    /// Explains why the latest read has no output.
    fn remark(&self) -> Option<String> {
        let (attempt, failure) = (&self.attempt, self.failure.as_ref());
        let id = &attempt.id;
        let has_no_own_output = attempt.is_launch_failure || self.output.is_empty();
        let is_absent = has_no_own_output && failure.is_none_or(|it| is_not_found(&it.error));
        if let Some(message) = attempt.never_started.as_ref().filter(|_| is_absent) {
            let text = Output::describe_never_started(id, message);
            return Some(format!("caprock: {}", one_line(&text)));
        }
        let Some(failure) = failure else {
            let is_early = attempt.is_starting && self.is_last_read && self.output.is_empty();
            return is_early.then(|| format!("task {id} has not started yet"));
        };
        let sidecar = attempt.failed_sidecar.as_ref();
        let other = sidecar.filter(|name| self.sidecar.as_ref() != Some(*name));
        let text = match other.filter(|_| is_not_found(&failure.error)) {
            Some(name) => format!(
                "{id} has no such output, because the sidecar '{name}' failed first: see its \
                 output with --sidecar {name}"
            ),
            None => Output::describe_failure(id, &failure.error),
        };
        failure.is_new.then(|| format!("caprock: {text}"))
    }
}

/// Names the tasks whose agents have become unavailable or were given up, in one line per agent.
pub fn report_unavailable(logs: &[Log]) {
    let mut groups: BTreeMap<(&str, bool), (&ClientError, Vec<&str>)> = BTreeMap::new();
    for log in logs.iter().filter(|log| log.is_unavailable()) {
        if let Some(failure) = log.failure.as_ref().filter(|it| it.is_new || log.is_done()) {
            let group = groups.entry((&log.attempt.agent.id, log.is_done()));
            let (_, ids) = group.or_insert((&failure.error, Vec::new()));
            ids.push(&log.attempt.id);
        }
    }
    for ((_, is_done), (error, ids)) in groups {
        let text = Output::describe_failure(&ids.join(", "), error);
        let next = if is_done { "" } else { "; retrying" };
        eprintln!("caprock: {text}{next}");
    }
}
