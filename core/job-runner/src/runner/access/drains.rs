//! The drains in progress, as one caller may see them.

use std::collections::BTreeMap;

use caprock_jobs::view::drains::{Drain, Drains, Reason, Wait};
use caprock_registry::Agent;

use super::Guarded;
use crate::runner::Explainer;
use crate::runner::view::reason::Reader;

impl Guarded<'_> {
    /// Lists the unfinished drains. A job that the caller may not see is left unnamed.
    pub fn drains(&self) -> Drains {
        let (jobs, judge) = (self.jobs(), self.judge());
        let mut draining = BTreeMap::new();
        for agent in judge.registry.irregular_agents() {
            if let Some(drain) = agent.drain.filter(|it| !it.finished) {
                draining.insert(agent.id.as_str(), (agent, drain));
            }
        }
        let explainer = Explainer::new(jobs).for_reader(Reader::Caller(judge.rights));
        let is_draining = |id: &str| draining.contains_key(id);
        let mut waits = jobs.drain_waits(&explainer, is_draining);
        let runs_jobs = |agent: &Agent| judge.registry.job_tasks_on(agent).next().is_some();
        let mut drains = Vec::new();
        for (id, (agent, drain)) in &draining {
            let mut waiting_for = waits.remove(id).unwrap_or_default();
            if !jobs.hosts.are_known && runs_jobs(agent) {
                waiting_for = vec![Wait {
                    reason: Reason::JobRunner,
                    message: "the job runner is starting or disabled, so no service can move"
                        .to_owned(),
                    instance: None,
                }];
            }
            drains.push(Drain {
                agent_id: (*id).to_owned(),
                hostname: agent.info.hostname.clone(),
                started_ms: drain.started_at.0,
                force_at_ms: drain.deadline.map(|it| it.at.0),
                waiting_for,
            });
        }
        Drains { drains }
    }
}
