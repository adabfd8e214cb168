//! The teams between which the caller can switch. `GET /teams` is too large to poll on every page,
//! because it lists all members.

use caprock_model::team::{self, Permissions, Team};
use serde_json::{Value, json};

use super::Reader;

/// A viewer is referred to at most this many administrators.
const ADMINS_NAMED_MAX: usize = 3;

/// Describes the teams that the caller may see, the default team first. The list is empty in a
/// cluster without teams.
pub(super) fn choices(reader: &Reader) -> Value {
    let caller = &reader.caller;
    if caller.teams().is_empty() {
        return json!([]);
    }
    let unchanged = Team::default();
    let sees_default = caller.sees_team(caller.teams().get(None).unwrap_or(&unchanged))
        || caller.is_in_file()
        || reader.may.user_for_jobs(None).is_some();
    let others = caller.visible_teams().map(|it| Some(it.name.as_str()));
    let choice = |team: Option<&str>| {
        json!({
            "name": team.unwrap_or(team::DEFAULT),
            "submit_as": reader.may.user_for_jobs(team),
            "set_secrets": reader.may.set_secrets(team),
            "manage_members": reader.may.manage_members(team),
            "viewer": viewer(reader, team),
        })
    };
    let visible = sees_default.then_some(None).into_iter().chain(others);
    visible.map(choice).collect()
}

/// If the caller is a viewer in a team, names the members who can change that.
fn viewer(reader: &Reader, team: Option<&str>) -> Option<Value> {
    let caller = &reader.caller;
    let team = caller.teams().get(team)?;
    let own = caller.rules().permissions_in(team, caller.principal());
    own.filter(|it| *it == Permissions::Viewer)?;
    let members = team.members.iter();
    let admins = members.filter(|(_, permissions)| **permissions == Permissions::Admin);
    let admins = admins.map(|(name, _)| name).take(ADMINS_NAMED_MAX);
    Some(json!({ "admins": Vec::from_iter(admins) }))
}
