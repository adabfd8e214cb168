//! Frameworks in an agent's report that have an ID of the job runner without being it. Mesos and
//! earlier releases let any scheduler choose such an ID. Their tasks are not adopted, because they
//! would be trusted as those of jobs. They are killed, because their scheduler cannot subscribe.

use std::collections::BTreeSet;

use caprock_model::FrameworkId;
use caprock_model::job_runner::is_impostor;
use caprock_proto::caprock::registry::AttachAgent;
use caprock_proto::caprock::session::Attach;
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_registry::Registry;

/// Returns the reported impostors. One that an earlier release has written to the log is not among
/// them: it keeps its tasks until it is removed.
pub(super) fn reported(registry: &Registry, attach: &Attach) -> BTreeSet<FrameworkId> {
    let infos = attach.frameworks.iter().flat_map(|it| &it.info);
    let ids = infos.filter(|it| is_impostor(it)).flat_map(|it| &it.id);
    let is_logged = |id: &FrameworkId| {
        let known = registry.framework(id);
        known.is_some_and(|known| !known.is_job_runner)
    };
    ids.map(FrameworkId::from)
        .filter(|id| !is_logged(id))
        .collect()
}

/// Removes the reported impostors, with their executors and tasks, from a command.
pub(super) fn exclude(registry: &Registry, attach: &Attach, command: &mut AttachAgent) {
    for id in reported(registry, attach) {
        let is_other = |info: &FrameworkInfo| info.id != Some(id.to_proto());
        command.unknown_frameworks.retain(is_other);
        command
            .unknown_executors
            .retain(|it| it.framework_id != id.as_str());
        command
            .unknown_tasks
            .retain(|it| it.framework_id != id.as_str());
    }
}
