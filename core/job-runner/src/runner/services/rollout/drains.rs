//! Explains why the instances of a service are still on a draining agent. `replace` and `stops`
//! decide that.

use caprock_jobs::Index;
use caprock_jobs::view::drains::{Instance, Reason, Wait};

use super::lineup::Lineup;
use crate::job::{Job, Live, Phase, Run, StopWait};
use crate::runner::Explainer;

impl Job {
    /// Returns the number of runs with a ready instance outside this agent, or anywhere.
    pub(crate) fn ready_instances(&self, without_agent: Option<&str>) -> usize {
        let counts = |it: &Live| it.is_healthy() && Some(it.agent.id.as_str()) != without_agent;
        let runs = self.used_runs();
        runs.filter(|(_, run)| run.kept().any(counts)).count()
    }

    /// Returns the number of instances that may be down because they stop before they start again.
    pub(crate) fn allowed_down(&self) -> usize {
        let service = self.spec.service.as_ref();
        service.map_or(0, |it| it.parallel as usize)
    }

    /// Returns a run that has to recover before a drain may stop this task without a successor.
    pub(crate) fn run_that_blocks_drain(&self, index: Index, task: &Live) -> Option<Index> {
        let is_useful = task.may_serve() || task.lost_since().is_some();
        let busy = Lineup::all(self).filter(|it| it.index != index && !it.is_settled());
        let busy: Vec<Index> = busy.map(|it| it.index).collect();
        let blocks = is_useful && self.never_overlaps(index, task);
        let first = busy.first().copied();
        first.filter(|_| blocks && busy.len() >= self.allowed_down())
    }

    /// Describes a task of this service that is on a draining agent.
    pub(crate) fn drain_wait(
        &self,
        (index, run): (Index, &Run),
        task: &Live,
        explainer: &Explainer<'_>,
    ) -> Wait {
        let (ready, count) = (self.ready_instances(None), self.used_runs().count());
        let stops_first = self.never_overlaps(index, task);
        let minimum = count.saturating_sub(usize::from(stops_first) * self.allowed_down());
        let is_stopping = self.phase != Phase::Active || run.kept().all(|it| it.task != task.task);
        let blocker = self.run_that_blocks_drain(index, task);
        let wait = self.progress.stop_waits.get(&index);
        let (reason, detail) = match blocker {
            _ if is_stopping => (Reason::Stopping, "is stopping".to_owned()),
            _ if self.spec.every_agent => (
                Reason::OtherTasks,
                "stops after the agent's other tasks".to_owned(),
            ),
            Some(other) => (
                Reason::Minimum,
                format!(
                    "keeps running until instance {other} is back ({ready} of {count} instances \
                     are ready, and the minimum is {minimum}): {}",
                    self.why_unsettled(other, explainer)
                ),
            ),
            None if self.is_surplus(index) => (
                Reason::Minimum,
                format!("keeps running, because only {ready} of {count} others are ready"),
            ),
            None if wait == Some(&StopWait::OtherInstances) => (
                Reason::OtherTasks,
                "cannot move, so it stops after batch tasks and the instances that can".to_owned(),
            ),
            None if wait == Some(&StopWait::Place) => (
                Reason::Replacement,
                format!(
                    "keeps running until its replacement can start: {}",
                    explainer.why_no_place(self, index)
                ),
            ),
            None if stops_first => (Reason::Stopping, "has to stop".to_owned()),
            None => (
                Reason::Replacement,
                format!(
                    "keeps running until its replacement is ready: {}",
                    self.why_unsettled(index, explainer)
                ),
            ),
        };
        if !explainer.may_name_job(self.id) {
            return Wait {
                reason,
                message: "an instance of a service that you may not see is still running".into(),
                instance: None,
            };
        }
        let name = self.spec.qualified_name();
        Wait {
            reason,
            message: format!("instance {index} of the service {name} {detail}"),
            instance: Some(Instance {
                service: self.spec.name.clone(),
                team: self.spec.team().map(str::to_owned),
                index: index.0,
                ready,
                count,
                minimum,
            }),
        }
    }

    /// Says why a run has no task that is ready and can stay.
    fn why_unsettled(&self, index: Index, explainer: &Explainer<'_>) -> String {
        let run = self.runs.get(index.position());
        let staying = run.into_iter().flat_map(Run::kept);
        let staying = staying.filter(|it| !it.draining);
        match staying.max_by_key(|it| it.number).map(Live::unready) {
            Some(Some(unready)) => unready.to_string(),
            Some(None) => "it has not been healthy for min_healthy_time yet".to_owned(),
            None => explainer.why_waiting(self).unwrap_or_else(|| {
                let name = self.spec.qualified_name();
                match run.is_some_and(|it| it.failures > 0) {
                    true => format!("it has failed; see 'caprock job status {name}'"),
                    false => "it has not started yet".to_owned(),
                }
            }),
        }
    }
}
