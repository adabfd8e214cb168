//! Finds the team in which a request acts.

use caprock_http::problem::{self, ErrorCode};
use caprock_http::{Reply, reply};
use caprock_model::team::{self, Teams};
use http::StatusCode;

use crate::Caller;

/// The team in which names are resolved and objects are created.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    team: Option<String>,
    is_explicit: bool,
}

impl Selection {
    /// Returns the team. `None` is the default team.
    pub fn team(&self) -> Option<&str> {
        self.team.as_deref()
    }

    /// Returns whether the request names the team.
    pub fn is_explicit(&self) -> bool {
        self.is_explicit
    }

    /// Returns whether a list includes the objects of a team.
    pub fn lists(&self, team: Option<&str>) -> bool {
        !self.is_explicit || self.team() == team
    }

    /// Returns the qualified name that the caller means.
    pub fn resolve(&self, name: &str) -> String {
        team::resolve(name, self.team())
    }
}

impl Caller {
    /// Returns the team in the query parameter `team`, or else the caller's usual team. A selection
    /// grants nothing: each object is still authorized by its own team.
    ///
    /// # Errors
    /// Returns a 404 response if the team does not exist.
    pub fn selection(&self) -> Result<Selection, Box<Reply>> {
        let team = match &self.named_team {
            Some(name) => team::stored(name),
            None => self.rules().usual_team(self.principal()),
        };
        check_exists(self.teams(), team)?;
        Ok(Selection {
            team: team.map(str::to_owned),
            is_explicit: self.named_team.is_some(),
        })
    }
}

/// Responds with 404 unless the team exists.
pub fn check_exists(teams: &Teams, team: Option<&str>) -> Result<(), Box<Reply>> {
    match team.filter(|_| teams.get(team).is_none()) {
        Some(name) => {
            let unknown = reply::text(StatusCode::NOT_FOUND, Teams::unknown(name).0);
            Err(Box::new(problem::mark(ErrorCode::TeamNotFound, unknown)))
        }
        None => Ok(()),
    }
}
