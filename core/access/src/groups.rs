//! The groups of people at the OpenID Connect provider. Teams and the ACL file name a group like a
//! principal, as `group:NAME`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use caprock_model::team::{Permissions, Team};

use super::Common;

/// The prefix of a group at the provider, as a member of a team or in the ACL file.
pub const GROUP: &str = "group:";

/// The groups of each principal, without their prefix.
pub type Groups = BTreeMap<String, Arc<BTreeSet<String>>>;

/// A principal with its groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Subject<'a> {
    /// `None` is the anonymous principal.
    pub name: Option<&'a str>,
    groups: Option<&'a BTreeSet<String>>,
}

impl Subject<'_> {
    /// Returns whether a list of principals names this one, or one of its groups.
    pub fn is_in(self, listed: &[String]) -> bool {
        let mut listed = listed.iter();
        listed.any(|it| self.name == Some(it.as_str()) || self.has_group(it))
    }

    fn has_group(self, listed: &str) -> bool {
        let both = self.groups.zip(listed.strip_prefix(GROUP));
        both.is_some_and(|(groups, group)| groups.contains(group))
    }
}

impl Common {
    /// Returns the same rules with other groups.
    #[must_use]
    pub fn with_groups(self, groups: Arc<Groups>) -> Self {
        Self { groups, ..self }
    }

    pub fn groups_of(&self, principal: Option<&str>) -> Option<&BTreeSet<String>> {
        self.groups.get(principal?).map(Arc::as_ref)
    }

    pub(super) fn subject<'a>(&'a self, name: Option<&'a str>) -> Subject<'a> {
        let groups = self.groups_of(name);
        Subject { name, groups }
    }

    /// Returns the highest permissions that a principal has in a team, itself or through a group.
    pub fn permissions_in(&self, team: &Team, principal: Option<&str>) -> Option<Permissions> {
        let (own, subject) = (team.members.get(principal?), self.subject(principal));
        if subject.groups.is_none() {
            return own.copied();
        }
        let from_first_group = (Bound::Included(GROUP), Bound::Unbounded);
        let groups = team.members.range::<str, _>(from_first_group);
        let groups = groups.take_while(|(name, _)| name.starts_with(GROUP));
        let groups = groups.filter(|(name, _)| subject.has_group(name));
        groups.map(|(_, it)| it).chain(own).copied().max()
    }

    /// Returns a principal's permissions in the team with this name. `None` is the default team.
    pub fn permissions(&self, team: Option<&str>, principal: Option<&str>) -> Option<Permissions> {
        self.permissions_in(self.teams.get(team)?, principal)
    }

    /// Returns the teams of which a principal is a member.
    pub fn teams_of<'a>(&'a self, principal: Option<&'a str>) -> impl Iterator<Item = &'a Team> {
        let teams = self.teams.iter();
        teams.filter(move |team| self.permissions_in(team, principal).is_some())
    }
}

#[cfg(test)]
mod tests {
    use caprock_model::team::Teams;
    use serde_json::json;

    use super::*;
    use crate::Action;

    const ANN: Option<&str> = Some("oidc:ann");

    fn acls(groups: &[&str]) -> Common {
        let file = json!({"role_bindings": [
            {"role": "admin", "principals": ["group:platform", "ops"]}]});
        let members = [
            ("group:all", Permissions::Viewer),
            ("group:shop", Permissions::Submitter),
            ("lead", Permissions::Admin),
        ];
        let team = Team {
            name: "shop".to_owned(),
            members: members.map(|(name, it)| (name.to_owned(), it)).into(),
            ..Team::default()
        };
        let mut teams = Teams::default();
        teams.insert(&team.to_record());
        let groups = Arc::new(groups.iter().map(|it| (*it).to_owned()).collect());
        let file: Common = serde_json::from_value(file).unwrap();
        (file.with_groups(Arc::new([("oidc:ann".to_owned(), groups)].into())))
            .with_teams(Arc::new(teams))
    }

    #[test]
    fn groups_give_memberships_and_roles() {
        let member = acls(&["all", "shop"]);
        let permissions = |who| member.permissions(Some("shop"), who);
        assert_eq!(permissions(ANN), Some(Permissions::Submitter));
        assert_eq!(permissions(Some("ann")), None);
        assert_eq!(member.usual_team(ANN), Some("shop"));
        assert!(!member.allows(Action::ManageTeams, ANN, None));
        assert!(acls(&["platform"]).allows(Action::ManageTeams, ANN, None));
    }

    #[test]
    fn group_that_is_named_like_a_principal_gives_nothing() {
        let acls = acls(&["ops", "lead"]);
        assert_eq!(acls.teams_of(ANN).count(), 0);
        assert!(!acls.allows(Action::ManageTeams, ANN, None));
    }

    #[test]
    fn leaving_a_group_is_a_loss_only_if_it_gave_something() {
        for (group, is_lost) in [("platform", true), ("shop", true), ("choir", false)] {
            let before = acls(&[group]);
            let after = before.clone().with_groups(Arc::default());
            assert_eq!(after.has_lost_permissions(&before, ANN), is_lost, "{group}");
        }
    }
}
