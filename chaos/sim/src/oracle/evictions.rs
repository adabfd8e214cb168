//! Property: an agent evicts exactly as many revocable containers as the others need, and a
//! container waits only while a victim is still running. An owner therefore gets its resources
//! within the grace period.

use std::collections::BTreeSet;

use caprock_agent_core::Effect;
use caprock_agent_core::view::{ExecutorKind, ExecutorState, ExecutorView, Phase};
use caprock_model::lending::lendable;
use caprock_model::{ContainerId, Resources};

use super::property::EVICTIONS;
use crate::world::World;

#[derive(Debug, Default)]
pub struct Evictions {
    launched: BTreeSet<ContainerId>,
    judged: BTreeSet<ContainerId>,
}

fn resources(executor: &ExecutorView) -> Resources {
    let tasks = executor.queued_tasks.iter().chain(&executor.launched_tasks);
    let own = (executor.kind != ExecutorKind::Command).then_some(&executor.info.resources);
    let lists = tasks.map(|task| &task.info.resources).chain(own);
    let all: Vec<_> = lists.flatten().cloned().collect();
    Resources::from_protos(&all).expect("the leader has validated them")
}

impl World {
    pub(super) fn judge_agent_evictions(&mut self, agent: usize, effects: &[Effect]) {
        let state = &mut self.oracles.evictions;
        state
            .launched
            .extend(effects.iter().filter_map(|effect| match effect {
                Effect::Launch(spec) => Some(spec.container.clone()),
                _ => None,
            }));
        if !self.case.lends || !matches!(effects.first(), Some(Effect::Checkpoint(_))) {
            return;
        }
        let host = &self.agents[agent];
        let view = host.core.view();
        let all = view.frameworks.iter().flat_map(|it| &it.executors);
        let running = all
            .clone()
            .filter(|it| it.state != ExecutorState::Terminated);
        let (victims, staying): (Vec<_>, Vec<_>) = running.partition(|it| it.is_evicted);
        let used = staying
            .iter()
            .fold(Resources::new(), |sum, it| sum + &resources(it));
        let fits = |used: &Resources| {
            let idle = lendable(&view.total) - &lendable(used);
            (idle + &host.config.lending.oversubscribed).contains(&used.revocable().quantities())
        };
        let mut found = None;
        for victim in all.filter(|it| it.is_evicted && state.judged.insert(it.container.clone())) {
            // A victim that had not started has already lost its tasks.
            let mut lost = victim
                .terminated_tasks
                .iter()
                .flat_map(|it| &it.info.resources);
            let is_whole = !victim.launched_tasks.is_empty() && victim.terminated_tasks.is_empty();
            if resources(victim).revocable().is_empty() && lost.all(|it| it.revocable.is_none()) {
                found = Some(format!("{} is evicted without consent", victim.id));
            } else if is_whole && fits(&(resources(victim) + &used)) {
                found = Some(format!("{} is evicted without benefit", victim.id));
            }
        }
        self.stats.evictions = state.judged.len() as u64;
        let is_stopping = staying
            .iter()
            .any(|it| it.state == ExecutorState::Terminating);
        if view.phase == Phase::Ready && !is_stopping {
            let mut starting = staying.iter().filter(|it| it.kind != ExecutorKind::Pods);
            let waiting = starting.find(|it| !state.launched.contains(&it.container));
            if !fits(&used) {
                found = Some(format!("the owners lack resources, and {used} are in use"));
            } else if let Some(waiting) = waiting.filter(|_| victims.is_empty()) {
                found = Some(format!("{} waits although no victim is left", waiting.id));
            }
        }
        if let Some(text) = found {
            self.fail(EVICTIONS, format!("agent {agent}: {text}"));
        }
    }
}
