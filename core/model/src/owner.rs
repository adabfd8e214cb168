//! The owner of one run of an executor, which also owns its containers and its sandbox. Agents and
//! the masters' proxy both decide by it.

use std::fmt;

use caprock_proto::mesos::v1::{CommandInfo, FrameworkInfo, TaskInfo};

use crate::team;

/// A team, and the operating system user that an executor runs as.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunOwner {
    /// `None` is the default team.
    pub team: Option<String>,
    pub user: String,
}

impl RunOwner {
    /// Returns the owner of an executor with this command, given any one of its tasks. The job
    /// runner's executors belong to their job, so their owner is unknown without a task.
    pub fn of(
        framework: &FrameworkInfo,
        executor: Option<&CommandInfo>,
        task: Option<&TaskInfo>,
    ) -> Option<Self> {
        let (labels, command) = match team::is_shared(framework) {
            true => (task?.labels.as_ref(), task?.command.as_ref()),
            false => (None, executor),
        };
        let user = command.and_then(|command| command.user.as_ref());
        Some(Self {
            team: team::of_task(framework, labels).map(str::to_owned),
            user: user.unwrap_or(&framework.user).clone(),
        })
    }

    /// Parses `TEAM:USER`, the form in which an owner is displayed.
    pub fn parse(text: &str) -> Option<Self> {
        let (team, user) = text.split_once(':')?;
        Some(Self {
            team: team::stored(team).map(str::to_owned),
            user: user.to_owned(),
        })
    }
}

impl fmt::Display for RunOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let team = self.team.as_deref().unwrap_or(team::DEFAULT);
        write!(f, "{team}:{}", self.user)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_of_a_job_belongs_to_the_job_and_a_pod_to_its_framework() {
        let mut task = TaskInfo::default();
        task.command.get_or_insert_default().user = Some("ann".to_owned());
        let owner = |id: &str, task: Option<&TaskInfo>| {
            let framework = FrameworkInfo {
                id: Some(id.to_owned().into()),
                name: "jobs".to_owned(),
                user: "nobody".to_owned(),
                ..FrameworkInfo::default()
            };
            let owner = RunOwner::of(&framework, None, task)?;
            assert_eq!(RunOwner::parse(&owner.to_string()).as_ref(), Some(&owner));
            Some(owner.to_string())
        };
        assert_eq!(owner("caprock-jobs-1", Some(&task)).unwrap(), "default:ann");
        assert_eq!(owner("caprock-jobs-1", None), None);
        team::set_label(&mut task.labels, Some("shop"));
        assert_eq!(owner("caprock-jobs-1", Some(&task)).unwrap(), "shop:ann");
        assert_eq!(owner("other", Some(&task)).unwrap(), "default:nobody");
    }
}
