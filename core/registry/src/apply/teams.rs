//! Changes teams and their members.

use std::sync::Arc;

use caprock_model::team::{self, Teams};
use caprock_proto::caprock::registry::ChangeTeam;
use caprock_proto::caprock::registry::change_team::Change;

use crate::Registry;
use crate::outcome::{Outcome, Rejection};

pub(super) fn change(registry: &mut Registry, call: &ChangeTeam) -> Result<Outcome, Rejection> {
    let mut teams = Teams::clone(&registry.teams);
    teams.apply(call).map_err(|it| Rejection::Team(it.0))?;
    if matches!(call.change, Some(Change::Delete(_)))
        && let Some(object) = object_of(registry, &call.name)
    {
        let name = &call.name;
        let text = format!("the team '{name}' still has {object}: remove it first");
        return Err(Rejection::Team(text));
    }
    if matches!(call.change, Some(Change::Delete(_) | Change::Update(_)))
        && let Some(volume) = abandoned_volume(registry, &teams)
    {
        return Err(Rejection::Team(format!(
            "the team '{}' still has {volume}, which would pass to the default team: destroy it \
             first",
            call.name
        )));
    }
    registry.teams = Arc::new(teams);
    Ok(Outcome::Applied)
}

/// Describes an object that would pass to other users if its team were deleted.
fn object_of(registry: &Registry, name: &str) -> Option<String> {
    let mut frameworks = registry.frameworks();
    if let Some(framework) = frameworks.find(|it| team::of_framework(&it.info) == Some(name)) {
        return Some(format!("the framework {}", framework.id));
    }
    let mut secrets = registry.secrets();
    if let Some(secret) = secrets.find(|it| team::split(&it.name).1 == Some(name)) {
        return Some(format!("the secret '{}'", secret.name));
    }
    None
}

/// Describes a volume in a role that its team would no longer own.
fn abandoned_volume(registry: &Registry, after: &Teams) -> Option<String> {
    let mut resources = registry.agents().flat_map(|agent| agent.total.iter());
    resources.find_map(|resource| {
        let (id, role) = (resource.persistence_id()?, resource.reservation_role()?);
        let owner = registry.teams.of_role(role)?;
        (after.of_role(role) != Some(owner))
            .then(|| format!("the volume '{id}' in the role '{role}'"))
    })
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::registry::entry::Command;
    use caprock_proto::caprock::registry::{
        DeleteSecret, PutSecret, SecretRecord, TeamMember, TeamSettings,
    };

    use super::*;
    use crate::testing::Cluster;

    fn change(change: Change) -> Command {
        let (name, change) = ("shop".to_owned(), Some(change));
        Command::ChangeTeam(ChangeTeam { name, change })
    }

    #[test]
    fn team_survives_a_snapshot_and_is_deleted_only_when_it_owns_nothing() {
        let mut cluster = Cluster::new();
        cluster.done(change(Change::Create(TeamSettings::default())));
        cluster.done(change(Change::PutMember(TeamMember {
            principal: "ann".to_owned(),
            permissions: team::Permissions::Admin as i32,
        })));
        let name = "key@shop".to_owned();
        let secret = Some(SecretRecord {
            name: name.clone(),
            ..SecretRecord::default()
        });
        cluster.done(Command::PutSecret(PutSecret { secret }));
        let rejection = cluster.rejected(change(Change::Delete(true)));
        assert!(rejection.to_string().contains("the secret 'key@shop'"));
        let restored = Registry::restore(cluster.registry.chunks()).unwrap();
        assert_eq!(restored.teams(), cluster.registry.teams());
        let permissions = restored.teams().permissions(Some("shop"), "ann");
        assert_eq!(permissions, Some(team::Permissions::Admin));
        cluster.done(Command::DeleteSecret(DeleteSecret { name }));
        cluster.done(change(Change::Delete(true)));
        assert!(cluster.registry.teams().is_empty());
    }
}
