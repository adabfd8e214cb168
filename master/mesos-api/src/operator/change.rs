//! The one path of operator calls that change state, from the v1 API and from the older endpoints.
//! A change is authorized here, and the leader then checks whether it can be carried out.

use caprock_http::{Reply, reply};
use caprock_leader::{Reply as Verdict, was_carried_out};
use caprock_master_access::admission::Kind;
use caprock_master_driver::{Answer, answer};
use caprock_model::FrameworkId;
use caprock_proto::call::OperatorChange;
use caprock_proto::mesos::v1::master::call;
use http::StatusCode;

use super::OperatorApi;
use super::asker::Asker;

/// Authorizes a change and submits it to the leader. It is boxed, because each future that held it
/// would copy several kilobytes.
pub async fn submit(api: &OperatorApi, asker: Asker<'_>, change: Box<OperatorChange>) -> Reply {
    if let OperatorChange::GrowVolume(call::GrowVolume { agent_id: None, .. })
    | OperatorChange::ShrinkVolume(call::ShrinkVolume { agent_id: None, .. }) = *change
    {
        return reply::bad_request("Expecting 'agent_id' to be present");
    }
    let registry = api.published.registry_to_keep();
    let torn_down = match &*change {
        OperatorChange::Teardown(call) => Some(FrameworkId::from(&call.framework_id)),
        _ => None,
    };
    let unknown = |id| reply::bad_request(format!("No framework found with ID {id}"));
    if let Some(id) = &torn_down
        && registry.framework(id).is_none()
    {
        // An earlier attempt of this call may have removed it and lost the response.
        let done = |key| was_carried_out(&registry, asker.caller.principal(), key, &change);
        return match asker.key.is_some_and(done) {
            true => reply::empty(StatusCode::OK),
            false => unknown(id),
        };
    }
    let change = match asker.caller.approve_call(change, &registry) {
        Ok(change) => change,
        Err(denied) => return reply::text(StatusCode::FORBIDDEN, denied.to_string()),
    };
    drop(registry);
    let bytes = change.payload_len();
    let admitted = api
        .admission
        .request(Kind::Urgent, change.principal(), bytes);
    let _permit = match admitted.await {
        Ok(permit) => permit,
        Err(refused) => return *refused,
    };
    let key = asker.key.map(str::to_owned);
    match (api.driver.operator(change, key).await, &torn_down) {
        (Answer::Reply(Verdict::NotFound(_)), Some(id)) => unknown(id),
        (Answer::Reply(Verdict::Accepted), Some(_)) => reply::empty(StatusCode::OK),
        (Answer::Reply(verdict), _) => answer::reply(verdict),
        (Answer::Stream(_), _) => reply::status_line(StatusCode::INTERNAL_SERVER_ERROR),
    }
}
