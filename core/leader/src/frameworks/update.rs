//! The UPDATE_FRAMEWORK call, which changes the info, suppressed roles and constraints atomically
//! (Mesos: Master::updateFramework).

use std::sync::Arc;

use caprock_model::validate::Prefixed;
use caprock_model::{FrameworkId, Invalid};
use caprock_proto::caprock::registry::{self, entry::Command};
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_proto::mesos::v1::scheduler::call::UpdateFramework;
use caprock_registry::Framework;

use crate::call::Admitted;
use crate::config::Config;
use crate::context::StepContext;
use crate::effect::Reply;
use crate::frameworks::name;
use crate::frameworks::subscribe::{check_info, check_offer_preferences};
use crate::input::RequestId;
use crate::proposals::{Pending, Verdict};
use crate::state::LeaderState;

impl LeaderState {
    pub(crate) fn update_framework(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        mut update: UpdateFramework,
    ) {
        let known = admitted.framework;
        if update.framework_info.principal.is_none() {
            update
                .framework_info
                .principal
                .clone_from(&known.info.principal);
        }
        if let Err(Invalid(text)) = check(cx.config, known, &update) {
            return cx.reply(admitted.request, Reply::BadRequest(text));
        }
        // Drop the offers that the change invalidates, and the filters of roles that are no longer
        // suppressed. If the proposal fails, this costs only an extra offer.
        for role in &known.suppressed {
            if !update
                .suppressed_roles
                .iter()
                .any(|suppressed| *role == suppressed.as_str())
            {
                self.filters.forget_role(&known.id, role);
            }
        }
        name::record_order(cx, Some(known), &mut update.framework_info);
        let command = registry::UpdateFramework {
            info: Some(update.framework_info),
            suppressed_roles: update.suppressed_roles,
            offer_constraints: update.offer_constraints,
        };
        let pending = Pending::UpdateFramework {
            request: admitted.request,
            framework: known.id.clone(),
        };
        let command = Command::UpdateFramework(command);
        self.proposals
            .propose_for(cx, admitted.principal.clone(), command, pending);
    }

    pub(crate) fn update_framework_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        request: RequestId,
        framework: &FrameworkId,
        verdict: Verdict,
    ) {
        match verdict {
            Verdict::Applied(..) => {
                cx.reply(request, Reply::Ok);
                let Some(known) = cx.registry.framework(framework) else {
                    return;
                };
                let known = Arc::clone(known);
                self.offer_handler().rescind_lost_roles(cx, &known);
                // Agents resend their pending updates when they receive the info, and Marathon
                // makes this call with the same info whenever it needs offers.
                if !self.sessions.is_announced(&known) {
                    self.send_framework_info(cx, &known);
                }
                self.allocation.request_allocation(cx);
            }
            Verdict::Rejected(rejection) => {
                cx.reply(request, Reply::BadRequest(rejection.to_string()));
            }
            Verdict::NotCommitted | Verdict::Unknown => cx.unavailable(request),
        }
    }
}

fn check(config: &Config, known: &Framework, update: &UpdateFramework) -> Result<(), Invalid> {
    let info = &update.framework_info;
    check_info(config, info).prefixed("Supplied FrameworkInfo is not valid: ")?;
    // The job runner's user follows `root-submissions`, and each of its tasks names its own.
    if !known.is_job_runner {
        check_immutable(&known.info, info).prefixed("FrameworkInfo update is not valid: ")?;
    }
    check_offer_preferences(
        info,
        &update.suppressed_roles,
        update.offer_constraints.as_ref(),
    )
    .prefixed("'UpdateFramework' call is not valid: ")
}

fn check_immutable(old: &FrameworkInfo, new: &FrameworkInfo) -> Result<(), Invalid> {
    let unsupported = |field: &str, old: &str, new: &str| {
        Err(Invalid(format!(
            "Updating 'FrameworkInfo.{field}' is unsupported; attempted to update from '{old}' \
             to '{new}'"
        )))
    };
    if old.principal != new.principal {
        return Err("Changing framework's principal is not allowed.".into());
    }
    if old.user != new.user {
        return unsupported("user", &old.user, &new.user);
    }
    if old.checkpoint() != new.checkpoint() {
        let (old, new) = (old.checkpoint().to_string(), new.checkpoint().to_string());
        return unsupported("checkpoint", &old, &new);
    }
    Ok(())
}
