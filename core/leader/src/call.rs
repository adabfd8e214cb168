//! Applies the checks common to all scheduler calls, and dispatches each call to its handler
//! (Mesos: Master::Http::scheduler in src/master/http.cpp).

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_model::{FrameworkId, Role, TaskId, validate};
use caprock_proto::mesos::v1::scheduler::{self, call::Type};
use caprock_registry::Framework;

use caprock_proto::mesos::v1::Offer;

use crate::context::StepContext;
use crate::effect::Reply;
use crate::input::{Caller, RequestId};
use crate::metrics;
use crate::offers::accept::repeat::CallKey;
use crate::state::LeaderState;

/// A call that passed the checks, from a framework with an open stream.
pub(crate) struct Admitted<'a> {
    pub request: RequestId,
    pub framework: &'a Arc<Framework>,
    /// The authenticated principal; empty without authentication.
    pub principal: String,
    /// Whether this is a claim of the job runner, which applies the quota of the state itself.
    pub is_claim: bool,
    /// Set for an ACCEPT that may be sent more than once.
    pub key: Option<CallKey>,
    /// Offers from previous leaders, as reported by a gateway.
    pub previous_offers: &'a [Offer],
    /// The operations that the framework is not authorized to request, with the reasons.
    pub denied_operations: &'a BTreeMap<usize, String>,
    /// The tasks that the framework is not authorized to run, with the reasons.
    pub denied_tasks: &'a BTreeMap<TaskId, String>,
}

impl LeaderState {
    pub(crate) fn call(
        &mut self,
        cx: &mut StepContext<'_>,
        request: RequestId,
        caller: &Caller,
        call: scheduler::Call,
    ) {
        let registry = cx.registry;
        if let Err(reply) = self.fence(cx, caller) {
            return cx.reply(request, reply);
        }
        if let Err(error) = validate::scheduler_call(&call) {
            let text = format!("Failed to validate scheduler::Call: {error}");
            return cx.reply(request, Reply::BadRequest(text));
        }
        let id = call
            .framework_id
            .as_ref()
            .map(FrameworkId::from)
            .unwrap_or_default();
        let Some(framework) = registry.framework(&id) else {
            return cx.reply(
                request,
                Reply::BadRequest("Framework cannot be found".to_owned()),
            );
        };
        if let Err(reply) = check_principal(framework, caller) {
            return cx.reply(request, reply);
        }
        let key = caller.idempotency_key.as_deref();
        let accept = call
            .accept
            .as_ref()
            .filter(|_| call.r#type() == Type::Accept);
        let key = key
            .zip(accept)
            .map(|(key, accept)| match caller.has_unique_key {
                true => CallKey::unique(&framework.id, key),
                false => CallKey::new(&framework.id, key, accept),
            });
        if let Err(reply) = self.check_stream(framework, caller)
            && !key
                .as_ref()
                .is_some_and(|key| self.offer_handler().has_begun(cx, key, &call))
        {
            return cx.reply(request, reply);
        }
        if let Err(refusal) = self.proposals.admit_call(cx, caller, framework, &call) {
            let reply = refusal.reply(cx);
            return cx.reply(request, reply);
        }
        let principal = caller.principal.clone().unwrap_or_default();
        let admitted = Admitted {
            is_claim: false,
            request,
            framework,
            principal,
            key,
            previous_offers: &caller.previous_offers,
            denied_operations: &caller.denied_operations,
            denied_tasks: &caller.denied_tasks,
        };
        let kind = call.r#type();
        cx.metrics.count(metric_of(kind));
        self.dispatch(cx, &admitted, kind, call);
    }

    /// Rejects a call that is addressed to another leadership. Either the call was delayed, or
    /// this leader was deposed and does not know it yet.
    pub(crate) fn fence(&self, cx: &mut StepContext<'_>, caller: &Caller) -> Result<(), Reply> {
        if caller.term.is_none_or(|term| term == self.term)
            && caller.serial.is_none_or(|serial| serial == self.serial)
        {
            return Ok(());
        }
        cx.metrics.count(metrics::FENCED_CALLS);
        let text = "The call is meant for another leadership".to_owned();
        Err(Reply::Unavailable(text))
    }

    /// Checks that the call comes from the scheduler that owns the framework's stream.
    pub(crate) fn check_stream(&self, framework: &Framework, caller: &Caller) -> Result<(), Reply> {
        let Some(session) = self.sessions.of(&framework.id) else {
            return Err(Reply::Forbidden("Framework is not subscribed".to_owned()));
        };
        let Some(stream_id) = &caller.stream_id else {
            let text = "All non-subscribe calls should include the 'Mesos-Stream-Id' header";
            return Err(Reply::BadRequest(text.to_owned()));
        };
        if *stream_id != session.stream_id {
            return Err(Reply::BadRequest(format!(
                "The stream ID '{stream_id}' included in this request didn't match the stream ID \
                 currently associated with framework ID {}",
                framework.id
            )));
        }
        Ok(())
    }

    fn dispatch(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        kind: Type,
        call: scheduler::Call,
    ) {
        // Validation has ensured that the field for each call type is present.
        match kind {
            Type::Teardown => self.teardown(cx, admitted),
            Type::Accept => {
                self.offer_handler()
                    .accept(cx, admitted, call.accept.unwrap_or_default());
            }
            Type::Decline => {
                self.offer_handler()
                    .decline(cx, admitted, &call.decline.unwrap_or_default());
            }
            Type::AcceptInverseOffers => {
                let accept = call.accept_inverse_offers.unwrap_or_default();
                self.offer_handler()
                    .accept_inverse_offers(cx, admitted, &accept);
            }
            Type::DeclineInverseOffers => {
                let decline = call.decline_inverse_offers.unwrap_or_default();
                self.offer_handler()
                    .decline_inverse_offers(cx, admitted, &decline);
            }
            Type::Revive => self.revive(cx, admitted, &call.revive.unwrap_or_default()),
            Type::Suppress => self.suppress(cx, admitted, &call.suppress.unwrap_or_default()),
            Type::Kill => self
                .task_handler()
                .kill(cx, admitted, &call.kill.unwrap_or_default()),
            Type::Shutdown => {
                self.task_handler()
                    .shutdown(cx, admitted, &call.shutdown.unwrap_or_default());
            }
            Type::Acknowledge => {
                self.task_handler()
                    .acknowledge(cx, admitted, call.acknowledge.unwrap_or_default());
            }
            Type::AcknowledgeOperationStatus => {
                let acknowledge = call.acknowledge_operation_status.unwrap_or_default();
                self.operation_handler()
                    .acknowledge_operation(cx, admitted, &acknowledge);
            }
            Type::Reconcile => {
                self.task_handler()
                    .reconcile(cx, admitted, &call.reconcile.unwrap_or_default());
            }
            Type::ReconcileOperations => {
                let reconcile = call.reconcile_operations.unwrap_or_default();
                self.operation_handler()
                    .reconcile_operations(cx, admitted, &reconcile);
            }
            Type::Message => {
                self.task_handler()
                    .message(cx, admitted, call.message.unwrap_or_default());
            }
            // Mesos' built-in allocator ignores this call too.
            Type::Request => cx.accepted(admitted.request),
            Type::UpdateFramework => {
                let update = call.update_framework.unwrap_or_default();
                self.update_framework(cx, admitted, update);
            }
            Type::Subscribe | Type::Unknown => {
                cx.reply(admitted.request, Reply::NotImplemented);
            }
        }
    }
}

fn check_principal(framework: &Framework, caller: &Caller) -> Result<(), Reply> {
    if let Some(principal) = &caller.principal
        && !caller.is_by_opening
        && let Some(registered) = &framework.info.principal
        && principal != registered
    {
        return Err(Reply::BadRequest(principal_mismatch(principal, registered)));
    }
    Ok(())
}

pub(crate) fn principal_mismatch(authenticated: &str, registered: &str) -> String {
    format!(
        "Authenticated principal '{authenticated}' does not match principal '{registered}' set \
         in `FrameworkInfo`"
    )
}

/// Returns the named roles, or all of the framework's roles if none are named. Returns `None` if
/// the framework lacks one of them, in which case Mesos ignores the whole call.
pub(crate) fn named_roles(framework: &Framework, names: &[String]) -> Option<Vec<Role>> {
    if names.is_empty() {
        return Some(framework.roles.iter().cloned().collect());
    }
    names
        .iter()
        .map(|name| framework.roles.get(name.as_str()).cloned())
        .collect()
}

fn metric_of(kind: Type) -> &'static str {
    match kind {
        Type::Subscribe => "master/messages_register_framework",
        Type::Teardown => "master/messages_unregister_framework",
        Type::Accept => "master/messages_launch_tasks",
        Type::Decline => "master/messages_decline_offers",
        Type::AcceptInverseOffers => "master/messages_accept_inverse_offers",
        Type::DeclineInverseOffers => "master/messages_decline_inverse_offers",
        Type::Revive => "master/messages_revive_offers",
        Type::Kill => "master/messages_kill_task",
        Type::Shutdown => "master/messages_shutdown_executor",
        Type::Acknowledge => "master/messages_status_update_acknowledgement",
        Type::AcknowledgeOperationStatus => {
            "master/messages_operation_status_update_acknowledgement"
        }
        Type::Reconcile => "master/messages_reconcile_tasks",
        Type::ReconcileOperations => "master/messages_reconcile_operations",
        Type::Message => "master/messages_framework_to_executor",
        Type::Request => "master/messages_resource_request",
        Type::Suppress => "master/messages_suppress_offers",
        Type::UpdateFramework => "master/messages_update_framework",
        Type::Unknown => crate::metrics::DROPPED_MESSAGES,
    }
}
