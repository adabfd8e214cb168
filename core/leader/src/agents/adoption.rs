//! Fits an agent's report into the log. The tasks of one agent can exceed the limit of an entry, so
//! a large report is written as several entries, one after the other. The agent is attached when
//! the last one is applied.

use std::collections::VecDeque;

use caprock_model::sizes::{SHORT_TEXT_BYTES, shorten_status, without_input};
use caprock_model::{AgentId, TaskId};
use caprock_proto::caprock::registry::{AttachAgent, TaskRecord, entry::Command};
use caprock_proto::caprock::session::Attach;
use caprock_registry::{Outcome, Registry};
use prost::Message;

use super::attach::PendingAttach;
use crate::context::StepContext;
use crate::input::ProposalId;
use crate::limits::NotAdmitted;
use crate::proposals::{Pending, Verdict};
use crate::state::LeaderState;

/// The size of the records in one entry, unless a single record is larger.
const PART_BYTES: usize = 4 << 20;

/// An attachment whose entries are being committed.
#[derive(Debug)]
pub(crate) struct PendingAdoption {
    attach: Box<PendingAttach>,
    rest: VecDeque<AttachAgent>,
    /// The combined outcome of the entries so far.
    outcome: Outcome,
}

impl LeaderState {
    /// Checks the size of an agent's description, and shortens the statuses in its report.
    pub(super) fn fit_report(
        &self,
        cx: &StepContext<'_>,
        agent: Option<&AgentId>,
        attach: &mut Attach,
    ) -> Result<(), NotAdmitted> {
        cx.config.sizes.fit_report(attach);
        let texts = [&attach.version, &attach.address, &attach.registration_id];
        let texts: usize = texts.map(String::len).iter().sum();
        let size = texts + attach.info.as_ref().map_or(0, Message::encoded_len);
        let stored = agent.and_then(|id| cx.registry.agent(id)).map(|known| {
            let texts = known.version.len() + known.address.len() + known.registration_id.len();
            texts + known.whole_info().encoded_len()
        });
        crate::limits::admit_agent(cx, size, stored)
    }

    pub(super) fn propose_attach(
        &mut self,
        cx: &mut StepContext<'_>,
        mut command: AttachAgent,
        attach: Box<PendingAttach>,
    ) {
        let pending = match command.encoded_len() <= PART_BYTES {
            true => Pending::Attach(attach),
            false => Pending::Adoption(Box::new(PendingAdoption {
                rest: split_off(cx.registry, &attach.agent, &mut command),
                attach,
                outcome: Outcome::Applied,
            })),
        };
        self.proposals
            .propose(cx, Command::AttachAgent(command), pending);
    }

    pub(crate) fn adoption_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        mut pending: PendingAdoption,
        verdict: Verdict,
    ) {
        let Verdict::Applied(outcome) = verdict else {
            return self.attach_applied(cx, proposal, *pending.attach, &verdict);
        };
        pending.outcome = combine(pending.outcome, outcome);
        let Some(next) = pending.rest.pop_front() else {
            let verdict = Verdict::Applied(pending.outcome);
            return self.attach_applied(cx, proposal, *pending.attach, &verdict);
        };
        // A further entry would undo a removal, or overwrite a newer report.
        let (agent, session) = (&pending.attach.agent, pending.attach.session);
        let peer = self.agents.peer(agent).filter(|peer| !peer.removing);
        let known = cx.registry.agent(agent).filter(|it| it.is_reachable());
        if known.is_none() || peer.is_none_or(|peer| peer.attaching != Some(session)) {
            return self.attach_applied(cx, proposal, *pending.attach, &Verdict::NotCommitted);
        }
        let pending = Pending::Adoption(Box::new(pending));
        self.proposals
            .propose(cx, Command::AttachAgent(next), pending);
    }
}

/// Moves the unknown frameworks, executors and tasks into further commands, in this order. Tasks
/// that the log has as unreachable stay, because they return with the first entry. Only their
/// states are needed.
fn split_off(
    registry: &Registry,
    agent: &AgentId,
    first: &mut AttachAgent,
) -> VecDeque<AttachAgent> {
    let is_returning = |record: &TaskRecord| {
        let framework = registry.framework(&record.framework_id.as_str().into());
        let task = framework.zip(record.info.as_ref());
        let task =
            task.and_then(|(it, info)| it.unreachable_tasks.get(&TaskId::from(&info.task_id)));
        task.is_some_and(|task| task.agent_id == *agent)
    };
    let tasks = std::mem::take(&mut first.unknown_tasks).into_iter();
    let (mut returning, unknown): (Vec<_>, Vec<_>) = tasks.partition(is_returning);
    for record in &mut returning {
        record.info = record.info.take().map(|info| {
            let mut info = without_input(info);
            (info.labels, info.container) = (None, None);
            info
        });
        for status in &mut record.statuses {
            shorten_status(status, SHORT_TEXT_BYTES);
        }
    }
    first.unknown_tasks = returning;
    let mut parts = Parts {
        empty: AttachAgent {
            agent: first.agent.clone(),
            ..AttachAgent::default()
        },
        all: VecDeque::new(),
        bytes: 0,
    };
    for info in std::mem::take(&mut first.unknown_frameworks) {
        parts.add(info, |part| &mut part.unknown_frameworks);
    }
    for record in std::mem::take(&mut first.unknown_executors) {
        parts.add(record, |part| &mut part.unknown_executors);
    }
    for record in unknown {
        parts.add(record, |part| &mut part.unknown_tasks);
    }
    parts.all
}

struct Parts {
    empty: AttachAgent,
    all: VecDeque<AttachAgent>,
    /// The size of the records in the last part.
    bytes: usize,
}

impl Parts {
    fn add<T: Message>(&mut self, record: T, list: fn(&mut AttachAgent) -> &mut Vec<T>) {
        let size = record.encoded_len();
        if self.all.is_empty() || self.bytes + size > PART_BYTES {
            self.all.push_back(self.empty.clone());
            self.bytes = 0;
        }
        self.bytes += size;
        if let Some(part) = self.all.back_mut() {
            list(part).push(record);
        }
    }
}

/// Combines the outcomes of two entries. Only the first can return unreachable tasks.
fn combine(mut earlier: Outcome, later: Outcome) -> Outcome {
    match (&mut earlier, later) {
        (Outcome::Attached { skipped, .. }, Outcome::Attached { skipped: more, .. }) => {
            skipped.extend(more);
            earlier
        }
        (_, later) => later,
    }
}
