//! What the membership of a team allows, and how far the ACL file reaches into teams.

use caprock_model::team::{DEFAULT, Permissions, Team};

use super::action::Grant;
use super::roles::MONITORING_PATHS;
use super::{Action, Common};

const NAMES: [(Permissions, &str); 3] = [
    (Permissions::Viewer, "viewer"),
    (Permissions::Submitter, "submitter"),
    (Permissions::Admin, "admin"),
];

/// Returns the name of a permission set in commands and in the API.
pub fn permissions_name(permissions: Permissions) -> &'static str {
    NAMES[permissions as usize].1
}

/// Returns the permission set with this name.
pub fn permissions_named(name: &str) -> Option<Permissions> {
    NAMES.iter().find(|it| it.1 == name).map(|it| it.0)
}

impl Action {
    /// Returns the permissions with which a member may perform the action on its team's objects.
    /// Quotas, weights and priorities are missing, because they take resources from other teams.
    pub fn needed_in_team(self) -> Option<Permissions> {
        match (self, self.grant()) {
            (Self::ViewStandaloneContainers, _) => None,
            (
                Self::ReserveResources
                | Self::UnreserveResources
                | Self::CreateVolumes
                | Self::DestroyVolumes
                | Self::ResizeVolumes,
                _,
            )
            | (_, Grant::OwnUsers | Grant::OwnPrincipal | Grant::OwnPrefix | Grant::Submitter) => {
                Some(Permissions::Submitter)
            }
            (_, Grant::Everyone | Grant::Monitoring | Grant::ViewOwn) => Some(Permissions::Viewer),
            (_, Grant::Admin) => None,
        }
    }

    /// Returns whether the action concerns the cluster, and no team's objects.
    pub(crate) fn is_cluster_wide(self) -> bool {
        matches!(self.objects(), Some("machines" | "flags" | "paths"))
    }
}

impl Common {
    /// Returns whether the file has neither `role_bindings` nor `permissive`. As in Mesos, it then
    /// allows what it does not mention. Its author may never have thought of teams, so it grants
    /// nothing in other teams than the default one, and nothing to their members. A login needs an
    /// entry for each administrative action.
    pub fn is_undecided(&self) -> bool {
        self.file.is_undecided
    }

    /// Returns whether a principal is a member of another team than the default one.
    pub fn is_in_other_team(&self, principal: Option<&str>) -> bool {
        self.teams_of(principal).any(|it| it.name != DEFAULT)
    }

    /// Returns whether some teams are out of the file's reach for every principal.
    pub(super) fn has_teams_beyond_file(&self) -> bool {
        self.is_undecided() && self.teams.iter().any(|it| it.name != DEFAULT)
    }

    pub(super) fn membership_allows(
        &self,
        action: Action,
        principal: Option<&str>,
        team: Option<&str>,
        object: Option<&str>,
    ) -> bool {
        let Some(needed) = action.needed_in_team() else {
            return false;
        };
        if action.is_cluster_wide() {
            let is_covered = action != Action::GetEndpoints
                || object.is_some_and(|path| MONITORING_PATHS.contains(&path));
            return is_covered && self.teams_of(principal).next().is_some();
        }
        self.permissions(team, principal) >= Some(needed)
    }

    /// Returns whether the file alone allows an action on an object of this team.
    pub fn file_allows(
        &self,
        action: Action,
        principal: Option<&str>,
        team: Option<&str>,
        object: Option<&str>,
    ) -> bool {
        // A snapshot contains every team, so it is not enough to see all of the default one.
        if action == Action::SaveSnapshots && self.has_teams_beyond_file() && !self.has_list(action)
        {
            return self.file_allows(Action::ManageTokens, principal, team, object);
        }
        self.file.allows(action, self.subject(principal), object)
            && (team.is_none() || self.file_reaches_teams(action, principal))
    }

    /// Returns whether what the file grants also applies to the objects of other teams than the
    /// default one. A grant for some users does not, because teams may share a user. Neither does
    /// one that every `submitter` has.
    pub(super) fn file_reaches_teams(&self, action: Action, principal: Option<&str>) -> bool {
        let for_all = |action| self.file.allows_all(action, self.subject(principal));
        match action.grant() {
            _ if self.is_administrator(principal) => true,
            _ if self.is_undecided() => action.is_cluster_wide(),
            // Without a list, the file gives every priority to everyone.
            _ if action == Action::UsePriorities => {
                self.file.has_list(action) || for_all(Action::RunTasks)
            }
            Grant::Admin | Grant::Monitoring => true,
            Grant::Everyone => {
                action.is_cluster_wide()
                    || for_all(Action::ViewTasks)
                    || self.file.is_monitor(self.subject(principal))
            }
            Grant::Submitter => for_all(Action::RunTasks),
            Grant::ViewOwn | Grant::OwnUsers | Grant::OwnPrincipal | Grant::OwnPrefix => {
                for_all(action)
            }
        }
    }

    /// Returns whether a principal may add and remove the members of a team.
    pub fn may_manage_members(&self, principal: Option<&str>, team: Option<&str>) -> bool {
        let own = self.permissions(team, principal);
        own == Some(Permissions::Admin) || self.allows(Action::ManageTeams, principal, None)
    }

    /// Returns whether a principal may see a team and its members.
    pub fn may_view_team(&self, principal: Option<&str>, team: &Team) -> bool {
        self.permissions_in(team, principal).is_some()
            || self.may_view_everything(principal)
            || self.allows(Action::ManageTeams, principal, None)
    }

    /// Returns whether the file lets a principal run tasks in the default team as some user.
    pub fn file_lets_run(&self, principal: Option<&str>) -> bool {
        let mut users = self.file.named_users().map(Some).chain([principal, None]);
        users.any(|user| {
            self.file
                .allows(Action::RunTasks, self.subject(principal), user)
        })
    }

    /// Returns the team in which a principal acts if it selects none: its only team, or else the
    /// default team. A principal that the file lets work there stays there. Otherwise the
    /// administrator of any team could add it, and would receive its next job or secret. Teams
    /// that it may only view do not count beside one in which it works.
    pub fn usual_team<'a>(&'a self, principal: Option<&'a str>) -> Option<&'a str> {
        let may_work = |it: &&Team| self.permissions_in(it, principal) > Some(Permissions::Viewer);
        let works = self.teams_of(principal).any(|it| may_work(&it));
        let mut teams = self.teams_of(principal).filter(|it| !works || may_work(it));
        let only = teams.next().filter(|_| teams.next().is_none())?;
        caprock_model::team::stored(&only.name).filter(|_| !self.file_lets_run(principal))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use caprock_model::team::Teams;
    use serde_json::json;

    use super::*;
    use crate::Owner;

    /// Returns ACLs in which `ann` has these permissions in the team `shop`, and the submitter
    /// `bob` of the file has the same user as that team.
    fn acls(permissions: Option<Permissions>) -> Common {
        let file = json!({"role_bindings": [
            {"role": "admin", "principals": ["ops"]},
            {"role": "submitter", "principals": ["bob"], "users": ["www"]}]});
        let mut teams = Teams::default();
        for (name, member) in [("shop", "ann"), ("blog", "ben")] {
            let team = Team {
                name: name.to_owned(),
                roles: vec![name.to_owned()],
                users: vec!["www".to_owned()],
                members: (permissions.map(|it| (member.to_owned(), it)).into_iter()).collect(),
                ..Team::default()
            };
            teams.insert(&team.to_record());
        }
        let file: Common = serde_json::from_value(file).unwrap();
        file.with_teams(Arc::new(teams))
    }

    fn may(acls: &Common, action: Action, principal: &str) -> Option<bool> {
        let object = match action.objects()? {
            "roles" => "shop/prod",
            "secrets" => "bob/key@shop",
            "users" => "www",
            "priorities" => "1",
            "framework_principals" | "reserver_principals" | "creator_principals" => "bob",
            _ => return None,
        };
        let team = acls.team_of(action, Some(object)).or(Some("shop"));
        Some(acls.allows_in(action, Some(principal), team, Some(object)))
    }

    #[test]
    fn only_members_and_administrators_reach_the_objects_of_a_team() {
        let acls = acls(Some(Permissions::Admin));
        for &action in Action::ALL {
            let Some(is_member_allowed) = may(&acls, action, "ann") else {
                continue;
            };
            assert_eq!(is_member_allowed, action.needed_in_team().is_some());
            let others = ["ops", "ben", "bob"].map(|it| may(&acls, action, it));
            assert_eq!(others, [true, false, false].map(Some), "{action}");
        }
        for action in [Action::UpdateQuotas, Action::UsePriorities] {
            assert_eq!(may(&acls, action, "ann"), Some(false));
        }
        assert!(!acls.allows_all(Action::ViewFrameworks, Some("bob")));
    }

    #[test]
    fn member_starts_processes_only_in_its_team_and_as_its_users() {
        let start = |permissions, team, user| {
            let owner = Owner { team, user };
            acls(Some(permissions)).allows_start(Action::RunTasks, Some("ann"), owner)
        };
        assert!(start(Permissions::Submitter, Some("shop"), "www"));
        assert!(!start(Permissions::Viewer, Some("shop"), "www"));
        assert!(!start(Permissions::Admin, Some("shop"), "root"));
        assert!(!start(Permissions::Admin, None, "www"));
    }

    #[test]
    fn membership_does_not_move_a_user_of_the_file_into_a_team() {
        let mut teams = Teams::default();
        let members = ["ann", "bob", "ops"].map(|it| (it.to_owned(), Permissions::Submitter));
        let team = Team {
            name: "shop".to_owned(),
            members: members.into(),
            ..Team::default()
        };
        teams.insert(&team.to_record());
        let acls = acls(None).with_teams(Arc::new(teams));
        let usual = ["ann", "bob", "ops"].map(|it| acls.usual_team(Some(it)));
        assert_eq!(usual, [Some("shop"), None, None]);
    }

    #[test]
    fn undecided_file_grants_nothing_in_teams_or_to_their_members() {
        let teams = Arc::clone(&acls(Some(Permissions::Submitter)).teams);
        let named = json!({"principals": {"values": ["ann", "eve"]}, "users": {"type": "ANY"}});
        for file in [json!({}), json!({"run_tasks": [named]})] {
            let alone: Common = serde_json::from_value(file).unwrap();
            assert!(alone.hides_nothing_from(None) && alone.allows_all(Action::RunTasks, None));
            let on_master = alone.with_teams(Arc::clone(&teams));
            assert!(on_master.has_lost_permissions(&alone, Some("ann")));
            for rules in [on_master.clone(), on_master.behind_masters()] {
                for &action in Action::ALL {
                    let in_default = |who| rules.allows_in(action, Some(who), None, Some("root"));
                    assert_eq!(in_default("eve"), action.objects().is_some(), "{action}");
                    assert!(action.is_cluster_wide() || !in_default("ann"), "{action}");
                    if let Some(is_member_allowed) = may(&rules, action, "ann") {
                        assert_eq!(is_member_allowed, action.needed_in_team().is_some());
                        let others = ["ben", "eve"].map(|it| may(&rules, action, it));
                        assert_eq!(others, [Some(false); 2], "{action}");
                    }
                }
                for who in [None, Some("ann"), Some("eve")] {
                    assert!(!rules.hides_nothing_from(who) && !rules.may_view_everything(who));
                }
                assert_eq!(rules.usual_team(Some("ann")), Some("shop"));
            }
        }
        let stated: Common = serde_json::from_value(json!({"permissive": true})).unwrap();
        for rules in [stated, Common::default()] {
            let rules = rules.with_teams(Arc::clone(&teams));
            assert_eq!(may(&rules, Action::AccessSandboxes, "ben"), Some(true));
        }
    }

    #[test]
    fn undecided_file_gives_no_snapshot_of_teams_to_a_restricted_caller() {
        let denial = json!({"principals": {"type": "ANY"}, "roles": {"type": "NONE"}});
        let alone: Common = serde_json::from_value(json!({"update_quotas": [denial]})).unwrap();
        let with_teams = alone.with_teams(Arc::clone(&acls(None).teams));
        let may_save = |rules: &Common| rules.allows(Action::SaveSnapshots, None, None);
        assert!(may_save(&alone) && !may_save(&with_teams));
    }

    #[test]
    fn administrator_may_do_everything_beside_any_file_and_changes_nothing_for_others() {
        let teams = Arc::clone(&acls(Some(Permissions::Viewer)).teams);
        let nobody = json!([{"principals": {"type": "NONE"}, "users": {"type": "ANY"}}]);
        let names: Arc<[String]> = ["ann", "root", "job:a@shop"].map(str::to_owned).into();
        for file in [
            json!({}),
            json!({"permissive": true}),
            json!({"permissive": false}),
            json!({"role_bindings": null}),
            json!({"role_bindings": [{"role": "monitor", "principals": ["eve"]}]}),
            json!({"run_tasks": nobody, "view_tasks": nobody}),
            json!({"permissive": true, "manage_tokens": [{"principals": {"type": "NONE"}}]}),
        ] {
            let plain: Common = serde_json::from_value(file.clone()).unwrap();
            let plain = plain.with_teams(Arc::clone(&teams));
            let rules = plain.clone().with_administrators(Arc::clone(&names));
            for &action in Action::ALL {
                let decisions = |rules: &Common, who| {
                    let in_team = |team| rules.allows_in(action, who, team, Some("www"));
                    let for_all = rules.allows_all(action, who);
                    [in_team(None), in_team(Some("blog")), for_all]
                };
                for who in [Some("ann"), Some("root")] {
                    assert_eq!(decisions(&rules, who), [true; 3], "{action}, {file}");
                }
                for who in [None, Some("ben"), Some("eve"), Some("job:a@shop")] {
                    let expected = decisions(&plain, who);
                    assert_eq!(decisions(&rules, who), expected, "{action}, {file}");
                }
            }
            let before = acls(Some(Permissions::Viewer)).with_administrators(Arc::clone(&names));
            let root = Some("root");
            assert!(rules.knows("root") && !rules.has_lost_permissions(&before, root));
            let is_lost = plain.has_lost_permissions(&rules, root);
            assert_eq!(is_lost, file != json!({"permissive": true}), "{file}");
        }
    }

    #[test]
    fn only_a_removal_or_a_demotion_counts_as_a_loss() {
        let levels = [None, Some(Permissions::Viewer), Some(Permissions::Admin)];
        for before in levels {
            for after in levels {
                let is_lost = |who| acls(after).has_lost_permissions(&acls(before), Some(who));
                assert_eq!([is_lost("ann"), is_lost("bob")], [after < before, false]);
            }
        }
        let closed: Common = serde_json::from_str(r#"{"permissive": false}"#).unwrap();
        assert!(closed.has_lost_permissions(&acls(None), Some("bob")));
        assert!(!closed.has_lost_permissions(&acls(None), Some("ann")));
    }
}
