//! The leader's part in a migration from Apache Mesos: it commits imports, and waits for imported
//! agents for as long as they are still connected to their Mesos masters.

use caprock_model::job_runner::is_reserved_id;
use caprock_model::{AgentId, Millis};
use caprock_proto::caprock::registry::migration_record::Phase;
use caprock_proto::caprock::registry::{AttachAgent, FinishMigration, Import, entry::Command};
use caprock_proto::caprock::session::Attach;
use caprock_registry::{Limits, Registry};

use crate::agents::Presence;
use crate::context::StepContext;
use crate::effect::Reply;
use crate::input::{MigrationStep, RequestId, TimerKey};
use crate::operator::caller::OperatorCaller;
use crate::proposals::{Pending, Verdict};
use crate::state::LeaderState;

/// Builds the command that imports an agent with everything in its report.
pub fn imported_report(attach: &Attach) -> AttachAgent {
    let empty = Registry::new(Limits::default());
    let id = AgentId::from(attach.agent_id.as_str());
    crate::agents::attach::adoption(&empty, &id, attach)
}

/// Returns a framework ID in an import that is reserved for the job runner.
fn reserved_id(import: &Import) -> Option<&str> {
    let reports = || import.agents.iter().flat_map(|agent| &agent.report);
    let infos = reports()
        .flat_map(|it| &it.unknown_frameworks)
        .chain(&import.frameworks);
    let ids = infos.flat_map(|info| &info.id).map(|id| &id.value);
    let of_tasks = reports()
        .flat_map(|it| &it.unknown_tasks)
        .map(|it| &it.framework_id);
    ids.chain(of_tasks)
        .map(String::as_str)
        .find(|id| is_reserved_id(id))
}

impl LeaderState {
    pub(crate) fn migrate(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: OperatorCaller,
        step: MigrationStep,
    ) {
        let command = match step {
            MigrationStep::Import(import) => {
                if let Some(id) = reserved_id(&import) {
                    let text = format!(
                        "Cannot import the framework '{}': IDs that start with 'caprock-jobs-' \
                         are reserved for the job runner. Tear it down in Mesos first",
                        id.escape_debug()
                    );
                    return cx.reply(caller.request, Reply::Conflict(text));
                }
                Command::Import(*import)
            }
            MigrationStep::Finish => Command::FinishMigration(FinishMigration {}),
            MigrationStep::MesosLeads => {
                self.displaced_at = Some(cx.now);
                let extended = cx.now + cx.config.orphan_grace;
                for until in self.awaited.values_mut() {
                    *until = extended.max(*until);
                }
                return cx.reply(caller.request, Reply::Ok);
            }
        };
        let pending = Pending::Migration {
            request: caller.request,
        };
        self.proposals
            .propose_operator_call(cx, caller, command, pending);
    }

    pub(crate) fn migration_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        request: RequestId,
        verdict: &Verdict,
    ) {
        self.sweep_imported(cx);
        match verdict {
            Verdict::Applied(_) => cx.reply(request, Reply::Ok),
            Verdict::Rejected(rejection) => {
                cx.reply(request, Reply::Conflict(rejection.to_string()));
            }
            Verdict::NotCommitted | Verdict::Unknown => cx.unavailable(request),
        }
    }

    /// Updates the in-memory state for the agents that imports have added or dropped.
    pub(crate) fn sweep_imported(&mut self, cx: &mut StepContext<'_>) {
        let registry = cx.registry;
        if !registry.is_migrating() {
            return;
        }
        if registry.migration().phase() == Phase::Imported {
            self.unswitched_at = cx.now;
        }
        for agent in registry.agents() {
            if agent.is_imported() && agent.is_reachable() && self.agents.peer(&agent.id).is_none()
            {
                self.agents.index(agent);
                self.agents.peer_or_new(&agent.id);
                let at = cx.now + cx.config.agent_reregister_timeout;
                cx.wake(at, TimerKey::AgentDeadline(agent.id.to_string()));
            }
        }
        let dropped = self.agents.peers().filter(|(id, peer)| {
            let is_idle = !peer.removing && peer.attachments == 0;
            let is_dropped = registry
                .agent(id)
                .is_none_or(|it| it.was_imported_as_unreachable());
            is_idle && peer.presence == Presence::Recovered && is_dropped
        });
        let dropped: Vec<AgentId> = dropped.map(|(id, _)| id.clone()).collect();
        for id in &dropped {
            self.agents.remove(id);
        }
    }

    /// Returns the time from which an agent is expected to attach to this leader. For an imported
    /// agent, this is the time at which the first agent switched from Mesos to Caprock.
    pub(crate) fn expected_since(&self, cx: &StepContext<'_>, agent: &AgentId) -> Millis {
        let is_imported = cx.registry.agent(agent).is_some_and(|it| it.is_imported());
        match cx.registry.migration().phase() {
            _ if !is_imported => self.announced_by,
            Phase::Imported => cx.now,
            _ => self.unswitched_at,
        }
    }
}
