//! Property: only in a drain does a successor start beside its predecessor beyond the limit of its
//! role.
//!
//! The scenario with a full queue is judged. A limit may change while a claim is on its way, so it
//! has to be exceeded both when the runner claims a task and when the log has it.

use std::collections::{BTreeMap, BTreeSet};

use caprock_leader::JobCall;
use caprock_model::task::is_terminal;
use caprock_model::{Role, TaskId};
use caprock_proto::mesos::v1::TaskState;
use caprock_registry::Registry;

use super::{JOBS, Slot, parse};
use crate::world::World;

#[derive(Debug, Default)]
pub(super) struct Limits {
    /// The instances that have had to leave an agent, or have lost a task. The latter may restart
    /// in their place, whatever the limit.
    excused: BTreeSet<Slot>,
    /// The successors that were claimed without any quota left, each with its role.
    suspects: BTreeMap<TaskId, Role>,
}

fn is_beyond_limit(registry: &Registry, role: &Role) -> bool {
    let mut limits = registry.quota(role).into_iter().flat_map(|it| &it.limits);
    limits.any(|(name, limit)| registry.consumed_quota(role).of(name) > *limit)
}

impl World {
    pub(super) fn note_claims_beyond_limits(&mut self, member: usize, call: &JobCall) {
        let (history, registry) = (&mut self.oracles.jobs, &self.members[member].registry);
        let runner = registry.framework(&caprock_model::job_runner::id(1).into());
        let (JobCall::Claim(claim), Some(runner)) = (call, runner) else {
            return;
        };
        if !self.case.has_full_queue() || !is_beyond_limit(registry, &claim.role) {
            return;
        }
        for task in call.tasks() {
            let Some((_, slot)) = parse(&task.task_id.value) else {
                continue;
            };
            let has_predecessor = runner.tasks.values().any(|it| {
                parse(&it.id).is_some_and(|it| it.1 == slot)
                    && it.latest_state == TaskState::TaskRunning
                    && !history.killed.contains(it.id.as_str())
            });
            if has_predecessor && !history.limits.excused.contains(&slot) {
                let id = TaskId::from(task.task_id.value.as_str());
                history.limits.suspects.insert(id, claim.role.clone());
            }
        }
    }

    pub(in crate::oracle) fn judge_limits(&mut self, member: usize) {
        let (limits, registry) = (
            &mut self.oracles.jobs.limits,
            &self.members[member].registry,
        );
        let runner = registry.framework(&caprock_model::job_runner::id(1).into());
        let Some(runner) = runner.filter(|_| self.case.has_full_queue()) else {
            return;
        };
        let mut violation = None;
        for task in runner.tasks.values() {
            let may_stay = (registry.agent(&task.agent_id)).is_some_and(|it| it.may_be_offered());
            let is_lost = is_terminal(task.latest_state) && task.kill.is_none();
            if is_lost || !may_stay {
                limits.excused.extend(parse(&task.id).map(|it| it.1));
            }
            if let Some(role) = limits.suspects.remove(&task.id)
                && is_beyond_limit(registry, &role)
            {
                violation = Some(format!(
                    "{} exceeds the limit of '{role}' without a drain",
                    task.id
                ));
            }
        }
        if let Some(text) = violation {
            self.fail(JOBS, text);
        }
    }
}
