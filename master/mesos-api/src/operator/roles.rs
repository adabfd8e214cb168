//! GET_ROLES, GET_WEIGHTS and GET_QUOTA: what the caller may see of roles.

use std::sync::Arc;

use caprock_http::{Reply, reply};
use caprock_master_access::Caller;
use caprock_master_access::reads::{Snapshot, roles};
use caprock_master_driver::answer::mark_state;
use caprock_proto::mesos::v1::master::{Response, call, response};

use super::{Context, OperatorApi, of_type};
use crate::reads;

/// Builds the response from one snapshot, on a separate thread.
pub(super) async fn read(context: &Context<'_>, kind: call::Type) -> Reply {
    let api = Arc::clone(context.api);
    let (headers, media) = (context.headers.clone(), context.media);
    let caller = context.caller.clone();
    let built = tokio::task::spawn_blocking(move || {
        let published = &api.published;
        let snapshot = match kind {
            call::Type::GetRoles => Snapshot::take(published),
            _ => {
                let (registry, view) = (published.registry_to_keep(), published.view());
                Snapshot::without_sums(registry, view, published.shown)
            }
        };
        let answer = build(&api, &snapshot, &caller, kind);
        let bytes = reads::write_response(media, &answer);
        let mut reply = reply::ok(&headers, media.as_str(), bytes);
        mark_state(&mut reply, snapshot.registry.applied(), published.age_ms());
        reply
    });
    built
        .await
        .unwrap_or_else(|error| reply::unfinished(&error))
}

fn build(api: &OperatorApi, snapshot: &Snapshot, caller: &Caller, kind: call::Type) -> Response {
    let registry = &snapshot.registry;
    let may_view = |role: &str| caller.sees_role(role);
    match kind {
        call::Type::GetRoles => {
            let mut roles = roles(snapshot, api.published.config().roles.as_deref());
            roles.roles.retain(|role| may_view(&role.name));
            Response {
                get_roles: Some(roles),
                ..of_type(response::Type::GetRoles)
            }
        }
        call::Type::GetWeights => Response {
            get_weights: Some(response::GetWeights {
                weight_infos: reads::weight_infos(registry, may_view),
            }),
            ..of_type(response::Type::GetWeights)
        },
        _ => {
            let may_get = |role: &str| caller.sees_quota(role);
            let status = reads::quota_status(registry, may_get);
            Response {
                get_quota: Some(response::GetQuota { status }),
                ..of_type(response::Type::GetQuota)
            }
        }
    }
}
