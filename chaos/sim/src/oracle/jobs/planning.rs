//! Promises about holds, constraints and time limits: a job starts no task while it is on hold, or
//! on an agent that it excludes. Otherwise it finishes, unless maintenance leaves it no agent.

use caprock_job_runner::Action;
use caprock_jobs::Spec;
use caprock_leader::{JobCall, Stock};

use super::{JOBS, JobHistory, parse};
use crate::jobs::Request;
use crate::world::World;

/// Evaluates the constraints of this workload without the runner's code.
fn allows(spec: &Spec, hostname: &str) -> bool {
    let holds = |text: &String| text.contains("==") == text.ends_with(hostname);
    spec.constraints.iter().all(holds)
}

impl JobHistory {
    pub(super) fn note_action(&mut self, name: &str, action: Action) {
        match action {
            Action::Hold => self.held.extend([name.to_owned()]),
            Action::Release => self.held.retain(|it| it != name),
            _ => {}
        }
    }

    /// Returns whether a job may start on an agent. No maintenance window here has an end.
    pub(super) fn may_start(&self, spec: &Spec, agent: &Stock) -> bool {
        !self.held.contains(&spec.name)
            && allows(spec, &agent.info.hostname)
            && (spec.time_limit.is_none() || agent.maintenance.is_none())
    }
}

impl World {
    pub(super) fn judge_holds_and_constraints(&mut self, member: usize, call: &JobCall) {
        // A deposed leader has not seen the latest requests, and cannot commit a launch.
        if !self.is_in_office(member) {
            return;
        }
        let (view, sent) = (
            self.members[member].leader.view(),
            self.user.pending.front(),
        );
        let violation = call.tasks().find_map(|task| {
            let id = &task.task_id.value;
            let spec = self.planned_job(parse(id)?.0)?;
            let release = Request::Act(spec.name.clone(), Action::Release);
            let is_held = self.oracles.jobs.held.contains(&spec.name);
            if is_held && sent.is_none_or(|it| it.what != release) {
                return Some(format!("{id} starts although its job is on hold"));
            }
            let hostname = &view
                .supply
                .agents
                .get(task.agent_id.value.as_str())?
                .info
                .hostname;
            (!allows(spec, hostname))
                .then(|| format!("{id} starts on {hostname} against its constraint"))
        });
        if let Some(text) = violation {
            self.fail(JOBS, text);
        }
    }
}
