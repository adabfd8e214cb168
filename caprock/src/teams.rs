//! The team in which a command acts: the one that `--team`, `CAPROCK_TEAM` or the context names,
//! or else the one that the masters choose for the caller.

use anyhow::{Context, bail, ensure};
use caprock_auth::names;
use caprock_client::{AccessProblem, ClientError, Operator};
use caprock_master_api::responses::teams::ShownPolicy;
use caprock_model::team::{self, DEFAULT};
use caprock_model::{ErrorCode, role};
use serde::{Deserialize, Serialize};

use crate::connection::Connection;

/// One team, as `GET /teams` describes it.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
pub struct Team {
    pub name: String,
    pub roles: Vec<String>,
    pub users: Vec<String>,
    pub members: Vec<Member>,
    /// The caller's permissions, if it is a member.
    pub permissions: Option<String>,
    #[serde(flatten)]
    pub policy: ShownPolicy,
}

#[derive(Debug, Clone, Deserialize, Serialize)]
pub struct Member {
    pub principal: String,
    pub permissions: String,
}

/// The response of `GET /teams`.
#[derive(Debug, Deserialize)]
pub struct Listing {
    pub current: String,
    /// Whether the ACLs restrict anyone.
    pub enforced: bool,
    /// The teams that the caller may see.
    pub teams: Vec<Team>,
    /// Whether lists of jobs and tasks are complete for the caller.
    pub sees_all_tasks: bool,
    /// Whether lists of roles and volumes are complete for the caller.
    pub sees_all_roles: bool,
}

impl Listing {
    /// Returns the caller's teams.
    pub async fn fetch(operator: &Operator) -> anyhow::Result<Self> {
        Self::get(operator, "/teams").await
    }

    /// Returns the caller's teams with one of them selected, or `None` if no team has this name.
    async fn selecting(operator: &Operator, name: &str) -> anyhow::Result<Option<Self>> {
        let listing = Self::get(operator, &format!("/teams?team={name}")).await;
        let error = listing.as_ref().err().and_then(|it| it.downcast_ref());
        if error.and_then(ClientError::code) == Some(ErrorCode::TeamNotFound) {
            return Ok(None);
        }
        listing.map(Some)
    }

    async fn get(operator: &Operator, path: &str) -> anyhow::Result<Self> {
        let body = operator.get_path(path).await?;
        serde_json::from_slice(&body).context("cannot parse the list of teams")
    }

    pub fn team(&self, name: &str) -> Option<&Team> {
        self.teams.iter().find(|team| team.name == name)
    }
}

/// Returns whether the leader reports that no team has this name.
pub async fn is_unknown(operator: &Operator, name: &str) -> bool {
    matches!(Listing::selecting(operator, name).await, Ok(None))
}

/// Returns the name of the team that the user has selected, which may be `default`.
pub fn named() -> Option<&'static str> {
    Connection::current().team.as_deref()
}

/// The team of a command. The default value is the default team, not selected by the user.
#[derive(Debug, Default)]
pub struct Selection {
    /// `None` is the default team.
    team: Option<String>,
    /// Whether the user selected it. Only then do lists omit the other teams.
    is_named: bool,
    visible: Vec<Team>,
}

impl Selection {
    /// Asks the leader for the team in which this command acts.
    pub async fn fetch(operator: &Operator) -> anyhow::Result<Self> {
        if named().is_some() {
            return Self::if_named(operator).await;
        }
        let needs_login = |error: &anyhow::Error| {
            let problem = error.downcast_ref().and_then(ClientError::access_problem);
            problem == Some(AccessProblem::Unauthenticated)
        };
        match Listing::fetch(operator).await {
            Ok(listing) => Ok(Self::of(listing, false)),
            // A cluster may accept anonymous jobs and frameworks, but no anonymous reads.
            Err(error) if needs_login(&error) => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// Checks the team that the user has selected, and makes no request if there is none.
    pub async fn if_named(operator: &Operator) -> anyhow::Result<Self> {
        let Some(name) = named() else {
            return Ok(Self::default());
        };
        let Some(listing) = Listing::selecting(operator, name).await? else {
            bail!(
                "there is no team '{name}', which --team, CAPROCK_TEAM or the context selects: \
                 see 'caprock team list'"
            );
        };
        if name != DEFAULT && listing.team(name).is_none() {
            eprintln!("warning: {}", not_a_member(name));
        }
        Ok(Self::of(listing, true))
    }

    fn of(listing: Listing, is_named: bool) -> Self {
        Self {
            team: team::stored(&listing.current).map(str::to_owned),
            is_named,
            visible: listing.teams,
        }
    }

    #[cfg(test)]
    pub fn of_name(name: &str, is_named: bool) -> Self {
        Self {
            team: team::stored(name).map(str::to_owned),
            is_named,
            visible: Vec::new(),
        }
    }

    /// Returns the team. `None` is the default team.
    pub fn team(&self) -> Option<&str> {
        self.team.as_deref()
    }

    /// Returns whether the caller sees another team than the default one.
    pub fn sees_teams(&self) -> bool {
        self.team.is_some() || self.visible.iter().any(|team| team.name != DEFAULT)
    }

    /// Returns whether a list includes the objects of a team.
    pub fn lists(&self, team: Option<&str>) -> bool {
        !self.is_named || team == self.team()
    }

    /// Adds the user's selection to the path of a request.
    pub fn add_to(&self, path: &str) -> String {
        if !self.is_named {
            return path.to_owned();
        }
        let separator = if path.contains('?') { '&' } else { '?' };
        format!("{path}{separator}team={}", self.team().unwrap_or(DEFAULT))
    }

    /// Returns the team that owns a role. `None` is the default team, or one that is hidden.
    pub fn owner_of(&self, name: &str) -> Option<&Team> {
        let owns = |team: &&Team| team.roles.iter().any(|it| role::is_within(name, it));
        self.visible.iter().find(owns)
    }

    /// Returns the name of the team that [`Self::owner_of`] finds.
    pub fn team_of_role(&self, name: &str) -> Option<&str> {
        self.owner_of(name).map(|team| team.name.as_str())
    }

    /// Returns the role of `--role`, or else the first role of the team. The default team has none.
    pub fn role(&self, given: Option<&str>) -> anyhow::Result<Option<String>> {
        let name = self.team().unwrap_or(DEFAULT);
        if let Some(role) = given {
            ensure!(
                self.lists(self.team_of_role(role)),
                "the role '{role}' does not belong to the team '{name}': see 'caprock team list'"
            );
            return Ok(Some(role.to_owned()));
        }
        if self.team.is_none() {
            return Ok(None);
        }
        let team = self.visible.iter().find(|team| team.name == name);
        let first = team.and_then(|team| team.roles.first());
        Ok(Some(first.with_context(|| not_a_member(name))?.clone()))
    }

    /// Works like [`Self::role`], for a command that has no default role.
    pub fn required_role(&self, given: Option<&str>) -> anyhow::Result<String> {
        let role = self.role(given)?;
        role.context("name a role with --role, or a team with --team")
    }
}

fn not_a_member(team: &str) -> String {
    membership_advice(team, crate::operator::principal().unwrap_or("PRINCIPAL"))
}

fn membership_advice(team: &str, principal: &str) -> String {
    if principal.starts_with(names::JOB) {
        return format!(
            "the token of this task has no permissions in the team '{team}': use a member's login"
        );
    }
    format!(
        "you are not a member of the team '{team}': ask one of its administrators to run 'caprock \
         team add {team} {principal}'"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selection(name: &str, is_named: bool) -> Selection {
        let team = |name: &str, role: &str| Team {
            name: name.to_owned(),
            roles: vec![role.to_owned()],
            ..Team::default()
        };
        Selection {
            visible: vec![team("shop", "eng/shop"), team("blog", "blog")],
            ..Selection::of_name(name, is_named)
        }
    }

    #[test]
    fn role_defaults_to_the_first_of_the_team_and_must_belong_to_a_named_team() {
        let role = |name, is_named, given| selection(name, is_named).role(given).ok();
        let some = |role: &str| Some(Some(role.to_owned()));
        assert_eq!(role("shop", false, None), some("eng/shop"));
        assert_eq!(role("default", true, None), Some(None));
        assert_eq!(role("shop", true, Some("eng/shop/a")), some("eng/shop/a"));
        assert_eq!(role("shop", false, Some("blog")), some("blog"));
        assert_eq!(role("shop", true, Some("blog")), None);
        assert_eq!(role("default", true, Some("blog")), None);
        assert_eq!(role("hidden", true, None), None);
    }

    #[test]
    fn job_is_not_advised_to_become_a_member() {
        assert!(membership_advice("blog", "ann").contains("team add blog ann"));
        assert!(!membership_advice("blog", "job:flow@shop").contains("team add"));
    }

    #[test]
    fn only_a_named_team_is_sent() {
        assert_eq!(selection("shop", false).add_to("/jobs"), "/jobs");
        let path = selection("default", true).add_to("/jobs?all");
        assert_eq!(path, "/jobs?all&team=default");
    }
}
