//! `/frameworks`, and a framework as `/state` and `/state-summary` show it.

use caprock_leader::OfferView;
use caprock_master_access::reads::Snapshot;
use caprock_registry::{Executor, Framework};

use super::{resources, tasks};
use crate::reads::is_recovered;
use crate::reads::json::{self, Object};

/// Writes all frameworks, or only the requested one.
pub fn frameworks(snapshot: &Snapshot, only: Option<&String>, out: &mut Vec<u8>) {
    let wanted = |framework: &&_| only.is_none_or(|id| framework_id(framework) == id);
    let live = snapshot.frameworks().map(|f| &**f).filter(wanted);
    let completed = snapshot.completed_frameworks().map(|f| &**f);
    json::append(out, |o| {
        o.list("frameworks", live, |o, f| full(o, snapshot, f));
        o.list("completed_frameworks", completed.filter(wanted), |o, f| {
            full(o, snapshot, f);
        });
        o.list("unregistered_frameworks", [], |_, ()| {});
    });
}

fn framework_id(framework: &Framework) -> &str {
    framework.id.as_str()
}

/// Writes the fields shown in the summary.
pub fn fields(o: &mut Object<'_>, snapshot: &Snapshot, framework: &Framework) {
    let info = &framework.info;
    let connected = snapshot.is_connected(framework);
    let capabilities: Vec<&str> = info
        .capabilities
        .iter()
        .map(|capability| capability.r#type().as_str_name())
        .collect();
    o.field("id", framework.id.as_str());
    o.field("name", &info.name);
    o.object("used_resources", |o| {
        resources::write(o, &snapshot.used_by(&framework.id));
    });
    o.object("offered_resources", |o| {
        resources::write(o, &snapshot.offered_to(&framework.id));
    });
    o.field("capabilities", capabilities);
    o.field("hostname", info.hostname());
    o.field("webui_url", info.webui_url());
    o.field("active", connected);
    o.field("connected", connected);
    o.field("recovered", is_recovered(framework));
}

/// Writes all fields.
pub fn full(o: &mut Object<'_>, snapshot: &Snapshot, framework: &Framework) {
    let info = &framework.info;
    fields(o, snapshot, framework);
    o.field("user", &info.user);
    o.field("failover_timeout", info.failover_timeout());
    o.field("checkpoint", info.checkpoint());
    o.field("registered_time", framework.registered_at.seconds_f64());
    let unregistered = framework.unregistered_at.map_or(0.0, |at| at.seconds_f64());
    o.field("unregistered_time", unregistered);
    let reregistered = framework.reregistered_at.map(|at| at.seconds_f64());
    o.optional("reregistered_time", reregistered);
    o.optional("principal", info.principal.as_ref());
    let (used, offered) = (
        snapshot.used_by(&framework.id),
        snapshot.offered_to(&framework.id),
    );
    o.object("resources", |o| resources::write(o, &(&used + &offered)));
    if framework.capabilities.multi_role {
        o.field("roles", snapshot.shown_roles(framework));
    } else {
        o.field("role", info.role());
    }
    o.list("tasks", snapshot.tasks_of(framework), |o, t| {
        tasks::task(o, t);
    });
    let unreachable = snapshot.unreachable_tasks_of(framework);
    o.list("unreachable_tasks", unreachable, |o, t| tasks::task(o, t));
    let completed = snapshot.completed_tasks_of(framework);
    o.list("completed_tasks", completed, |o, t| tasks::task(o, t));
    o.list("offers", snapshot.offers_of(&framework.id), |o, of| {
        offer(o, of);
    });
    o.list(
        "executors",
        executors(snapshot, framework),
        |o, executor| {
            tasks::executor(o, executor);
        },
    );
    o.optional("labels", info.labels.as_ref().map(|list| &list.labels));
    o.optional("offer_constraints", framework.constraints.as_deref());
}

fn offer(o: &mut Object<'_>, view: &OfferView) {
    let offer = &view.outline;
    let allocation = offer.allocation_info.as_ref();
    let role = allocation.and_then(|info| info.role.as_deref());
    o.field("id", &offer.id.value);
    o.field("framework_id", &offer.framework_id.value);
    o.object("allocation_info", |o| o.field("role", role.unwrap_or("*")));
    o.field("slave_id", &offer.agent_id.value);
    o.object("resources", |o| resources::write(o, &view.resources));
}

fn executors<'a>(
    snapshot: &'a Snapshot,
    framework: &'a Framework,
) -> impl Iterator<Item = &'a Executor> {
    let all = framework.executors.iter();
    all.filter_map(|(agent_id, executor_id)| {
        let agent = snapshot.registry.agent(agent_id)?;
        let executor = agent.executor(&framework.id, executor_id)?;
        snapshot.shows_executor(executor).then_some(&**executor)
    })
}
