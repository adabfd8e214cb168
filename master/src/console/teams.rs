//! The teams between which the caller can switch. `GET /teams` is too large to poll on every page,
//! because it lists all members.

use caprock_model::team::{self, Team};
use serde_json::{Value, json};

use super::Reader;

/// Describes the teams that the caller may see, the default team first. The list is empty in a
/// cluster without teams.
pub(super) fn choices(reader: &Reader) -> Value {
    let (acls, principal) = (&reader.acls, reader.principal.as_deref());
    if acls.teams().is_empty() {
        return json!([]);
    }
    let unchanged = Team::default();
    let sees_default = acls.may_view_team(principal, acls.teams().get(None).unwrap_or(&unchanged))
        || crate::teams::is_in_file(acls, principal)
        || reader.may.user_for_jobs(None).is_some();
    let others = acls.teams().iter();
    let others = others.filter(|team| acls.may_view_team(principal, team));
    let others = others.filter_map(|it| team::stored(&it.name)).map(Some);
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
