//! TEARDOWN of a framework by an operator (Mesos: src/master/http.cpp `_teardown`).

use caprock_http::{Reply, reply};
use caprock_leader::{Reply as Verdict, was_carried_out};
use caprock_model::FrameworkId;
use caprock_proto::mesos::v1::master::{Call, call};
use http::StatusCode;

use super::Context;
use super::asker::Asker;
use crate::context::Master;
use crate::driver::Answer;
use crate::http::answer;

pub(super) async fn handle(context: &Context<'_>, call: Option<call::Teardown>) -> Reply {
    match call {
        Some(call) => teardown(context.master, context.asker(), &call.framework_id.value).await,
        None => reply::bad_request("Expecting 'teardown' to be present"),
    }
}

/// Removes a framework if it exists and the principal is authorized.
pub async fn teardown(master: &Master, asker: Asker<'_>, framework_id: &str) -> Reply {
    let unknown = || reply::bad_request(format!("No framework found with ID {framework_id}"));
    let owner = {
        let registry = master.published.registry();
        let Some(framework) = registry.framework(&FrameworkId::from(framework_id)) else {
            // An earlier attempt of this call may have removed it and lost the response.
            let done = |key| was_carried_out(&registry, asker.principal, key);
            return match asker.key.is_some_and(done) {
                true => reply::empty(StatusCode::OK),
                false => unknown(),
            };
        };
        framework.info.principal.clone()
    };
    if !master.acls.may_teardown(asker.principal, owner.as_deref()) {
        return reply::empty(StatusCode::FORBIDDEN);
    }
    let call = Call {
        r#type: Some(call::Type::Teardown as i32),
        teardown: Some(call::Teardown {
            framework_id: framework_id.into(),
        }),
        ..Call::default()
    };
    match asker.ask(master, Box::new(call)).await {
        Answer::Reply(Verdict::NotFound(_)) => unknown(),
        Answer::Reply(Verdict::Accepted) => reply::empty(StatusCode::OK),
        Answer::Reply(verdict) => answer::reply(verdict),
        Answer::Stream(_) => reply::status_line(StatusCode::INTERNAL_SERVER_ERROR),
    }
}
