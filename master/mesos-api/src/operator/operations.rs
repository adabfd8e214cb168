//! GET_OPERATIONS: the reservations and volumes that are being applied.

use std::sync::Arc;

use caprock_http::{Reply, reply};
use caprock_master_access::reads::Snapshot;
use caprock_master_driver::answer::mark_state;
use caprock_proto::mesos::v1::master::response;

use super::{Context, of_type};
use crate::reads;

/// Handles GET_OPERATIONS.
pub(super) async fn read(context: &Context<'_>) -> Reply {
    let api = Arc::clone(context.api);
    let (headers, media) = (context.headers.clone(), context.media);
    let caller = context.caller.clone();
    let built = tokio::task::spawn_blocking(move || {
        let snapshot = Snapshot::take(&api.published);
        let may_view = |role: &str| caller.sees_role(role);
        let mut shown = of_type(response::Type::GetOperations);
        shown.get_operations = Some(reads::operations(&snapshot, may_view));
        let bytes = reads::write_response(media, &shown);
        let mut reply = reply::ok(&headers, media.as_str(), bytes);
        mark_state(
            &mut reply,
            snapshot.registry.applied(),
            api.published.age_ms(),
        );
        reply
    });
    built
        .await
        .unwrap_or_else(|error| reply::unfinished(&error))
}
