//! Authorizes UPDATE_QUOTA, SET_QUOTA, REMOVE_QUOTA and UPDATE_WEIGHTS. The leader then checks
//! whether the call can be carried out (Mesos: src/master/quota_handler.cpp,
//! src/master/weights_handler.cpp).

use caprock_http::{Reply, reply};
use caprock_proto::mesos::v1::master::{Call, call};
use http::StatusCode;

use super::Context;
use super::asker::Asker;
use crate::context::Master;
use crate::driver::Answer;
use crate::http::answer;

pub(super) async fn handle(context: &Context<'_>, call: Box<Call>) -> Reply {
    submit(context.master, context.asker(), call).await
}

/// Authorizes a call about quotas or weights, and submits it to the leader.
pub async fn submit(master: &Master, asker: Asker<'_>, call: Box<Call>) -> Reply {
    if !is_allowed(master, asker.principal, &call) {
        return reply::empty(StatusCode::FORBIDDEN);
    }
    match asker.ask(master, call).await {
        Answer::Reply(verdict) => answer::reply(verdict),
        Answer::Stream(_) => reply::status_line(StatusCode::INTERNAL_SERVER_ERROR),
    }
}

fn is_allowed(master: &Master, principal: Option<&str>, call: &Call) -> bool {
    let acls = &master.acls;
    let may_update = |role: &str| acls.may_update_quota(principal, role);
    match call.r#type() {
        call::Type::UpdateQuota => {
            let update = call.update_quota.iter();
            let mut configs = update.flat_map(|update| &update.quota_configs);
            configs.all(|config| may_update(&config.role))
        }
        call::Type::SetQuota => {
            let set = call.set_quota.as_ref();
            set.is_none_or(|set| may_update(set.quota_request.role()))
        }
        call::Type::RemoveQuota => {
            let remove = call.remove_quota.as_ref();
            remove.is_none_or(|remove| may_update(&remove.role))
        }
        _ => {
            let update = call.update_weights.iter();
            let mut infos = update.flat_map(|update| &update.weight_infos);
            infos.all(|info| acls.may_update_weight(principal, info.role().trim()))
        }
    }
}
