//! The JSON API behind `caprock team`.
//!
//! | | |
//! |---|---|
//! | `GET /teams` | the teams that the caller may see, and the one in which it acts |
//! | `POST /teams` | creates a team |
//! | `PUT /teams/NAME`, `DELETE /teams/NAME` | changes its roles and users, or deletes it |
//! | `PUT /teams/NAME/members/PRINCIPAL`, `DELETE` | adds or removes a member |

use caprock_auth::acl::{Action, Common, permissions_name, permissions_named};
use caprock_auth::policy::Denied;
use caprock_http::{Reply, path, reply};
use caprock_model::Role;
use caprock_model::team::{self, Team, Teams};
use caprock_process::clock;
use caprock_proto::caprock::registry::change_team::Change;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{ChangeTeam, TeamMember, TeamSettings};
use caprock_registry::TEAMS_REVISION;
use http::request::Parts;
use http::{Method, StatusCode};
use percent_encoding::percent_decode_str;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::access::selection::check_exists;
use crate::audit::{self, Requester};
use crate::jobs::JobContext;

type Answered<T> = Result<T, Box<Reply>>;

/// The settings of a team. An update replaces both lists.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "TeamSettings")]
pub(crate) struct Settings {
    /// The name. Only a creation needs it.
    name: String,
    /// The roles that the team's work may use. The first is the default.
    roles: Vec<String>,
    /// The users that the team's tasks may run as. The first is the default.
    users: Vec<String>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Membership {
    /// The default is `submitter`.
    #[schemars(extend("enum" = ["viewer", "submitter", "admin", null]))]
    permissions: Option<String>,
}

/// The teams that the caller may see.
#[derive(Serialize, JsonSchema)]
pub(crate) struct TeamList<'a> {
    /// The team in which the request acts.
    current: &'a str,
    /// Whether the ACLs keep anonymous callers from running tasks.
    enforced: bool,
    teams: Vec<Row<'a>>,
    sees_all_tasks: bool,
    sees_all_roles: bool,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Team")]
struct Row<'a> {
    name: &'a str,
    roles: &'a [String],
    users: &'a [String],
    members: Vec<Member<'a>>,
    /// The caller's permissions, if it is a member.
    permissions: Option<&'a str>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TeamMember")]
struct Member<'a> {
    principal: &'a str,
    /// `viewer`, `submitter` or `admin`.
    permissions: &'a str,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ChangedTeam")]
pub(crate) struct Changed {
    name: String,
    /// A risk of the team's new settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

pub(crate) async fn handle(
    master: &JobContext,
    principal: Option<&str>,
    parts: &Parts,
    body: &[u8],
) -> Answered<Reply> {
    let acls = master.acls.common();
    let answer = if matches!(parts.method, Method::GET | Method::HEAD) {
        let selection = master.acls.selected_team(principal, parts)?;
        list(&acls, principal, selection.team())
    } else {
        let call = parse(parts, body)?;
        authorize(&acls, principal, &call)?;
        change(master, &acls, principal, call).await?
    };
    Ok(reply::json(&parts.headers, None, answer))
}

fn encode(answer: &impl Serialize) -> String {
    serde_json::to_string(answer).expect("the answers are plain data")
}

fn refuse(status: StatusCode, text: impl Into<String>) -> Box<Reply> {
    Box::new(reply::text(status, text.into()))
}

/// Returns whether the ACL file lets a principal work in the default team without being a member.
pub(crate) fn is_in_file(acls: &Common, principal: Option<&str>) -> bool {
    acls.file_allows(Action::ViewFrameworks, principal, None, principal)
}

fn list(acls: &Common, principal: Option<&str>, current: Option<&str>) -> String {
    let unchanged = Team {
        name: team::DEFAULT.to_owned(),
        ..Team::default()
    };
    let default = acls.teams().get(None).unwrap_or(&unchanged);
    let row = |team| row(acls, team, principal);
    let default = match acls.may_view_team(principal, default) {
        true => Some(row(default)),
        false => is_in_file(acls, principal).then(|| row(&unchanged)),
    };
    let others = acls.teams().iter().filter(|it| it.name != team::DEFAULT);
    let others = others.filter(|team| acls.may_view_team(principal, team));
    let teams = default.into_iter().chain(others.map(row)).collect();
    encode(&TeamList {
        current: current.unwrap_or(team::DEFAULT),
        enforced: !acls.allows_all(Action::RunTasks, None),
        teams,
        sees_all_tasks: acls.allows_all(Action::ViewTasks, principal),
        sees_all_roles: acls.allows_all(Action::ViewRoles, principal),
    })
}

fn row<'a>(acls: &Common, team: &'a Team, caller: Option<&str>) -> Row<'a> {
    let members = team.members.iter().map(|(principal, permissions)| Member {
        principal,
        permissions: permissions_name(*permissions),
    });
    let own = acls.permissions_in(team, caller);
    Row {
        name: &team.name,
        roles: &team.roles,
        users: &team.users,
        members: members.collect(),
        permissions: own.map(permissions_name),
    }
}

fn parse(parts: &Parts, body: &[u8]) -> Answered<ChangeTeam> {
    let bad = |text: String| refuse(StatusCode::BAD_REQUEST, text);
    let normal = path::normalize(parts.uri.path(), "master").unwrap_or_default();
    let decode = |segment| percent_decode_str(segment).decode_utf8_lossy().into_owned();
    let segments: Vec<String> = normal.splitn(5, '/').skip(2).map(decode).collect();
    let settings = |example| {
        let Settings { name, roles, users } = json_body(body, example)?;
        Answered::Ok((name, TeamSettings { roles, users }))
    };
    let (name, change) = match (&parts.method, &segments[..]) {
        (&Method::POST, []) => {
            let (name, settings) = settings(r#"{"name": "shop", "users": ["www-data"]}"#)?;
            (name, Change::Create(settings))
        }
        (&Method::PUT, [name]) => {
            let (other, settings) = settings(r#"{"roles": ["shop"], "users": ["www-data"]}"#)?;
            if !other.is_empty() && other != *name {
                return Err(bad("A team cannot be renamed: create another".to_owned()));
            }
            (name.clone(), Change::Update(settings))
        }
        (&Method::DELETE, [name]) => (name.clone(), Change::Delete(true)),
        (&Method::PUT, [name, members, principal]) if members == "members" => {
            let wanted: Membership = json_body(body, r#"{"permissions": "submitter"}"#)?;
            let wanted = wanted.permissions.as_deref().unwrap_or("submitter");
            let permissions = permissions_named(wanted).ok_or_else(|| {
                bad(format!(
                    "Unknown permissions '{wanted}': use viewer, submitter or admin"
                ))
            })?;
            let member = TeamMember {
                principal: principal.clone(),
                permissions: permissions as i32,
            };
            (name.clone(), Change::PutMember(member))
        }
        (&Method::DELETE, [name, members, principal]) if members == "members" => {
            (name.clone(), Change::RemoveMember(principal.clone()))
        }
        _ => {
            let text = "Expecting /teams/NAME or /teams/NAME/members/PRINCIPAL";
            return Err(bad(text.to_owned()));
        }
    };
    team::check_name(&name).map_err(|error| bad(error.0))?;
    let change = Some(change);
    Ok(ChangeTeam { name, change })
}

fn json_body<T: DeserializeOwned + Default>(body: &[u8], example: &str) -> Answered<T> {
    if body.is_empty() {
        return Ok(T::default());
    }
    serde_json::from_slice(body).map_err(|error| {
        let text = format!("Expecting {example}: {error}");
        refuse(StatusCode::BAD_REQUEST, text)
    })
}

fn authorize(acls: &Common, principal: Option<&str>, call: &ChangeTeam) -> Answered<()> {
    let denied = Denied::new(principal, Action::ManageTeams);
    match &call.change {
        // Nobody is asked before being added, so everyone may leave.
        Some(Change::RemoveMember(member)) if principal == Some(member) => Ok(()),
        Some(Change::PutMember(_) | Change::RemoveMember(_)) => {
            let is_allowed = acls.may_manage_members(principal, team::stored(&call.name));
            is_allowed.then_some(()).ok_or_else(|| {
                let name = &call.name;
                let text = format!("{denied}, or for the permissions 'admin' in the team '{name}'");
                refuse(StatusCode::FORBIDDEN, text)
            })
        }
        _ if acls.allows(Action::ManageTeams, principal, None) => Ok(()),
        _ => Err(denied.into()),
    }
}

async fn change(
    master: &JobContext,
    acls: &Common,
    principal: Option<&str>,
    call: ChangeTeam,
) -> Answered<String> {
    if master.store.common_revision() < TEAMS_REVISION {
        let text = "A master runs an older release that does not support teams: try again when \
                    all masters are upgraded";
        return Err(refuse(StatusCode::CONFLICT, text));
    }
    let answer = encode(&Changed {
        name: call.name.clone(),
        warning: check(master, acls.teams(), &call).await?,
    });
    let mut entry = caprock_registry::entry(clock::now(), Command::ChangeTeam(call));
    principal
        .unwrap_or_default()
        .clone_into(&mut entry.principal);
    let requester = Requester::current();
    requester.stamp(&mut entry);
    if let Some(claim) = requester.claim() {
        claim.bind(&mut entry, &answer);
    }
    let proposed = master.store.propose(audit::encode(&master.store, entry));
    let applied = proposed.await.map_err(|error| {
        let text = format!("Cannot change the team: {error}");
        refuse(StatusCode::SERVICE_UNAVAILABLE, text)
    })?;
    match applied.outcome.rejection() {
        Some(text) => Err(refuse(StatusCode::CONFLICT, text)),
        None => Ok(answer),
    }
}

/// Checks a change before it enters the log, and returns a warning about its result.
async fn check(master: &JobContext, teams: &Teams, call: &ChangeTeam) -> Answered<Option<String>> {
    let (name, mut after) = (team::stored(&call.name), teams.clone());
    let is_creation = matches!(call.change, Some(Change::Create(_)));
    if !is_creation {
        check_exists(teams, name)?;
    }
    after.apply(call).map_err(|error| {
        let status = match call.change {
            Some(Change::RemoveMember(_)) => StatusCode::NOT_FOUND,
            _ if is_creation && teams.get(name).is_some() => StatusCode::CONFLICT,
            _ => StatusCode::BAD_REQUEST,
        };
        refuse(status, error.0)
    })?;
    let Some(team) = after.get(name) else {
        return check_no_jobs(master, &call.name).await.map(|()| None);
    };
    if !matches!(call.change, Some(Change::Create(_) | Change::Update(_))) {
        return Ok(None);
    }
    let allowed = master.config.roles.as_ref();
    let is_unknown = |role: &&String| allowed.is_some_and(|all| !all.contains(role));
    if let Some(role) = team.roles.iter().find(is_unknown) {
        let text = format!("the masters' --roles do not allow the role '{role}'");
        return Err(refuse(StatusCode::BAD_REQUEST, text));
    }
    let warnings = [
        warning_about_quota(master, team),
        warning_about_users(team, &after),
    ];
    let warnings: Vec<String> = warnings.into_iter().flatten().collect();
    Ok((!warnings.is_empty()).then(|| warnings.join("; ")))
}

/// A quota limits one top-level role, so a team could leave it through another.
fn warning_about_quota(master: &JobContext, team: &Team) -> Option<String> {
    let registry = master.published.registry();
    let has_quota = |role: &&String| {
        let top = Role::from(Role::from(role.as_str()).top_level());
        registry.quota(&top).is_some()
    };
    team.roles.iter().find(has_quota)?;
    let free = team.roles.iter().find(|role| !has_quota(role))?;
    Some(format!(
        "the role '{free}' has no quota, so the team's use of it is not limited: set one with \
         'caprock quota set'"
    ))
}

/// The operating system does not separate tasks that run as one user, or as root.
fn warning_about_users(team: &Team, teams: &Teams) -> Option<String> {
    if team.users.iter().any(|it| it == "root" || it == "0") {
        let text = "tasks that run as root can read and change everything on their agents, \
                    including the tasks of other teams";
        return Some(text.to_owned());
    }
    let mut others = teams.iter().filter(|other| other.name != team.name);
    others.find_map(|other| {
        let user = team.users.iter().find(|it| other.users.contains(it))?;
        Some(format!(
            "the team '{}' has the user '{user}' too: on an agent, tasks without an image can read \
             the files of other tasks of their user",
            other.name
        ))
    })
}

async fn check_no_jobs(master: &JobContext, name: &str) -> Answered<()> {
    let team = name.to_owned();
    let job = (master.jobs).ask(move |jobs, _| jobs.unfinished_of_team(&team), |_| None);
    let job = job.await.ok_or_else(|| {
        let text = "The job runner is not ready: try again";
        refuse(StatusCode::SERVICE_UNAVAILABLE, text)
    })?;
    job.map_or(Ok(()), |job| {
        let text = format!("the team '{name}' still has the unfinished job {job}: cancel it first");
        Err(refuse(StatusCode::CONFLICT, text))
    })
}
