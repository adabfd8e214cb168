//! Executors as GET_EXECUTORS shows them.

use caprock_master_access::reads::Snapshot;
use caprock_model::secrets::redacted;
use caprock_proto::mesos::v1::master::response::get_executors;
use caprock_registry::{Agent, Executor};

use super::fields::Fields;

/// Writes the custom and default executors of all agents.
pub(super) fn write(out: &mut Fields<'_, '_>, snapshot: &Snapshot) {
    let executors = snapshot.registry.agents().flat_map(|agent| {
        let all = agent.executors.values();
        let shown = all.filter(|it| snapshot.shows_executor(it));
        shown.map(|it| executor(agent, it))
    });
    out.list(("executors", 1), executors);
}

fn executor(agent: &Agent, executor: &Executor) -> get_executors::Executor {
    let mut info = redacted(&*executor.info);
    info.framework_id
        .get_or_insert_with(|| executor.framework_id.to_proto());
    info.resources = executor.resources.to_protos_for_endpoints();
    get_executors::Executor {
        executor_info: info,
        agent_id: agent.id.to_proto(),
    }
}
