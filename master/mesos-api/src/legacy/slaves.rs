//! `/slaves`, and an agent as `/state` and `/state-summary` show it.

use caprock_master_access::reads::Snapshot;
use caprock_model::{Resources, Role};
use caprock_proto::mesos::v1::{Attribute, value};
use caprock_registry::Agent;
use serde_json::Value;

use super::resources;
use crate::reads::json::{self, Object};
use crate::reads::pid;

/// Writes `{"slaves": [..], "recovered_slaves": [..]}` for all agents, or only the requested one.
pub fn slaves(snapshot: &Snapshot, only: Option<&String>, out: &mut Vec<u8>) {
    let wanted = |agent: &Agent| only.is_none_or(|id| agent.id.as_str() == id);
    let reachable = snapshot.reachable_agents().filter(|agent| wanted(agent));
    let awaited = snapshot.awaited_agents().filter(|agent| wanted(agent));
    json::append(out, |o| {
        o.list("slaves", reachable, |o, agent| {
            // These lists hold messages, with both the old and the new reservation fields.
            let full = |o: &mut Object<'_>, name: &str, resources: &Resources| {
                o.field(name, snapshot.shown_resources(resources));
            };
            fields(o, snapshot, agent);
            o.object("reserved_resources_full", |o| {
                for (role, of) in shown_reservations(snapshot, agent) {
                    full(o, role.as_str(), &of);
                }
            });
            full(
                o,
                "unreserved_resources_full",
                &snapshot.view.total_of(agent).unreserved(),
            );
            full(o, "used_resources_full", &agent.used);
            let offered = snapshot.offered_on(&agent.id);
            full(o, "offered_resources_full", &offered);
        });
        o.list("recovered_slaves", awaited, |o, agent| recovered(o, agent));
    });
}

fn shown_reservations(
    snapshot: &Snapshot,
    agent: &Agent,
) -> impl Iterator<Item = (Role, Resources)> {
    let reservations = agent.total.reservations().into_iter();
    reservations.filter(|(role, _)| snapshot.shows_role(role))
}

/// Writes an agent that has not reregistered since the election.
pub fn recovered(o: &mut Object<'_>, agent: &Agent) {
    let info = &agent.info;
    o.field("id", agent.id.as_str());
    o.field("hostname", &info.hostname);
    o.field("port", info.port());
    o.field("attributes", attributes(&info.attributes));
    o.optional("domain", info.domain.as_ref());
}

/// Writes an agent's fields, except the `_full` lists.
pub fn fields(o: &mut Object<'_>, snapshot: &Snapshot, agent: &Agent) {
    let capabilities = agent.capabilities.to_protos();
    let capabilities: Vec<&str> = capabilities
        .iter()
        .map(|capability| capability.r#type().as_str_name())
        .collect();
    recovered(o, agent);
    o.field("pid", pid(agent));
    o.field("registered_time", agent.registered_at.seconds_f64());
    let reregistered = snapshot.reregistered_at(agent);
    let reregistered = reregistered.map(|at| at.seconds_f64());
    o.optional("reregistered_time", reregistered);
    let total = snapshot.view.total_of(agent);
    o.object("resources", |o| resources::write(o, &total));
    o.object("used_resources", |o| resources::write(o, &agent.used));
    o.object("offered_resources", |o| {
        resources::write(o, &snapshot.offered_on(&agent.id));
    });
    o.object("reserved_resources", |o| {
        for (role, of) in shown_reservations(snapshot, agent) {
            o.object(role.as_str(), |o| resources::write(o, &of));
        }
    });
    o.object("unreserved_resources", |o| {
        resources::write(o, &total.unreserved());
    });
    o.field("active", snapshot.is_active(agent));
    o.field("deactivated", agent.deactivated);
    if let Some(drain) = &agent.drain {
        o.field("drain_info", drain.to_info());
        let since = drain.started_at.seconds_f64();
        o.field("estimated_drain_start_time_seconds", since);
    }
    o.field("version", agent.version.as_ref());
    o.field("capabilities", capabilities);
}

fn attributes(attributes: &[Attribute]) -> Value {
    let fields = attributes.iter().map(|attribute| {
        let shown = match attribute.r#type() {
            value::Type::Scalar => attribute.scalar.map_or(0.0, |scalar| scalar.value).into(),
            value::Type::Text => attribute
                .text
                .as_ref()
                .map_or("", |text| text.value.as_str())
                .into(),
            value::Type::Ranges => ranges(attribute).into(),
            value::Type::Set => {
                let items = attribute.set.iter().flat_map(|set| &set.item);
                let items: Vec<&str> = items.map(String::as_str).collect();
                format!("{{{}}}", items.join(", ")).into()
            }
        };
        (attribute.name.clone(), shown)
    });
    Value::Object(fields.collect())
}

fn ranges(attribute: &Attribute) -> String {
    let ranges = attribute.ranges.iter().flat_map(|ranges| &ranges.range);
    let ranges: Vec<String> = ranges
        .map(|range| format!("{}-{}", range.begin, range.end))
        .collect();
    format!("[{}]", ranges.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_of_all_types_are_written() {
        let parsed =
            caprock_model::attribute::parse("rack:a;zone:7;free:[1-2,4-4];disks:{x,y}").unwrap();
        let expected =
            serde_json::json!({"rack": "a", "zone": 7.0, "free": "[1-2, 4-4]", "disks": "{x, y}"});
        assert_eq!(attributes(&parsed), expected);
    }
}
