//! The SUBSCRIBE call, which opens a framework's stream (Mesos: Master::subscribe and _subscribe).

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_model::job_runner::is_reserved_id;
use caprock_model::log_line::LogLine;
use caprock_model::scheduler_view::SUMMARY_DIFFERS;
use caprock_model::{AgentId, FrameworkId, Invalid, Role, validate};
use caprock_proto::caprock::gateway::SchedulerView;
use caprock_proto::caprock::registry::{SubscribeFramework, entry::Command};
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_proto::mesos::v1::scheduler::{self, call::Subscribe};
use caprock_registry::{Framework, KEY_REUSED, Outdated, Registry, Rejection};

use crate::call::principal_mismatch;
use crate::config::Config;
use crate::context::StepContext;
use crate::effect::{Reply, SubscribeError};
use crate::event;
use crate::frameworks::event_streams::Session;
use crate::frameworks::first_subscribe::{FirstAttempt, names_framework};
use crate::frameworks::name;
use crate::frameworks::summary;
use crate::input::{Caller, ProposalId, RequestId, TimerKey};
use crate::limits::NotAdmitted;
use crate::operator::caller::KEY_IN_FLIGHT;
use crate::orders;
use crate::proposals::{Doubt, Pending, Verdict};
use crate::state::LeaderState;

const OVERTAKEN: &str = "The framework has subscribed elsewhere while this master was not running; \
     repeat the call to replace that subscription";

const RESERVED_ID: &str =
    "Framework IDs that start with 'caprock-jobs-' are reserved for the job runner";

const UNASSIGNED_ID: &str = "Only the leader assigns framework IDs that start with its own ID, and \
     no framework has this one: subscribe without an ID";

const ID_IN_FLIGHT: &str =
    "Another principal is subscribing with this framework ID, and the result is not known yet";

/// A subscription that is waiting to be committed.
#[derive(Debug)]
pub(crate) struct PendingSubscription {
    pub request: RequestId,
    pub session: Session,
    pub framework: FrameworkId,
    /// The framework's previous state, used to find the roles and filters that are dropped.
    before: Option<Before>,
    view: Option<Arc<SchedulerView>>,
    /// The principal and the idempotency key, if the call has a key and creates its framework.
    pub creates: Option<(Option<String>, String)>,
    pub claim: Option<IdClaim>,
}

/// A framework ID that a scheduler has brought along and that is not in the registry yet.
#[derive(Debug)]
pub(crate) struct IdClaim {
    framework: FrameworkId,
    principal: Option<String>,
}

#[derive(Debug)]
struct Before {
    suppressed: BTreeSet<Role>,
}

/// A SUBSCRIBE that has passed all checks.
struct Checked {
    framework: FrameworkId,
    claim: Option<IdClaim>,
    /// The idempotency key, if the call does not name its framework.
    first_key: Option<String>,
    /// Whether an earlier attempt with that key has created the framework.
    is_retry: bool,
}

/// The response to a SUBSCRIBE that has failed a check.
enum Denial {
    /// A reply without a stream.
    Reply(Reply),
    /// An ERROR event. It stops a scheduler, so it is sent only if a retry cannot succeed.
    Error(SubscribeError, String),
}

impl From<Outdated> for Denial {
    fn from(reason: Outdated) -> Self {
        Self::error(SubscribeError::FailedOver, reason.text())
    }
}

impl Denial {
    fn error(error: SubscribeError, text: &str) -> Self {
        Self::Error(error, text.to_owned())
    }
}

impl LeaderState {
    pub(crate) fn subscribe(
        &mut self,
        cx: &mut StepContext<'_>,
        request: RequestId,
        caller: &Caller,
        session: Session,
        framework_id: Option<String>,
        mut subscribe: Subscribe,
    ) {
        cx.metrics.count("master/messages_register_framework");
        match self.check_subscription(cx, caller, &session, framework_id, &mut subscribe) {
            Ok(checked) => {
                self.propose_subscription(cx, request, caller, session, subscribe, checked);
            }
            Err(Denial::Reply(reply)) => cx.reply(request, reply),
            Err(Denial::Error(error, text)) => refuse(cx, request, &session, error, &text),
        }
    }

    /// Checks the call, and fills in the framework's principal and ID.
    fn check_subscription(
        &mut self,
        cx: &mut StepContext<'_>,
        caller: &Caller,
        session: &Session,
        framework_id: Option<String>,
        subscribe: &mut Subscribe,
    ) -> Result<Checked, Denial> {
        self.fence(cx, caller).map_err(Denial::Reply)?;
        check_call(caller, framework_id, subscribe)
            .map_err(|Invalid(text)| Denial::Reply(Reply::BadRequest(text)))?;
        if let Some(text) = &caller.denied_subscription {
            return Err(Denial::error(SubscribeError::Invalid, text));
        }
        let first_key = session.key.clone().filter(|_| !names_framework(subscribe));
        let info = &mut subscribe.framework_info;
        if info.id.as_ref().is_some_and(|id| is_reserved_id(&id.value)) && !caller.is_job_runner {
            return Err(Denial::error(SubscribeError::Invalid, RESERVED_ID));
        }
        if info.principal.is_none() && !caller.is_by_opening {
            info.principal.clone_from(&caller.principal);
        }
        let is_retry = match &first_key {
            Some(key) => self.recognize_retry(cx.registry, key, session, info)?,
            None => false,
        };
        if let Err(refusal) = self.proposals.admit_subscription(cx, caller, subscribe) {
            cx.metrics.count(refusal.metric());
            let text = refusal.to_string();
            return Err(match refusal {
                NotAdmitted::TooLarge(_) => Denial::Error(SubscribeError::Invalid, text),
                _ => Denial::Reply(Reply::NoSpace(text)),
            });
        }
        if let Err((error, text)) = check_content(cx.config, cx.registry, subscribe) {
            return Err(Denial::error(error, &text));
        }
        let (framework, claim) = self.assign_id(cx.registry, &mut subscribe.framework_info)?;
        if let Some(reason) = self.displacement(&framework, session) {
            return Err(reason.into());
        }
        if self.has_later_attempt(&framework, session) {
            return Err(Outdated::Moved.into());
        }
        if let Some(delay) = caller.delay
            && self.may_be_overtaken(&framework, session, cx.now - delay)
        {
            return Err(Denial::Reply(Reply::Unavailable(OVERTAKEN.to_owned())));
        }
        Ok(Checked {
            framework,
            claim,
            first_key,
            is_retry,
        })
    }

    /// Returns whether an earlier attempt with this key has created the framework. If so, `info`
    /// gets the framework's ID.
    fn recognize_retry(
        &self,
        registry: &Registry,
        key: &str,
        session: &Session,
        info: &mut FrameworkInfo,
    ) -> Result<bool, Denial> {
        match self.first_attempt(registry, key, session, info) {
            FirstAttempt::Unknown => Ok(false),
            FirstAttempt::Created(id) => {
                info.id = Some(id.to_proto());
                Ok(true)
            }
            FirstAttempt::InFlight => {
                Err(Denial::Reply(Reply::Unavailable(KEY_IN_FLIGHT.to_owned())))
            }
            FirstAttempt::Different => Err(Denial::Reply(Reply::Conflict(KEY_REUSED.to_owned()))),
            FirstAttempt::Superseded => Err(Outdated::FailedOver.into()),
        }
    }

    /// Gives `info` a new ID unless it has one. An ID that the registry does not know is claimed.
    fn assign_id(
        &mut self,
        registry: &Registry,
        info: &mut FrameworkInfo,
    ) -> Result<(FrameworkId, Option<IdClaim>), Denial> {
        let given = info.id.as_ref().filter(|id| !id.value.is_empty());
        let given = given.map(FrameworkId::from);
        let unknown = given.clone().filter(|id| registry.framework(id).is_none());
        let claim = unknown.map(|framework| IdClaim {
            framework,
            principal: info.principal.clone(),
        });
        if let Some(claim) = &claim {
            // Otherwise the scheduler that is assigned this ID would share the framework.
            if self.new_ids.retire_framework(&claim.framework) {
                let error = SubscribeError::FrameworkRemoved;
                return Err(Denial::error(error, UNASSIGNED_ID));
            }
            // The registry would apply both, and replace the principal of the first.
            let is_rival =
                |it: &IdClaim| it.framework == claim.framework && it.principal != claim.principal;
            if self.proposals.id_claims().any(is_rival) {
                return Err(Denial::Reply(Reply::Unavailable(ID_IN_FLIGHT.to_owned())));
            }
        }
        let framework = given.unwrap_or_else(|| self.new_ids.framework(registry));
        info.id = Some(framework.to_proto());
        Ok((framework, claim))
    }

    fn propose_subscription(
        &mut self,
        cx: &mut StepContext<'_>,
        request: RequestId,
        caller: &Caller,
        session: Session,
        mut subscribe: Subscribe,
        checked: Checked,
    ) {
        let Checked {
            framework,
            claim,
            first_key,
            is_retry,
        } = checked;
        let info = &mut subscribe.framework_info;
        let known = cx.registry.framework(&framework);
        name::record_order(cx, known.map(AsRef::as_ref), info);
        let before = known.map(|known| Before {
            suppressed: known.suppressed.clone(),
        });
        self.sessions.begin(session.id, framework.clone());
        let principal = caller.principal.clone().or_else(|| info.principal.clone());
        let principal = principal.unwrap_or_default();
        let creates = first_key.clone().filter(|_| !is_retry);
        let creates = creates.map(|key| (info.principal.clone(), key));
        let command = SubscribeFramework {
            info: Some(subscribe.framework_info),
            suppressed_roles: subscribe.suppressed_roles,
            offer_constraints: subscribe.offer_constraints,
            first_key: first_key.unwrap_or_default(),
            scheduler_id: session.scheduler_id().to_owned(),
            // The registry rejects a retry if another scheduler precedes it in the log.
            resumes: session.resumes || is_retry,
            attempt: Some(session.attempt.clone().unwrap_or_default()),
        };
        let pending = PendingSubscription {
            request,
            session,
            framework,
            before,
            view: caller.view.clone(),
            creates,
            claim,
        };
        let pending = Pending::Subscribe(Box::new(pending));
        self.proposals
            .propose_for(cx, principal, Command::SubscribeFramework(command), pending);
    }

    pub(crate) fn subscribe_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        proposal: ProposalId,
        pending: PendingSubscription,
        verdict: Verdict,
    ) {
        let PendingSubscription {
            request,
            session,
            framework,
            before,
            view,
            claim,
            ..
        } = pending;
        if let (Verdict::Unknown, Some(claim)) = (&verdict, claim) {
            self.proposals.doubt(proposal, Doubt::Subscribe(claim));
        }
        let still_there = self.sessions.finish(session.id);
        match verdict {
            Verdict::Applied(..) if !still_there => {
                cx.unavailable(request);
                self.departures.note_end(cx.now, &framework, &session);
                self.abandoned(cx, &framework);
            }
            Verdict::Applied(..) => {
                // A later entry, which is already applied, may have removed the framework again.
                let Some(known) = cx.registry.framework(&framework) else {
                    let text = Rejection::FrameworkRemoved(framework).to_string();
                    return refuse(
                        cx,
                        request,
                        &session,
                        SubscribeError::FrameworkRemoved,
                        &text,
                    );
                };
                let known = Arc::clone(known);
                if let Some(text) = self.displacement(&framework, &session).map(Outdated::text) {
                    return refuse(cx, request, &session, SubscribeError::FailedOver, text);
                }
                let view = view.as_ref().map(|view| summary::expand(&known, view));
                if let Some(None) = view {
                    cx.reply(request, Reply::Conflict(SUMMARY_DIFFERS.to_owned()));
                    self.departures.forget(&framework);
                    return self.abandoned(cx, &framework);
                }
                let stream = session.id;
                cx.reply(request, Reply::Stream(stream));
                self.subscribed(cx, &known, session, before);
                if let Some(view) = view.flatten() {
                    self.send_missed_events(cx, &known, stream, &view);
                }
            }
            Verdict::Rejected(rejection) => {
                let error = match rejection {
                    Rejection::FrameworkRemoved(_) => SubscribeError::FrameworkRemoved,
                    Rejection::FrameworkFailedOver(_) | Rejection::OutdatedSubscription(_) => {
                        SubscribeError::FailedOver
                    }
                    _ => SubscribeError::Invalid,
                };
                refuse(cx, request, &session, error, &rejection.to_string());
            }
            Verdict::NotCommitted | Verdict::Unknown => {
                cx.unavailable(request);
                // The scheduler has tried to return, and the failure is the masters'.
                self.departures.forget(&framework);
                self.abandoned(cx, &framework);
            }
        }
    }

    /// Handles a subscription that failed but may still have been committed.
    fn abandoned(&mut self, cx: &mut StepContext<'_>, framework: &FrameworkId) {
        let known = cx.registry.framework(framework);
        if known.is_some_and(|known| known.subscribed) && !self.sessions.is_connected(framework) {
            self.framework_disconnected(cx, framework);
        }
    }

    fn subscribed(
        &mut self,
        cx: &mut StepContext<'_>,
        framework: &Arc<Framework>,
        session: Session,
        before: Option<Before>,
    ) {
        let id = &framework.id;
        self.recovered_frameworks.remove(id);
        self.awaited.remove(id);
        self.departures.forget(id);
        self.close_previous_stream(cx, framework, &session);
        let suppressed = before.map(|before| before.suppressed).unwrap_or_default();
        for role in suppressed.difference(&framework.suppressed) {
            self.filters.forget_role(id, role);
        }
        let stream = session.id;
        self.sessions.open(id.clone(), session);
        let interval = cx.config.heartbeat_interval;
        let event = event::subscribed(id, interval.seconds_f64(), &self.master);
        cx.event(stream, event);
        cx.event(stream, event::heartbeat());
        cx.wake(cx.now + interval, TimerKey::Heartbeat(stream));
        // Scripts wait for this log line and match it by the framework's name, so its text must
        // stay the same as in earlier releases.
        let message = format!("Framework {id} ({}) subscribed", framework.info.name);
        cx.log(LogLine::info(message).framework(id));
        self.send_framework_info(cx, framework);
        self.allocation.request_allocation(cx);
    }

    /// Closes the stream of the framework's previous scheduler, and drops its offers. Only offers
    /// for roles that the framework no longer has are rescinded.
    fn close_previous_stream(
        &mut self,
        cx: &mut StepContext<'_>,
        framework: &Framework,
        next: &Session,
    ) {
        let id = &framework.id;
        self.offer_handler().rescind_lost_roles(cx, framework);
        if next.resumes {
            self.offer_handler().discard_of_framework_with_grace(cx, id);
        } else {
            self.offer_handler().discard_of_framework(cx, id);
        }
        if let Some(previous) = self.sessions.of(id) {
            let is_same = previous.has_driver_of(next) || previous.compare_attempts(next).is_some();
            let reason = match is_same {
                true => Outdated::Moved,
                false => Outdated::FailedOver,
            };
            let previous = previous.id;
            cx.event(previous, event::error(reason.text()));
            cx.close(previous);
            self.sessions.remove(previous);
        }
    }

    /// Sends the framework's new info to its agents, which then resend their pending updates.
    pub(crate) fn send_framework_info(&mut self, cx: &mut StepContext<'_>, framework: &Framework) {
        self.sessions.note_announced(framework);
        let attached = self.agents.attached_at();
        // After an election, few agents are attached, however many tasks the framework has.
        let agents: BTreeSet<&AgentId> = if attached.size() < framework.tasks.size() {
            let hosts_it = |id: &&AgentId| {
                cx.registry
                    .agent(id)
                    .filter(|it| it.is_reachable())
                    .is_some_and(|agent| {
                        agent.tasks_of(&framework.id).next().is_some()
                            || agent.executors.keys().any(|(id, _)| *id == framework.id)
                    })
            };
            attached.keys().filter(hosts_it).collect()
        } else {
            let tasks = framework.tasks.values().map(|task| &task.agent_id);
            tasks
                .chain(framework.executors.iter().map(|(agent, _)| agent))
                .collect()
        };
        for agent in agents {
            orders::update_framework(cx, &self.agents, agent, framework);
        }
    }
}

/// Rejects an invalid subscription with a stream that holds one ERROR event, not with an HTTP error
/// (Mesos: refuseSubscription in src/master/master.cpp).
fn refuse(
    cx: &mut StepContext<'_>,
    request: RequestId,
    session: &Session,
    error: SubscribeError,
    text: &str,
) {
    cx.reply(request, Reply::Refused(session.id, error));
    cx.event(session.id, event::error(text));
    cx.close(session.id);
}

/// Checks that the call is a valid SUBSCRIBE from the principal that it names. Otherwise the
/// response is 400.
fn check_call(
    caller: &Caller,
    framework_id: Option<String>,
    subscribe: &Subscribe,
) -> Result<(), Invalid> {
    let call = scheduler::Call {
        r#type: Some(scheduler::call::Type::Subscribe as i32),
        framework_id: framework_id.map(|value| FrameworkId::from(value).to_proto()),
        subscribe: Some(subscribe.clone()),
        ..scheduler::Call::default()
    };
    let invalid = |error: Invalid| Invalid(format!("Failed to validate scheduler::Call: {error}"));
    validate::scheduler_call(&call).map_err(invalid)?;
    if let Some(principal) = &caller.principal
        && !caller.is_by_opening
        && let Some(claimed) = &subscribe.framework_info.principal
        && principal != claimed
    {
        return Err(invalid(principal_mismatch(principal, claimed).into()));
    }
    if caller.stream_id.is_some() {
        let text = "Subscribe calls should not include the 'Mesos-Stream-Id' header";
        return Err(text.into());
    }
    Ok(())
}

fn check_content(
    config: &Config,
    registry: &Registry,
    subscribe: &Subscribe,
) -> Result<(), (SubscribeError, String)> {
    let invalid = |Invalid(text)| (SubscribeError::Invalid, text);
    let info = &subscribe.framework_info;
    check_info(config, info).map_err(invalid)?;
    let id = info.id.as_ref().map(FrameworkId::from).unwrap_or_default();
    if registry.completed_framework(&id).is_some() {
        let text = Rejection::FrameworkRemoved(id).to_string();
        return Err((SubscribeError::FrameworkRemoved, text));
    }
    let constraints = subscribe.offer_constraints.as_ref();
    check_offer_preferences(info, &subscribe.suppressed_roles, constraints).map_err(invalid)?;
    match registry.framework(&id) {
        Some(known) if known.info.principal != info.principal => Err(invalid(
            "Changing framework's principal is not allowed.".into(),
        )),
        _ => Ok(()),
    }
}

/// Checks that this master accepts a framework with this info.
pub(crate) fn check_info(config: &Config, info: &FrameworkInfo) -> Result<(), Invalid> {
    validate::framework(info)?;
    let roles = caprock_model::roles_of(info);
    let roles = roles.iter().map(Role::as_str);
    let foreign: Vec<&str> = roles.filter(|role| !config.allows_role(role)).collect();
    if !foreign.is_empty() {
        let foreign = foreign.join(", ");
        return Err(Invalid(format!(
            "Roles {{ {foreign} }} are not present in the master's --roles"
        )));
    }
    if info.user == "root" && !config.root_submissions {
        let text = "User 'root' is not allowed to run frameworks without --root_submissions set";
        return Err(text.into());
    }
    Ok(())
}

/// Checks whether suppressed roles and offer constraints fit the framework.
pub(crate) fn check_offer_preferences(
    info: &FrameworkInfo,
    suppressed_roles: &[String],
    constraints: Option<&scheduler::OfferConstraints>,
) -> Result<(), Invalid> {
    validate::suppressed_roles(info, suppressed_roles)?;
    constraints.map_or(Ok(()), |constraints| {
        validate::offer_constraints(info, constraints)
    })
}
