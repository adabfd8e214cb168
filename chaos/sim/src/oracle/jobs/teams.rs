//! Promises to two teams: a task runs in the team and the role of its job, also after a failover,
//! and a member sees exactly the jobs of its own team.

use std::collections::BTreeMap;

use caprock_job_runner::Jobs;
use caprock_jobs::{JobId, Spec};
use caprock_leader::JobCall;
use caprock_model::task::label_of;

use super::{JOBS, parse};
use crate::jobs::{Request, TEAMS, as_principal};
use crate::world::World;

impl World {
    pub(super) fn judge_teams_of_tasks(&mut self, call: &JobCall) {
        let JobCall::Claim(claim) = call else {
            return;
        };
        let violation = call.tasks().find_map(|task| {
            let job = self.planned_job(parse(&task.task_id.value)?.0)?;
            let (team, moving) = (
                label_of(task, "caprock_team"),
                Request::Move(job.name.clone()),
            );
            let is_moved = self.case.job_requests.iter().any(|it| it.what == moving);
            let is_right = (team == job.team() || is_moved)
                && team.is_none_or(|team| claim.role.as_str() == team);
            (!is_right).then(|| format!("{} starts outside of its team", task.task_id.value))
        });
        if let Some(text) = violation {
            self.fail(JOBS, text);
        }
    }
}

/// Checks what each member sees of the accepted jobs.
pub(super) fn check_views(jobs: &Jobs, accepted: &BTreeMap<JobId, Spec>) -> Result<(), String> {
    if accepted.values().all(|spec| spec.team.is_none()) {
        return Ok(());
    }
    let mut jobs = jobs.clone();
    for ((team, member), (other, _)) in TEAMS.into_iter().zip(TEAMS.into_iter().rev()) {
        let seen = as_principal(&mut jobs, Some(member), |jobs| {
            Vec::from_iter(jobs.list(|_| true).iter().map(jobs.explainer()))
        });
        let own = accepted
            .iter()
            .filter(|(_, spec)| spec.team() == Some(team));
        let is_exact = seen.iter().map(|job| job.id).eq(own.map(|(id, _)| *id));
        if !is_exact || serde_json::json!(seen).to_string().contains(other) {
            return Err(format!("{member} of the team {team} sees {seen:?}"));
        }
    }
    Ok(())
}
