//! The JSON API behind `caprock team`.

mod settings;

use std::sync::Arc;

use caprock_auth::acl::{Action, permissions_name, permissions_named};
use caprock_http::{Reply, reply};
use caprock_jobs::api::Precondition;
use caprock_master_access::{Approved, Caller, Selection, check_exists, members};
use caprock_master_api::NO_LEADER;
use caprock_master_api::responses::teams::ShownPolicy;
use caprock_master_state::audit::{self, Requester};
use caprock_master_state::machine::Leading;
use caprock_model::Role;
use caprock_model::team::{self, Permissions, Team, Teams};
use caprock_process::clock;
use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::change_team::Change;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{ChangeTeam, TeamMember};
use caprock_raft_store::LeadershipId;
use caprock_registry::request_digest;
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::{
    self, Body, Condition, FromRef, Input, Json, MayCreate, NoQuery, OptionalBody, Path, Query,
};
use crate::jobs::JobContext;
use settings::Settings;

type Answered<T> = Result<T, Box<Reply>>;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Membership {
    /// By default, a member keeps its permissions, and a new one is a `submitter`.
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
    /// The value of `If-Match` for a change of the team or of its members.
    revision: String,
    #[serde(flatten)]
    policy: ShownPolicy,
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
    /// A risk of the team's new settings, or why a change of a member may have no effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
    /// The groups through which a removed person is still a member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    still_member_through: Vec<String>,
    /// The permissions that the member had before the request, unless it is new.
    #[serde(skip_serializing_if = "Option::is_none")]
    previous_permissions: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct TeamName {
    /// The name of the team.
    team: String,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct MemberName {
    /// The name of the team.
    team: String,
    /// The principal of the member.
    principal: String,
}

/// Lets one change of teams run at a time, so that its checks still hold when it is applied.
#[derive(Debug, Default)]
pub struct TeamChanges(tokio::sync::Mutex<()>);

/// A caller who asks for a change.
pub(crate) struct Editor {
    master: Arc<JobContext>,
    changes: Arc<TeamChanges>,
    caller: Caller,
    /// Whether a new team may take the name of a deleted one whose work is remembered.
    inherits: bool,
    /// Whether an existing member keeps its permissions, because the request names none.
    keeps_permissions: bool,
}

impl<S> Input<S> for Editor
where
    Arc<JobContext>: FromRef<S>,
    Arc<TeamChanges>: FromRef<S>,
{
    const HAS_CALLER: bool = true;

    fn extract(state: &S, request: &Arc<api::Request>) -> Answered<Self> {
        Ok(Self {
            master: FromRef::from_ref(state),
            changes: FromRef::from_ref(state),
            caller: Caller::extract(state, request)?,
            inherits: false,
            keeps_permissions: false,
        })
    }
}

impl Editor {
    async fn apply(
        self,
        name: String,
        wanted: Change,
        condition: &Condition,
    ) -> Answered<Json<Changed>> {
        team::check_name(&name).map_err(|error| reply::bad_request(error.0))?;
        let mut call = ChangeTeam {
            name,
            change: Some(wanted),
        };
        let master = &*self.master;
        let _only_change = self.changes.0.lock().await;
        let leadership = master.store.current_leadership().serving();
        let leadership =
            leadership.ok_or_else(|| refuse(StatusCode::SERVICE_UNAVAILABLE, NO_LEADER))?;
        let caller = self.caller.current();
        members::respell(caller.teams(), &mut call);
        if self.keeps_permissions
            && let Some(present) = present_permissions(caller.teams(), &call)
            && let Some(Change::PutMember(member)) = &mut call.change
        {
            member.permissions = present as i32;
        }
        let call = caller.approve_team(call)?;
        check_condition(caller.teams(), &call, condition)?;
        let is_new = caller.teams().get(Some(&call.name)).is_none();
        if is_new && matches!(call.change, Some(Change::Create(_))) && !self.inherits {
            check_nothing_left(master, &call).await?;
        }
        change(master, caller.teams(), call, leadership).await
    }
}

pub(crate) async fn list(
    caller: Caller,
    selection: Selection,
) -> Answered<Json<TeamList<'static>>> {
    Ok(visible(&caller, selection.team()))
}

pub(crate) async fn create(
    mut editor: Editor,
    _: Query<NoQuery>,
    MayCreate(condition): MayCreate,
    body: Body<Settings>,
) -> Answered<Json<Changed>> {
    let settings = body
        .or_empty()
        .expecting(r#"{"name": "shop", "users": ["www-data"]}"#)?;
    let name = settings.name.clone();
    editor.inherits = settings.inherit;
    editor
        .apply(name, Change::Create(settings.into_creation()), &condition)
        .await
}

pub(crate) async fn update(
    editor: Editor,
    _: Query<NoQuery>,
    Path(TeamName { team }): Path<TeamName>,
    condition: Condition,
    body: Body<Settings>,
) -> Answered<Json<Changed>> {
    check_path(&team)?;
    let settings = body
        .or_empty()
        .expecting(r#"{"roles": ["shop"], "users": ["www-data"]}"#)?;
    if !settings.name.is_empty() && settings.name != team {
        return Err(reply::bad_request("A team cannot be renamed: create another").into());
    }
    editor
        .apply(team, Change::Update(settings.into_update()), &condition)
        .await
}

pub(crate) async fn delete(
    editor: Editor,
    _: Query<NoQuery>,
    Path(TeamName { team }): Path<TeamName>,
    condition: Condition,
) -> Answered<Json<Changed>> {
    check_path(&team)?;
    editor.apply(team, Change::Delete(true), &condition).await
}

pub(crate) async fn set_member(
    mut editor: Editor,
    _: Query<NoQuery>,
    Path(MemberName { team, principal }): Path<MemberName>,
    MayCreate(condition): MayCreate,
    body: OptionalBody<Membership>,
) -> Answered<Json<Changed>> {
    let wanted = body.expecting(r#"{"permissions": "submitter"}"#)?;
    editor.keeps_permissions = wanted.permissions.is_none();
    let wanted = wanted.permissions.as_deref().unwrap_or("submitter");
    let permissions = permissions_named(wanted).ok_or_else(|| {
        reply::bad_request(format!(
            "Unknown permissions '{wanted}': use viewer, submitter or admin"
        ))
    })?;
    let member = TeamMember {
        principal,
        permissions: permissions as i32,
    };
    editor
        .apply(team, Change::PutMember(member), &condition)
        .await
}

pub(crate) async fn remove_member(
    editor: Editor,
    _: Query<NoQuery>,
    Path(MemberName { team, principal }): Path<MemberName>,
    condition: Condition,
) -> Answered<Json<Changed>> {
    editor
        .apply(team, Change::RemoveMember(principal), &condition)
        .await
}

/// Returns the permissions with which a team lists the member that a change concerns.
fn present_permissions(teams: &Teams, call: &ChangeTeam) -> Option<Permissions> {
    match call.change.as_ref()? {
        Change::PutMember(TeamMember { principal, .. }) | Change::RemoveMember(principal) => {
            teams.permissions(team::stored(&call.name), principal)
        }
        _ => None,
    }
}

/// Rejects a path below that of a team.
fn check_path(team: &str) -> Answered<()> {
    let text = "Expecting /teams/NAME or /teams/NAME/members/PRINCIPAL";
    match team.contains('/') {
        true => Err(reply::bad_request(text).into()),
        false => Ok(()),
    }
}

/// Identifies the settings and the members of a team.
fn revision(team: &Team) -> String {
    let digest = request_digest(&[&team.to_record().to_protobuf()[..]]);
    format!("{:x}", digest.slice(..8))
}

fn unchanged_default() -> Team {
    Team {
        name: team::DEFAULT.to_owned(),
        ..Team::default()
    }
}

/// Evaluates a condition. For a member, `*` asks whether the member exists.
fn check_condition(teams: &Teams, call: &ChangeTeam, condition: &Condition) -> Answered<()> {
    let (name, default) = (team::stored(&call.name), unchanged_default());
    let team = match teams.get(name) {
        Some(team) => Some(team),
        None => name.is_none().then_some(&default),
    };
    let (team, object) = match (&call.change, &condition.0) {
        (
            Some(Change::PutMember(TeamMember { principal, .. }) | Change::RemoveMember(principal)),
            Precondition::Exists | Precondition::Absent,
        ) => (
            team.filter(|it| it.members.contains_key(principal)),
            format!("the member '{principal}'"),
        ),
        _ => (team, format!("the team '{}'", call.name)),
    };
    condition.check(&object, team.map(revision).as_deref())
}

fn refuse(status: StatusCode, text: impl Into<String>) -> Box<Reply> {
    Box::new(reply::text(status, text.into()))
}

fn visible(caller: &Caller, current: Option<&str>) -> Json<TeamList<'static>> {
    let unchanged = unchanged_default();
    let default = caller.teams().get(None).unwrap_or(&unchanged);
    let row = |team| row(caller, team);
    let default = match caller.sees_team(default) {
        true => Some(row(default)),
        false => caller.is_in_file().then(|| row(&unchanged)),
    };
    let others = caller.visible_teams();
    let teams = default.into_iter().chain(others.map(row)).collect();
    Json::of(&TeamList {
        current: current.unwrap_or(team::DEFAULT),
        enforced: caller.is_enforced(),
        teams,
        sees_all_tasks: caller.allows_all(Action::ViewTasks),
        sees_all_roles: caller.allows_all(Action::ViewRoles),
    })
}

fn row<'a>(caller: &Caller, team: &'a Team) -> Row<'a> {
    let members = team.members.iter().map(|(principal, permissions)| Member {
        principal,
        permissions: permissions_name(*permissions),
    });
    let own = caller.rules().permissions_in(team, caller.principal());
    Row {
        name: &team.name,
        roles: &team.roles,
        users: &team.users,
        members: members.collect(),
        permissions: own.map(permissions_name),
        revision: revision(team),
        policy: ShownPolicy::of(caller.teams(), team),
    }
}

async fn change(
    master: &JobContext,
    teams: &Teams,
    call: Approved<ChangeTeam>,
    leadership: LeadershipId,
) -> Answered<Json<Changed>> {
    let mut entry = caprock_registry::entry(clock::now(), Command::ChangeTeam((*call).clone()));
    let review = members::review(&master.access, teams, &call);
    if let (Some(Change::RemoveMember(name)), Some(warning)) = (&call.change, &review.warning)
        && teams.permissions(team::stored(&call.name), name).is_none()
    {
        let text = format!("the team does not list this name, but {warning}");
        return Err(refuse(StatusCode::NOT_FOUND, text));
    }
    let answer = Json::of(&Changed {
        name: call.name.clone(),
        warning: check(master, teams, &call).await?.or(review.warning),
        still_member_through: review.through,
        previous_permissions: present_permissions(teams, &call)
            .map(|it| permissions_name(it).to_owned()),
    });
    let (principal, _) = call.into_parts();
    entry.principal = principal.unwrap_or_default();
    let requester = Requester::current();
    requester.stamp(&mut entry);
    if let Some(claim) = requester.claim() {
        claim.bind(&mut entry, answer.text());
    }
    let proposed = master
        .store
        .propose_in(leadership, audit::encode(&master.store, entry));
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
async fn check(
    master: &JobContext,
    teams: &Teams,
    call: &Approved<ChangeTeam>,
) -> Answered<Option<String>> {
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
        return check_no_jobs(master, call).await.map(|()| None);
    };
    if !matches!(call.change, Some(Change::Create(_) | Change::Update(_))) {
        return Ok(None);
    }
    let is_assigned = |it: &Team| !it.policy.hosts.is_empty() || !it.policy.ports.is_empty();
    if after.iter().any(is_assigned) {
        check_not_displaced(master, call, after.clone()).await?;
    }
    let config = master.published.config();
    let allowed = config.roles.as_ref();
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

fn not_ready() -> Box<Reply> {
    let text = "The job runner is not ready: try again";
    refuse(StatusCode::SERVICE_UNAVAILABLE, text)
}

/// Checks that no job uses a host name or a port that would belong to another team.
async fn check_not_displaced(
    master: &JobContext,
    call: &Approved<ChangeTeam>,
    after: Teams,
) -> Answered<()> {
    let displaced = master.jobs.job_displaced_by(call, after).await;
    displaced.ok_or_else(not_ready)?.map_or(Ok(()), |(id, name, used)| {
        let text = format!(
            "job {id} ({name}) uses the {used}, which would belong to another team: move the job \
             with 'caprock job move', or cancel it"
        );
        Err(refuse(StatusCode::CONFLICT, text))
    })
}

/// Checks that a new team could not read what a deleted team of its name has left.
async fn check_nothing_left(master: &JobContext, call: &Approved<ChangeTeam>) -> Answered<()> {
    // A team with unfinished jobs was not deleted, but lost in a restore.
    let unfinished = master.jobs.job_of_team(call).await;
    if unfinished.ok_or_else(not_ready)?.is_some() {
        return Ok(());
    }
    let has_jobs = master
        .jobs
        .remembers_team(call)
        .await
        .ok_or_else(not_ready)?;
    let (name, registry) = (call.name.as_str(), master.published.registry());
    let mut frameworks = registry.completed_frameworks();
    let has_frameworks = frameworks.any(|it| team::of_framework(&it.info) == Some(name));
    let mut records = registry.audit_records();
    let has_records = records.any(|it| crate::audit::is_about_work_of(it, name));
    if !has_jobs && !has_frameworks && !has_records {
        return Ok(());
    }
    let text = format!(
        "a deleted team had the name '{name}', and a new one could read its jobs, their output, \
         its usage and audit records: choose another name or, for the same people, add --inherit"
    );
    Err(refuse(StatusCode::CONFLICT, text))
}

async fn check_no_jobs(master: &JobContext, call: &Approved<ChangeTeam>) -> Answered<()> {
    let (name, job) = (&call.name, master.jobs.job_of_team(call));
    let job = job.await.ok_or_else(not_ready)?;
    job.map_or(Ok(()), |job| {
        let text = format!("the team '{name}' still has the unfinished job {job}: cancel it first");
        Err(refuse(StatusCode::CONFLICT, text))
    })
}
