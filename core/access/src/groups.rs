//! The groups of people at the OpenID Connect provider. Teams and the ACL file name a group like a
//! principal, as `group:NAME`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use caprock_model::team::{Permissions, Team};

use super::{Common, names};

/// The prefix of a group at the provider, as a member of a team or in the ACL file.
pub const GROUP: &str = "group:";

/// The groups of each principal, without their prefix.
pub type Groups = BTreeMap<String, Arc<BTreeSet<String>>>;

/// How much of the ACL file can give a principal rights.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// A job has only the rights that its team gives it. So has a member of a team under an
    /// [undecided](Common::is_undecided) file.
    Nothing,
    /// A person needs an entry or a role. An administrator hands out each password and certificate,
    /// but does not control who has an account at the provider.
    Entries,
    /// What no entry matches is allowed too, if the file is permissive.
    Default,
    /// An administrator needs nothing from the file, and the file cannot deny it anything.
    Everything,
}

/// A principal with its groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Subject<'a> {
    /// `None` is the anonymous principal.
    pub name: Option<&'a str>,
    pub reach: Reach,
    groups: Option<&'a BTreeSet<String>>,
}

impl Subject<'_> {
    /// Returns whether a list of principals names this one, or one of its groups.
    pub fn is_in(self, listed: &[String]) -> bool {
        let mut listed = listed.iter();
        let is_named = |it: &str| self.name.is_some_and(|name| names::same(name, it));
        listed.any(|it| is_named(it) || has_group(self.groups, it))
    }
}

fn has_group(groups: Option<&BTreeSet<String>>, listed: &str) -> bool {
    let both = groups.zip(listed.strip_prefix(GROUP));
    both.is_some_and(|(groups, group)| groups.contains(group))
}

impl Common {
    /// Returns the same rules with other groups.
    #[must_use]
    pub fn with_groups(self, groups: Arc<Groups>) -> Self {
        Self { groups, ..self }
    }

    /// Returns the same rules with the principals and groups that may do everything. They change
    /// no decision about another principal.
    #[must_use]
    pub fn with_administrators(self, administrators: Arc<[String]>) -> Self {
        Self {
            administrators,
            ..self
        }
    }

    /// Returns whether a principal is one of the [administrators](Self::with_administrators).
    pub fn is_administrator(&self, principal: Option<&str>) -> bool {
        self.subject(principal).reach == Reach::Everything
    }

    /// Returns the rules for an agent, which people and jobs reach only through a master that has
    /// applied its own. The agent's file treats them like any other principal.
    #[must_use]
    pub fn behind_masters(self) -> Self {
        Self {
            is_behind_masters: true,
            ..self
        }
    }

    /// Returns whether this principal is an administrator, or a team or the file gives something to
    /// it or to its groups by name.
    pub fn knows(&self, principal: &str) -> bool {
        self.is_administrator(Some(principal))
            || self.file.names(self.subject(Some(principal)))
            || self.teams_of(Some(principal)).next().is_some()
    }

    pub fn groups_of(&self, principal: Option<&str>) -> Option<&BTreeSet<String>> {
        self.groups.get(principal?).map(Arc::as_ref)
    }

    pub(super) fn subject<'a>(&'a self, name: Option<&'a str>) -> Subject<'a> {
        let subject = Subject {
            name,
            reach: Reach::Default,
            groups: self.groups_of(name),
        };
        let reach = match name.filter(|_| !self.is_behind_masters) {
            Some(name) if name.starts_with(names::JOB) => Reach::Nothing,
            _ if subject.is_in(&self.administrators) => Reach::Everything,
            _ if self.is_undecided() && self.is_in_other_team(name) => Reach::Nothing,
            Some(name) if name.starts_with(names::PERSON) => Reach::Entries,
            _ => Reach::Default,
        };
        Subject { reach, ..subject }
    }

    /// Returns the highest permissions that a principal has in a team, itself or through a group.
    pub fn permissions_in(&self, team: &Team, principal: Option<&str>) -> Option<Permissions> {
        let (name, groups) = (principal?, self.groups_of(principal));
        if name.starts_with(names::JOB) {
            let is_own = names::team_of_job(name) == Some(&team.name);
            return (is_own && team.policy.jobs_submit_jobs).then_some(Permissions::Submitter);
        }
        // Earlier releases stored addresses as they were typed.
        let own = match names::is_address(name) {
            true => highest(team, names::PERSON, |member| names::same(member, name)),
            false => team.members.get(name).copied(),
        };
        if groups.is_none() {
            return own;
        }
        own.max(highest(team, GROUP, |member| has_group(groups, member)))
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

/// Returns the highest permissions of the members with this prefix that apply.
fn highest(team: &Team, prefix: &str, applies: impl Fn(&str) -> bool) -> Option<Permissions> {
    let from_first = (Bound::Included(prefix), Bound::Unbounded);
    let members = team.members.range::<str, _>(from_first);
    let members = members.take_while(|(name, _)| name.starts_with(prefix));
    let members = members.filter(|(name, _)| applies(name));
    members.map(|(_, permissions)| *permissions).max()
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

    fn with_team(file: serde_json::Value, team: &Team) -> Common {
        let mut teams = Teams::default();
        teams.insert(&team.to_record());
        let file: Common = serde_json::from_value(file).unwrap();
        file.with_teams(Arc::new(teams))
    }

    #[test]
    fn permissive_file_gives_a_person_nothing_but_its_entries() {
        let ops = json!({"principals": {"values": ["ops"]}, "agents": {"type": "ANY"}});
        let everyone = json!({"principals": {"type": "ANY"}, "flags": {"type": "ANY"}});
        let lists = json!({"permissive": true, "drain_agents": [ops], "view_flags": [everyone]});
        for (file, expected) in [
            (json!({"permissive": true}), vec![Action::UsePriorities]),
            (lists, vec![Action::UsePriorities, Action::ViewFlags]),
        ] {
            let acls: Common = serde_json::from_value(file).unwrap();
            let allowed = |who| {
                let actions = Action::ALL.iter().copied();
                Vec::from_iter(actions.filter(|it| acls.allows(*it, who, Some("root"))))
            };
            assert_eq!(allowed(ANN), expected);
            assert_eq!(allowed(Some("job:web@shop")), []);
            assert_eq!(allowed(Some("ci:deploy")), Action::ALL);
            assert!(!acls.knows("oidc:ann") && !acls.hides_nothing_from(ANN));
            assert!(acls.behind_masters().allows(Action::RunTasks, ANN, None));
        }
    }

    #[test]
    fn address_matches_in_any_case() {
        let team = Team {
            name: "shop".to_owned(),
            members: [("oidc:Dora@Example.com".to_owned(), Permissions::Admin)].into(),
            ..Team::default()
        };
        let binding = json!({"role": "admin", "principals": ["oidc:PAT@example.com"]});
        let acls = with_team(json!({"role_bindings": [binding]}), &team);
        let dora = acls.permissions(Some("shop"), Some("oidc:dora@example.com"));
        assert_eq!(dora, Some(Permissions::Admin));
        assert!(acls.allows(Action::ManageTeams, Some("oidc:pat@example.com"), None));
        let known = ["dora", "pat", "eve"].map(|it| acls.knows(&format!("oidc:{it}@example.com")));
        assert_eq!(known, [true, true, false]);
    }

    #[test]
    fn job_is_a_submitter_only_of_its_own_team_and_only_if_that_allows_it() {
        for (name, is_allowed, job, expected) in [
            ("shop", true, "job:a@shop", Some(Permissions::Submitter)),
            ("shop", false, "job:a@shop", None),
            ("shop", true, "job:a@blog", None),
            ("default", true, "job:a", None),
        ] {
            let mut team = Team {
                name: name.to_owned(),
                members: [(job.to_owned(), Permissions::Admin)].into(),
                ..Team::default()
            };
            team.policy.jobs_submit_jobs = is_allowed;
            let acls = with_team(json!({}), &team);
            assert_eq!(acls.permissions(Some(name), Some(job)), expected, "{job}");
        }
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
