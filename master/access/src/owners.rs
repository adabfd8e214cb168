//! Reads the stored owners of frameworks, tasks, executors, jobs and resources.

use caprock_auth::acl::Owner;
use caprock_jobs::view::Summary;
use caprock_model::TaskId;
use caprock_model::job_task::JobVolumeId;
use caprock_model::team::{self, Teams};
use caprock_proto::mesos::v1::{FrameworkInfo, Resource};
use caprock_registry::{Executor, Framework, Task};

pub fn of_framework(framework: &Framework) -> Owner<'_> {
    of_info(&framework.info)
}

pub fn of_info(info: &FrameworkInfo) -> Owner<'_> {
    let (team, user) = (team::of_framework(info), info.user.as_str());
    Owner { team, user }
}

pub fn of_job(job: &Summary) -> Owner<'_> {
    let (team, user) = (job.team.as_deref(), job.user.as_str());
    Owner { team, user }
}

/// Returns the role that a resource is reserved to, in either format.
pub fn role_of(resource: &Resource) -> &str {
    match resource.reservations.last() {
        Some(last) => last.role(),
        None => resource.role(),
    }
}

/// Returns the team of a reservation or a volume. The volume of a service stays with the service's
/// team, even if its role is given to another.
pub fn team_of_resource<'a>(teams: &'a Teams, resource: &'a Resource) -> Option<&'a str> {
    let volume = resource
        .disk
        .as_ref()
        .and_then(|it| it.persistence.as_ref());
    let of_service = volume.filter(|it| it.principal.is_none());
    match of_service.and_then(|it| JobVolumeId::parse(&it.id)) {
        Some(id) => id.team(),
        None => teams.of_role(role_of(resource)),
    }
}

/// The owner of a task or an executor.
#[derive(Debug, Clone)]
pub struct TaskOwner {
    team: Option<String>,
    user: String,
}

impl TaskOwner {
    pub fn of(framework: &Framework, task: &Task) -> Self {
        let info = &framework.info;
        let labels = team::is_shared(info).then(|| task.info.labels()).flatten();
        Self {
            team: team::of_task(info, labels.as_ref()).map(str::to_owned),
            user: task.info.user().unwrap_or_else(|| info.user.clone()),
        }
    }

    /// The executor of a job with sidecars names no user. It has the ID of the job's main task,
    /// and the same owner.
    pub fn of_executor(framework: &Framework, executor: &Executor) -> Self {
        let info = &framework.info;
        let team = team::of_task(info, executor.info.labels.as_ref()).map(str::to_owned);
        if !team::is_shared(info) {
            let own = executor
                .info
                .command
                .as_ref()
                .and_then(|it| it.user.clone());
            let user = own.unwrap_or_else(|| info.user.clone());
            return Self { team, user };
        }
        let id = TaskId::from(executor.id.as_str());
        let completed = || framework.completed_tasks.iter().find(|it| it.id == id);
        let user = framework.task(&id).or_else(completed);
        let user = user.and_then(|task| task.info.user()).unwrap_or_default();
        Self { team, user }
    }

    pub fn get(&self) -> Owner<'_> {
        let (team, user) = (self.team.as_deref(), self.user.as_str());
        Owner { team, user }
    }
}
