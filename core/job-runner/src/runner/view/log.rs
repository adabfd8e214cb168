//! Finds the sandbox that holds the output of an attempt.

use caprock_jobs::view::{LogFile, LogName, LogSource, NoLog, Stream};
use caprock_jobs::{Index, JobId};
use caprock_model::job_task::JobTaskId;

use crate::runner::Jobs;

impl Jobs {
    /// Finds a log of a job.
    ///
    /// # Errors
    /// See [`NoLog`].
    pub fn log_source(&self, id: JobId, name: &LogName) -> Result<LogSource, NoLog> {
        let job = self.jobs.get(&id);
        if job.is_some_and(|job| job.expired.is_some() && job.runs.is_empty()) {
            return Err(NoLog::Expired(id));
        }
        let of_task = name.task.as_deref().and_then(JobTaskId::parse_main);
        let index = of_task.map(|it| Index(it.index)).or(name.index);
        let run = job.and_then(|job| match index {
            Some(index) => job.runs.get(job.spec.run_of(index.0)?.position()),
            None => job.runs.first(),
        });
        let run = run.ok_or(NoLog::Index(id, index.unwrap_or_default()))?;
        let live = run.tasks().map(|it| {
            (
                &it.task,
                &it.agent,
                it.has_sidecars,
                it.running_since,
                false,
            )
        });
        let ended = run.attempts.iter().rev();
        let ended = ended.map(|it| (&it.task, &it.agent, it.has_sidecars, it.started_at, true));
        let is_named = |task: &String| name.task.as_ref().is_none_or(|it| it == task);
        let found = live.chain(ended).find(|attempt| is_named(attempt.0));
        let Some((task, agent, has_sidecars, started_at, has_ended)) = found else {
            return match &name.task {
                Some(task) => Err(NoLog::Task(id, task.clone())),
                None => Ok(LogSource::None {
                    is_finished: run.outcome.is_some(),
                }),
            };
        };
        let directory = match &name.sidecar {
            Some(sidecar) if !has_sidecars || sidecar.contains('/') => {
                return Err(NoLog::Sidecar(task.clone(), sidecar.clone()));
            }
            Some(sidecar) => format!("tasks/{task}.{sidecar}/"),
            None if has_sidecars => format!("tasks/{task}/"),
            None => String::new(),
        };
        let file = match name.stream {
            Stream::Stdout => "stdout",
            Stream::Stderr => "stderr",
        };
        let executor = format!("/frameworks/{}/executors/{task}", self.framework_id());
        Ok(LogSource::File(LogFile {
            task: task.clone(),
            agent_id: agent.id.clone(),
            path: format!("{executor}/runs/latest/{directory}{file}"),
            has_started: started_at.is_some(),
            has_ended,
        }))
    }
}
