//! Finds and decodes the tasks of jobs. Other frameworks can imitate their IDs and labels, so
//! readers of the registry decode them here.

use caprock_model::job_task::{JobTask, JobTaskId};
use caprock_model::{FrameworkId, TaskId};

use crate::{Agent, Executor, Framework, Registry, Task};

impl Framework {
    /// Decodes one of its tasks, if this is the job runner. Like the rest of a task's description,
    /// the result is not kept, to save memory.
    pub fn job_task(&self, task: &Task) -> Option<JobTask> {
        let decode = || JobTask::decode(task.info.labels().as_ref());
        self.is_job_runner.then(decode)
    }

    /// Returns the sidecars of a job's task, with their names.
    pub fn sidecars_of(&self, main: &TaskId) -> impl Iterator<Item = (&str, &Task)> + use<'_> {
        let prefix = JobTaskId::of_sidecar(main, "");
        let later = self.tasks.range(TaskId::from(prefix.as_str())..);
        later.map_while(move |(id, task)| Some((id.as_str().strip_prefix(&prefix)?, &**task)))
    }
}

impl Registry {
    /// Returns the tasks of all jobs, without unreachable and completed ones.
    pub fn job_tasks(&self) -> impl Iterator<Item = &Task> {
        let runners = self.frameworks().filter(|it| it.is_job_runner);
        runners.flat_map(|it| it.tasks.values()).map(|it| &**it)
    }

    /// Returns the keys of the tasks of jobs on an agent.
    pub fn job_tasks_on<'a>(
        &'a self,
        agent: &'a Agent,
    ) -> impl Iterator<Item = &'a (FrameworkId, TaskId)> {
        agent.tasks.iter().filter(|it| self.is_job_runner(&it.0))
    }

    /// Returns the executors of jobs on an agent.
    pub fn job_executors_on<'a>(&'a self, agent: &'a Agent) -> impl Iterator<Item = &'a Executor> {
        let executors = agent.executors.values().map(|it| &**it);
        executors.filter(|it| self.is_job_runner(&it.framework_id))
    }
}
