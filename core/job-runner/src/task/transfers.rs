//! Tells the agent of a task what to exchange with the store.

use caprock_jobs::Index;
use caprock_jobs::spec::{Sidecar, Spec};
use caprock_model::job_task::Transfers;
use caprock_proto::mesos::v1::TaskInfo;

use super::Place;

/// Returns whether a task succeeds without its results. In most gangs, only rank 0 writes any.
pub(crate) fn are_results_optional(spec: &Spec, index: Index) -> bool {
    spec.gang && index != Index::MIN
}

/// Adds the transfers to a main task, if its job has any.
pub(super) fn add(info: &mut TaskInfo, spec: &Spec, place: &Place) {
    let Some(sources) = &spec.sources else {
        return;
    };
    let may_resume = !spec.results.is_empty() && place.number > 1;
    let transfers = Transfers {
        owner: sources.owner.clone(),
        workspace: spec.workspace_tree(),
        has_inputs: may_resume || !spec.inputs.is_empty(),
        results: spec.result_paths().collect(),
        are_results_optional: are_results_optional(spec, place.index),
    };
    attach(info, &transfers);
}

/// Gives a sidecar its own copy of the workspace. One with an image brings its files itself, and
/// may rely on starting in that image's directory.
pub(super) fn add_to_sidecar(info: &mut TaskInfo, spec: &Spec, sidecar: &Sidecar) {
    let workspace = spec.workspace_tree().filter(|_| sidecar.image.is_none());
    if let (Some(sources), Some(_)) = (&spec.sources, workspace) {
        let transfers = Transfers {
            owner: sources.owner.clone(),
            workspace,
            ..Transfers::default()
        };
        attach(info, &transfers);
    }
}

fn attach(info: &mut TaskInfo, transfers: &Transfers) {
    let command = info.command.get_or_insert_default();
    let environment = command.environment.get_or_insert_default();
    environment.variables.push(transfers.encode());
}

pub(crate) fn has_transfers(info: &TaskInfo) -> bool {
    of(info).is_some()
}

/// Reverses [`add`].
pub(super) fn of(info: &TaskInfo) -> Option<Transfers> {
    let environment = info.command.as_ref()?.environment.as_ref()?;
    environment.variables.iter().find_map(Transfers::decode)
}
