//! `/console/volumes`: the persistent volumes of all agents, and the tasks that use them.

use caprock_auth::acl::Action;
use caprock_master_access::owners;
use caprock_master_access::reads::Snapshot;
use caprock_model::{Resource, Role, Scalar};
use caprock_registry::Agent;
use serde_json::{Value, json};

use super::listing::{self, Key, Row};
use super::{Built, Reader, tasks};

pub(super) fn show(reader: &Reader) -> Built {
    let snapshot = &reader.snapshot();
    let rows = snapshot.registry.agents().flat_map(|agent| {
        visible_on(reader, agent).map(move |volume| VolumeRow {
            snapshot,
            agent,
            volume,
            team: team_of(reader, volume),
        })
    });
    let rows = rows.filter(|row| reader.selection.lists(row.team.as_deref()));
    listing::page(rows, &reader.parameters)
}

/// Returns the volumes of an agent that the caller may see.
pub(super) fn visible_on<'a>(
    reader: &'a Reader,
    agent: &'a Agent,
) -> impl Iterator<Item = &'a Resource> {
    let volumes = agent.total.iter().filter(|it| it.is_persistent_volume());
    volumes.filter(move |volume| {
        let team = team_of(reader, volume);
        let role = Some(role_of(volume));
        reader
            .caller
            .allows_in(Action::ViewRoles, team.as_deref(), role)
    })
}

fn team_of(reader: &Reader, volume: &Resource) -> Option<String> {
    owners::team_of_resource(reader.caller.teams(), &volume.to_proto()).map(str::to_owned)
}

fn role_of(volume: &Resource) -> &str {
    volume.reservation_role().map_or("*", Role::as_str)
}

struct VolumeRow<'a> {
    snapshot: &'a Snapshot,
    agent: &'a Agent,
    volume: &'a Resource,
    team: Option<String>,
}

impl VolumeRow<'_> {
    fn id(&self) -> &str {
        self.volume.persistence_id().unwrap_or_default()
    }

    fn is(&self, other: &Resource) -> bool {
        other.persistence_id() == Some(self.id()) && role_of(other) == role_of(self.volume)
    }

    fn size_mb(&self) -> f64 {
        self.volume.scalar().map_or(0.0, Scalar::to_f64)
    }
}

impl Row for VolumeRow<'_> {
    const COLUMNS: &'static [&'static str] = &["id", "state", "agent", "role", "size"];

    fn state(&self) -> &str {
        let mut used = self.agent.used.iter();
        match used.any(|used| self.is(used)) {
            _ if !self.agent.is_reachable() => "unreachable",
            true => "in use",
            false => "unused",
        }
    }

    fn text(&self) -> String {
        [self.id(), &self.agent.info.hostname, role_of(self.volume)].join(" ")
    }

    fn key(&self, column: &str) -> Key<'_> {
        match column {
            "id" => Key::text(self.id()),
            "state" => Key::text(self.state()),
            "agent" => Key::text(&self.agent.info.hostname),
            "role" => Key::text(role_of(self.volume)),
            _ => Key::Number(self.size_mb()),
        }
    }

    fn to_json(&self) -> Value {
        let users = tasks::live_on(self.snapshot, self.agent).filter(|row| {
            let mut resources = row.task.resources.iter();
            !row.task.has_ended() && resources.any(|it| self.is(it))
        });
        json!({
            "id": self.id(),
            "team": self.team,
            "state": self.state(),
            "agent_id": self.agent.id.as_str(),
            "hostname": self.agent.info.hostname,
            "role": role_of(self.volume),
            "size_mb": self.size_mb(),
            "tasks": users.map(|row| row.to_json()).collect::<Value>(),
        })
    }
}
