//! The teams of a cluster, and the rules for changing them.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_proto::caprock::registry::change_team::Change;
use caprock_proto::caprock::registry::{ChangeTeam, TeamMember, TeamRecord, TeamSettings};

use super::policy::{LIST_MAX, Replacement, without_repeats};
use super::{DEFAULT, Policy, check_name};
use crate::{Confinement, Invalid, Ranges, role};

pub use caprock_proto::caprock::registry::team_member::Permissions;

const TEAMS_MAX: usize = 1_000;
const MEMBERS_MAX: usize = 1_000;
/// The maximum length of a principal or a user.
const TEXT_BYTES_MAX: usize = 255;
/// The roles of jobs and frameworks that name none. They stay with the default team.
const SHARED_ROLES: [&str; 2] = ["*", "jobs"];

/// One team.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Team {
    pub name: String,
    /// The resource roles that it owns, with their subroles. The first is the default of its jobs.
    pub roles: Vec<String>,
    /// The operating system users that its tasks may run as. The first is the default of its jobs.
    pub users: Vec<String>,
    /// The permissions of each principal.
    pub members: BTreeMap<String, Permissions>,
    pub policy: Policy,
}

impl Team {
    pub fn to_record(&self) -> TeamRecord {
        let member = |(principal, permissions): (&String, &Permissions)| TeamMember {
            principal: principal.clone(),
            permissions: *permissions as i32,
        };
        TeamRecord {
            name: self.name.clone(),
            roles: self.roles.clone(),
            users: self.users.clone(),
            members: self.members.iter().map(member).collect(),
            policy: self.policy.to_record(),
        }
    }
}

/// All teams. The default team is among them once it has been changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Teams {
    teams: BTreeMap<String, Arc<Team>>,
    /// The team of each role that a team lists.
    owners: BTreeMap<String, String>,
    /// The team of each assigned host name and wildcard.
    hosts: BTreeMap<String, String>,
    /// All assigned ports.
    ports: Ranges,
}

impl Teams {
    pub fn is_empty(&self) -> bool {
        self.teams.is_empty()
    }

    /// Returns the teams, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = &Team> {
        self.teams.values().map(Arc::as_ref)
    }

    /// Returns a team. `None` asks for the default team.
    pub fn get(&self, team: Option<&str>) -> Option<&Team> {
        self.teams.get(team.unwrap_or(DEFAULT)).map(Arc::as_ref)
    }

    /// Returns a principal's permissions in a team, if it is a member.
    pub fn permissions(&self, team: Option<&str>, principal: &str) -> Option<Permissions> {
        self.get(team)?.members.get(principal).copied()
    }

    /// Returns the teams of which a principal is a member.
    pub fn of_member<'a>(&'a self, principal: &'a str) -> impl Iterator<Item = &'a Team> {
        self.iter()
            .filter(move |team| team.members.contains_key(principal))
    }

    /// Returns the team that owns a role. The default team owns all roles that no other lists.
    pub fn of_role(&self, name: &str) -> Option<&str> {
        let mut lineage = std::iter::once(name).chain(role::ancestors(name));
        lineage.find_map(|role| self.owners.get(role).map(String::as_str))
    }

    /// Returns the name of the team to which a host name is assigned, which may be `default`. The
    /// name itself precedes a wildcard, and a longer wildcard a shorter one.
    pub fn of_host(&self, host: &str) -> Option<&str> {
        let mut wildcards = host
            .match_indices('.')
            .map(|it| format!("*{}", &host[it.0..]));
        let exact = self.hosts.get(host);
        let owner = exact.or_else(|| wildcards.find_map(|it| self.hosts.get(&it)));
        owner.map(String::as_str)
    }

    /// Returns the confinement of a team's tasks.
    pub fn confinement(&self, team: Option<&str>) -> Confinement {
        match self.get(team).map(|it| &it.policy.relaxed[..]) {
            Some([word]) if word == "all" => Confinement::NONE,
            relaxed => Confinement::of_team(team, relaxed.filter(|it| !it.is_empty())),
        }
    }

    /// Returns the ports that are assigned to other teams than this one.
    pub fn ports_of_others(&self, team: Option<&str>) -> Ranges {
        match self.get(team).filter(|it| !it.policy.ports.is_empty()) {
            Some(own) => self.ports.minus(&own.policy.ports),
            None => self.ports.clone(),
        }
    }

    /// Adds or replaces a team without validating it.
    pub fn insert(&mut self, record: &TeamRecord) {
        let member = |it: &TeamMember| (it.principal.clone(), it.permissions());
        self.put(Team {
            name: record.name.clone(),
            roles: record.roles.clone(),
            users: record.users.clone(),
            members: record.members.iter().map(member).collect(),
            policy: (record.policy.as_ref()).map_or_else(Policy::default, Policy::from_record),
        });
    }

    fn put(&mut self, team: Team) {
        self.remove(&team.name);
        let owned = team.roles.iter().map(|it| (it.clone(), team.name.clone()));
        self.owners.extend(owned);
        let hosts = team.policy.hosts.iter();
        self.hosts
            .extend(hosts.map(|it| (it.clone(), team.name.clone())));
        self.ports = self.ports.union(&team.policy.ports);
        self.teams.insert(team.name.clone(), Arc::new(team));
    }

    fn remove(&mut self, name: &str) {
        let Some(team) = self.teams.remove(name) else {
            return;
        };
        for role in &team.roles {
            self.owners.remove(role);
        }
        for host in &team.policy.hosts {
            self.hosts.remove(host);
        }
        self.ports = self.ports.minus(&team.policy.ports);
    }

    /// Makes a change.
    ///
    /// # Errors
    /// The change is not valid, and nothing was changed.
    pub fn apply(&mut self, call: &ChangeTeam) -> Result<(), Invalid> {
        let name = call.name.as_str();
        check_name(name)?;
        let existing = self.get(Some(name)).cloned();
        let change = call.change.as_ref().ok_or("the change is empty")?;
        let mut team = match (existing, change) {
            (_, Change::Create(_) | Change::Delete(_)) if name == DEFAULT => {
                return Err("the default team always exists".into());
            }
            (Some(_), Change::Create(_)) => {
                return Err(Invalid(format!(
                    "the team '{name}' exists already: change it with 'caprock team update'"
                )));
            }
            (Some(team), _) => team,
            (None, Change::Create(_)) if self.teams.len() >= TEAMS_MAX => {
                return Err(Invalid(format!(
                    "the cluster has {TEAMS_MAX} teams, the maximum: delete one"
                )));
            }
            (None, Change::Create(_)) => Team {
                name: name.to_owned(),
                roles: vec![name.to_owned()],
                users: vec![name.to_owned()],
                ..Team::default()
            },
            (None, _) if name == DEFAULT => Team {
                name: name.to_owned(),
                ..Team::default()
            },
            (None, _) => return Err(Self::unknown(name)),
        };
        match change {
            Change::Create(settings) | Change::Update(settings) => {
                self.configure(&mut team, settings)?;
            }
            Change::PutMember(member) => add_member(&mut team, member)?,
            Change::RemoveMember(principal) => {
                team.members.remove(principal).ok_or_else(|| {
                    let principal = principal.escape_debug();
                    Invalid(format!(
                        "'{principal}' is not a member of the team '{name}': see 'caprock team \
                         show {name}'"
                    ))
                })?;
            }
            Change::Delete(_) => {
                self.remove(name);
                return Ok(());
            }
        }
        self.put(team);
        Ok(())
    }

    /// Returns the error for a team that does not exist.
    pub fn unknown(name: &str) -> Invalid {
        let name = name.escape_debug();
        Invalid(format!(
            "there is no team '{name}': see 'caprock team list'"
        ))
    }

    fn configure(&self, team: &mut Team, settings: &TeamSettings) -> Result<(), Invalid> {
        if settings.roles.len().max(settings.users.len()) > LIST_MAX {
            return Err(Invalid(format!(
                "a team can have up to {LIST_MAX} roles and {LIST_MAX} users"
            )));
        }
        if !settings.roles.is_empty() {
            if team.name == DEFAULT {
                return Err("the default team has all roles that belong to no other team".into());
            }
            team.roles = without_repeats(&settings.roles);
        }
        let users = without_repeats(&settings.users);
        team.users = Replacement(settings).of("users", &team.users, users);
        let needs = |what: &str| {
            Err(Invalid(format!(
                "the team '{}' needs at least one {what}, the default of its jobs: name another, \
                 or omit the field to keep the current ones",
                team.name
            )))
        };
        if team.name != DEFAULT && team.users.is_empty() {
            return needs("user");
        }
        if team.name != DEFAULT && settings.cleared.iter().any(|it| it == "roles") {
            return needs("role");
        }
        team.policy = team.policy.changed(settings)?;
        if team.name == DEFAULT && team.policy.jobs_submit_jobs {
            let text = "jobs of the default team cannot submit jobs, because they could run them \
                        as other users: create a team for them";
            return Err(text.into());
        }
        self.check_assignments(team)?;
        for user in &team.users {
            check_text("user", user)?;
        }
        let mut roles = team.roles.iter();
        roles.try_for_each(|role| self.check_role(&team.name, role))
    }

    /// Checks that no other team has the same host name, wildcard or port.
    fn check_assignments(&self, team: &Team) -> Result<(), Invalid> {
        for other in self.iter().filter(|other| other.name != team.name) {
            let (own, held) = (&team.policy, &other.policy);
            let port = own.ports.minus(&own.ports.minus(&held.ports)).iter().next();
            let port = port.map(|(first, _)| format!("port {first}"));
            let host = own.hosts.iter().find(|it| held.hosts.contains(it));
            if let Some(taken) = host.map(|it| format!("host name '{it}'")).or(port) {
                return Err(Invalid(format!(
                    "the {taken} is assigned to the team '{0}': remove it there first, with \
                     'caprock team update {0}'",
                    other.name
                )));
            }
        }
        Ok(())
    }

    /// Checks that a role is free. If two teams shared a role or its quota, one could use up the
    /// other's resources and would be offered its volumes.
    fn check_role(&self, team: &str, name: &str) -> Result<(), Invalid> {
        role::validate(name)?;
        if SHARED_ROLES.iter().any(|it| role::is_within(name, it)) {
            return Err(Invalid(format!(
                "the role '{name}' belongs to the default team: choose another with --roles"
            )));
        }
        let overlaps = |held: &str| role::is_within(name, held) || role::is_within(held, name);
        let mut owners = self.owners.iter();
        match owners.find(|(held, owner)| *owner != team && overlaps(held)) {
            Some((held, owner)) => Err(Invalid(format!(
                "the role '{name}' overlaps with the role '{held}' of the team '{owner}': choose \
                 another with --roles"
            ))),
            None => Ok(()),
        }
    }
}

fn add_member(team: &mut Team, member: &TeamMember) -> Result<(), Invalid> {
    check_text("principal", &member.principal)?;
    if team.members.len() >= MEMBERS_MAX && !team.members.contains_key(&member.principal) {
        return Err(Invalid(format!(
            "the team '{}' has {MEMBERS_MAX} members, the maximum: remove one",
            team.name
        )));
    }
    team.members
        .insert(member.principal.clone(), member.permissions());
    Ok(())
}

fn check_text(what: &str, text: &str) -> Result<(), Invalid> {
    let is_valid = (1..=TEXT_BYTES_MAX).contains(&text.len())
        && text.trim() == text
        && !text.chars().any(char::is_control);
    is_valid.then_some(()).ok_or_else(|| {
        Invalid(format!(
            "invalid {what}: use 1 to {TEXT_BYTES_MAX} bytes, without control characters or \
             surrounding spaces"
        ))
    })
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::registry::TeamPolicy;

    use super::*;

    fn apply(teams: &mut Teams, name: &str, change: Change) -> Result<(), Invalid> {
        let (name, change) = (name.to_owned(), Some(change));
        teams.apply(&ChangeTeam { name, change })
    }

    fn roles(roles: &[&str]) -> TeamSettings {
        TeamSettings {
            roles: roles.iter().map(|it| (*it).to_owned()).collect(),
            ..TeamSettings::default()
        }
    }

    #[test]
    fn each_role_has_one_team() {
        let mut teams = Teams::default();
        apply(&mut teams, "shop", Change::Create(roles(&["eng/shop"]))).unwrap();
        let before = teams.clone();
        for taken in ["eng", "eng/shop", "eng/shop/prod", "*", "jobs", "jobs/a"] {
            assert!(apply(&mut teams, "blog", Change::Create(roles(&[taken]))).is_err());
            assert_eq!(teams, before, "{taken}");
        }
        apply(&mut teams, "blog", Change::Create(roles(&["eng/shopping"]))).unwrap();
        let owners = ["eng/shop/prod", "eng/shopping", "eng"].map(|it| teams.of_role(it));
        assert_eq!(owners, [Some("shop"), Some("blog"), None]);
        apply(&mut teams, "shop", Change::Update(roles(&["store"]))).unwrap();
        apply(&mut teams, "blog", Change::Delete(true)).unwrap();
        let owners = ["eng/shop", "eng/shopping", "store"].map(|it| teams.of_role(it));
        assert_eq!(owners, [None, None, Some("shop")]);
    }

    #[test]
    fn each_host_name_and_port_has_one_team() {
        let assigning = |host: &str, ports: &str| TeamSettings {
            policy: Some(TeamPolicy {
                hosts: vec![host.to_owned()],
                ports: vec![ports.to_owned()],
                ..TeamPolicy::default()
            }),
            ..TeamSettings::default()
        };
        let mut teams = Teams::default();
        let shared = assigning("*.example.com", "80-90");
        apply(&mut teams, DEFAULT, Change::Update(shared)).unwrap();
        for taken in [assigning("*.example.com", "1"), assigning("a.b", "90-99")] {
            assert!(apply(&mut teams, "shop", Change::Create(taken)).is_err());
        }
        let own = assigning("*.shop.example.com", "5432");
        apply(&mut teams, "shop", Change::Create(own)).unwrap();
        let hosts = ["a.b.shop.example.com", "shop.example.com", "example.com"];
        let owners = hosts.map(|it| teams.of_host(it));
        assert_eq!(owners, [Some("shop"), Some(DEFAULT), None]);
        assert_eq!(teams.ports_of_others(None), Ranges::new([(5432, 5432)]));
        assert_eq!(teams.ports_of_others(Some("shop")), Ranges::new([(80, 90)]));
        apply(&mut teams, "shop", Change::Delete(true)).unwrap();
        assert_eq!(teams.of_host(hosts[0]), Some(DEFAULT));
        assert!(teams.ports_of_others(None).is_empty());
    }

    #[test]
    fn only_the_default_team_can_lose_its_last_user() {
        let clear = |name: &str| {
            Change::Update(TeamSettings {
                cleared: vec![name.to_owned()],
                ..TeamSettings::default()
            })
        };
        let one_user = Change::Update(TeamSettings {
            users: vec!["app".to_owned()],
            ..TeamSettings::default()
        });
        let mut teams = Teams::default();
        apply(&mut teams, DEFAULT, one_user).unwrap();
        apply(&mut teams, DEFAULT, clear("users")).unwrap();
        assert!(teams.get(None).unwrap().users.is_empty());
        apply(&mut teams, "shop", Change::Create(TeamSettings::default())).unwrap();
        for name in ["users", "roles"] {
            assert!(apply(&mut teams, "shop", clear(name)).is_err(), "{name}");
        }
    }

    #[test]
    fn default_team_has_members_but_no_roles_of_its_own() {
        let mut teams = Teams::default();
        let member = Change::PutMember(TeamMember {
            principal: "ann".to_owned(),
            permissions: Permissions::Submitter as i32,
        });
        assert!(apply(&mut teams, "shop", member.clone()).is_err());
        apply(&mut teams, DEFAULT, member).unwrap();
        assert_eq!(teams.permissions(None, "ann"), Some(Permissions::Submitter));
        for change in [Change::Update(roles(&["a"])), Change::Delete(true)] {
            assert!(apply(&mut teams, DEFAULT, change).is_err());
        }
    }
}
