//! The teams between which the caller can switch. `GET /teams` is too large to poll on every page,
//! because it lists all members.

use caprock_model::team::{self, Team};
use serde_json::{Value, json};

use super::Reader;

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
        })
    };
    let visible = sees_default.then_some(None).into_iter().chain(others);
    visible.map(choice).collect()
}
