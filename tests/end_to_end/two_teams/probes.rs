//! The requests for each row, and the responses that strangers and the owner must get.

mod cluster;
mod containers;
mod frameworks;
mod jobs;
mod lists;
mod resources;

use super::client::{Caller, Request};
use super::objects::Team;
use super::world::World;
use crate::access_table::page::Row;

/// The response to a caller outside the team. None may show the team's objects.
#[derive(Debug, Clone, Copy)]
pub enum Stranger {
    /// The request concerns no team's objects.
    Any,
    /// 200 without the team's objects, or a refusal.
    Filtered,
    /// 403 or 404.
    Refused,
    /// A refusal, or 400 or 409, because a reference in the body is invalid for this caller.
    Rejected,
    /// 403.
    Forbidden,
    /// 401 or 403, because the row takes no user's credentials.
    Unauthenticated,
    /// 202, because the protocol has no responses. The snapshot shows that nothing has changed.
    Ignored,
}

/// The response to the team's administrator.
#[derive(Debug, Clone, Copy)]
pub enum Owner {
    /// A success that shows the team's marker or one of its IDs.
    Sees,
    Succeeds,
    /// A success, or 400 or 409 because the action does not apply to the object's kind or state.
    Reaches,
    /// The team has no more rights than a stranger.
    LikeStranger,
}

/// The order of requests. The owner's succeed, so those that need an object precede its removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Read,
    Use,
    Kill,
    Change,
    Remove,
}

#[derive(Debug)]
pub struct Probe {
    pub request: Request,
    pub stranger: Stranger,
    pub owner: Owner,
    pub stage: Stage,
    /// Whether the row lists teams or roles, so that the team's name counts as its marker.
    pub is_about_name: bool,
}

impl Probe {
    fn new(request: Request, stranger: Stranger, owner: Owner) -> Self {
        Self {
            request,
            stranger,
            owner,
            stage: Stage::Read,
            is_about_name: false,
        }
    }

    /// A list that has the team's objects only for the team.
    fn list(request: Request) -> Self {
        Self::new(request, Stranger::Filtered, Owner::Sees)
    }

    /// A summary that may omit the team's objects for everyone.
    fn summary(request: Request) -> Self {
        Self::new(request, Stranger::Filtered, Owner::Succeeds)
    }

    /// A read of one object.
    fn show(request: Request) -> Self {
        Self::new(request, Stranger::Refused, Owner::Sees)
    }

    /// An action on one object.
    fn act(request: Request) -> Self {
        Self::new(request, Stranger::Refused, Owner::Succeeds)
    }

    /// A request that only the cluster's administrators may send.
    fn reserved(request: Request) -> Self {
        Self::new(request, Stranger::Forbidden, Owner::LikeStranger)
    }

    fn at(self, stage: Stage) -> Self {
        Self { stage, ..self }
    }

    /// Allows the owner's request to fail for the object's kind or state, unless it `applies`.
    fn applies(self, applies: bool) -> Self {
        let owner = if applies { self.owner } else { Owner::Reaches };
        Self { owner, ..self }
    }
}

/// Who sends the requests, and at which team.
pub struct Aim<'a> {
    world: &'a World,
    principal: &'a str,
    /// The caller's own team, if any.
    own: Option<&'a Team>,
    team: &'a Team,
}

impl<'a> Aim<'a> {
    pub fn new(world: &'a World, caller: &Caller, team: &'a Team) -> Self {
        Self {
            world,
            principal: caller.name,
            own: world.teams.iter().find(|it| it.admin == caller.name),
            team,
        }
    }

    /// Returns a role that the caller may use.
    fn own_role(&self) -> &str {
        self.own.map_or("jobs", |team| team.name)
    }

    /// Returns the two ways to name an object of the team in a path, each with its query.
    fn names(&self, name: &str) -> [(String, String); 2] {
        let team = self.team.name;
        [
            (format!("{name}@{team}"), String::new()),
            (name.to_owned(), format!("?team={team}")),
        ]
    }
}

/// A row, in the form that the samples match.
#[derive(Debug, Clone, Copy)]
enum Key<'a> {
    /// A route of a master or a gateway, with its method.
    Route(&'a str),
    Call(&'a str),
    Grpc(&'a str),
    Message(&'a str),
    MesosAgentMessage(&'a str),
    AgentRoute(&'a str),
    AgentCall(&'a str),
    AgentMessage(&'a str),
}

/// Returns the requests for a row. There are none for a row that this test does not know.
pub fn of(row: &Row, aim: &Aim<'_>) -> Vec<Probe> {
    let name = row.name.as_str();
    let key = match row.section.as_str() {
        "Master routes" | "Gateway routes" => Key::Route(name),
        "Master calls" => Key::Call(name),
        "Master gRPC methods" => Key::Grpc(name),
        "Master messages" => Key::Message(name),
        "Messages of Mesos agents" => Key::MesosAgentMessage(name),
        "Agent routes" => Key::AgentRoute(name),
        "Agent calls" => Key::AgentCall(name),
        "Agent messages" => Key::AgentMessage(name),
        _ => return Vec::new(),
    };
    let kinds = [
        lists::of,
        jobs::of,
        frameworks::of,
        resources::of,
        containers::of,
    ];
    let of_objects = kinds.into_iter().flat_map(|of| of(key, aim));
    of_objects.chain(cluster::of(key, row, aim)).collect()
}
