//! `/state`: the full state of the master.

use caprock_master_access::reads::Snapshot;
use caprock_process::version;

use super::{frameworks, slaves};
use crate::operator::OperatorApi;
use crate::reads::json::{self, Object};

/// Writes the `/state` document.
pub fn state(api: &OperatorApi, snapshot: &Snapshot, shows_flags: bool, out: &mut Vec<u8>) {
    json::append(out, |o| {
        for (name, value) in version::fields() {
            o.field(&name, value);
        }
        about_master(o, api, snapshot);
        if shows_flags {
            let config = api.published.config();
            o.field("flags", config.flags());
            o.optional("cluster", config.cluster.as_ref());
        }
        o.list("slaves", snapshot.reachable_agents(), |o, agent| {
            slaves::fields(o, snapshot, agent);
        });
        o.list("recovered_slaves", snapshot.awaited_agents(), |o, agent| {
            slaves::recovered(o, agent);
        });
        o.list("frameworks", snapshot.frameworks(), |o, framework| {
            frameworks::full(o, snapshot, framework);
        });
        let completed = snapshot.completed_frameworks();
        o.list("completed_frameworks", completed, |o, framework| {
            frameworks::full(o, snapshot, framework);
        });
        o.list("orphan_tasks", [], |_, ()| {});
        o.list("unregistered_frameworks", [], |_, ()| {});
    });
}

fn about_master(o: &mut Object<'_>, api: &OperatorApi, snapshot: &Snapshot) {
    let (member, view) = (&api.member, &snapshot.view);
    o.field("start_time", api.started_at.seconds_f64());
    if view.term != 0 {
        o.field("elected_time", view.elected_at.seconds_f64());
        o.field("id", &view.master.id);
        o.field("leader", member.pid());
        o.object("leader_info", |o| {
            o.field("id", &view.master.id);
            o.field("pid", member.pid());
            o.field("port", member.port);
            o.field("hostname", &member.hostname);
        });
    } else {
        o.field("id", "");
    }
    o.field("pid", member.pid());
    o.field("hostname", &member.hostname);
    let capabilities = &view.master.capabilities;
    let capabilities: Vec<&str> = capabilities
        .iter()
        .map(|capability| capability.r#type().as_str_name())
        .collect();
    o.field("capabilities", capabilities);
    let (active, inactive, unreachable) = counts(snapshot);
    o.field("activated_slaves", active);
    o.field("deactivated_slaves", inactive);
    o.field("unreachable_slaves", unreachable);
    o.optional("domain", api.config.domain.as_ref());
    o.optional("cluster_id", snapshot.registry.cluster_id());
}

/// Returns the numbers of active, inactive and unreachable agents.
fn counts(snapshot: &Snapshot) -> (usize, usize, usize) {
    let active = snapshot
        .reachable_agents()
        .filter(|agent| snapshot.is_active(agent))
        .count();
    let reachable = snapshot.reachable_agents().count();
    (
        active,
        reachable - active,
        snapshot.registry.agents().len() - reachable,
    )
}
