//! `caprock team`: creates teams, and manages their members.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use caprock_auth::names;
use caprock_client::ClientError;
use caprock_jobs::spec::Span;
use caprock_master_api::responses::allocation::{Amounts, RoleQuota};
use caprock_model::team::DEFAULT;
use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::allocation::{self, describe, describe_quota};
use super::interaction::confirm_on_terminal;
use super::job::Client;
use super::lookup;
use crate::cli::{QueryFlags, Setting, TeamCommand, TeamFlags, TeamMembers, TeamSettings};
use crate::output::{self, Fact, Format, Row, visible};
use crate::teams::{self, Listing, Member, Team};
use crate::{block_on, connection};

pub fn run(flags: &TeamFlags) -> anyhow::Result<ExitCode> {
    block_on(Box::pin(act(&flags.command)))?
}

async fn act(command: &TeamCommand) -> anyhow::Result<ExitCode> {
    match command {
        TeamCommand::Create { settings, inherit } => create(settings, *inherit).await?,
        TeamCommand::Update { settings, clear } => {
            let (team, query) = (&settings.team, &settings.query);
            let body = body_of(settings, clear)?;
            let before = listing(query).await?;
            let path = format!("/teams/{team}");
            send(query, Method::PUT, &path, Some(&body)).await?;
            if body.get("relaxed").is_some() {
                warn_of_new_process_ids(query, team, &before).await;
            }
            report(query, team, "updated")?;
        }
        TeamCommand::Delete {
            team,
            confirmation,
            query,
        } => {
            listing(query).await?;
            let action = format!("delete the team {team} and end its memberships");
            confirm_on_terminal(confirmation.yes, &action)?;
            send(query, Method::DELETE, &format!("/teams/{team}"), None).await?;
            report(query, team, "deleted")?;
        }
        TeamCommand::List(query) => list(query).await?,
        TeamCommand::Show { team, query } => show(team, query).await?,
        TeamCommand::Add {
            members,
            permissions,
        } => return change_members(members, Some(json!({ "permissions": permissions }))).await,
        TeamCommand::Remove(members) => return change_members(members, None).await,
    }
    Ok(ExitCode::SUCCESS)
}

/// Fetches the teams, and warns if they restrict nobody.
async fn listing(query: &QueryFlags) -> anyhow::Result<Listing> {
    let listing = Listing::fetch(&lookup::operator(&query.target)).await?;
    if !listing.enforced {
        eprintln!(
            "warning: teams only separate names and roles, because everyone may do everything in \
             this cluster: run `caprock cluster close`, or restrict its ACLs; see {}",
            caprock_process::manual::locate("docs/operating/security.md")
        );
    }
    Ok(listing)
}

/// Warns if an update has moved the team's new tasks into or out of its PID namespace.
async fn warn_of_new_process_ids(query: &QueryFlags, team: &str, before: &Listing) {
    let has_namespace = |listing: &Listing| {
        let parts = &listing.team(team)?.policy.confinement;
        Some(parts.iter().any(|it| it == "processes"))
    };
    // The update has succeeded, so an error here must not fail the command.
    if let Ok(after) = Listing::fetch(&lookup::operator(&query.target)).await
        && has_namespace(before) != has_namespace(&after)
    {
        eprintln!(
            "warning: new tasks of team {team} do not share process IDs with its running tasks, \
             so a PID file does not exclude them: stop a server such as PostgreSQL before its \
             replacement starts, for example with service.stop_first"
        );
    }
}

/// The leader's answer to a change.
#[derive(Deserialize)]
struct Changed {
    warning: Option<String>,
    /// The members of the team through which a removed person still belongs to it.
    #[serde(default)]
    still_member_through: Vec<String>,
    previous_permissions: Option<String>,
}

impl Changed {
    /// Returns the result and the description of adding a member with these permissions.
    fn of_addition(&self, wanted: Option<&str>) -> (&'static str, String) {
        match (self.previous_permissions.as_deref(), wanted) {
            (None, _) => (
                "added",
                format!("added as {}", wanted.unwrap_or("submitter")),
            ),
            (Some(old), Some(new)) if old != new => {
                ("changed", format!("changed from {old} to {new}"))
            }
            (Some(old), _) => ("unchanged", format!("already a member as {old}")),
        }
    }

    fn of_removal(&self) -> (&'static str, String) {
        if self.still_member_through.is_empty() {
            return ("removed", "removed".to_owned());
        }
        let through = self.still_member_through.join(", ");
        let text = format!("still a member through {}", visible(&through));
        ("still_member", text)
    }
}

/// Sends a change, and prints the leader's warning about it.
async fn send(
    query: &QueryFlags,
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> anyhow::Result<Changed> {
    let client = Client::for_cluster(&query.target);
    let body = body.map(Value::to_string).unwrap_or_default();
    let changed: Changed = client.send(method, path, body).await?;
    if let Some(warning) = &changed.warning {
        eprintln!("warning: {}", visible(warning));
    }
    Ok(changed)
}

fn report(query: &QueryFlags, team: &str, result: &str) -> anyhow::Result<()> {
    match query.output {
        Format::Json => output::print_one(&json!({"name": team, "result": result})),
        Format::Table => output::write_out(format!("team {team}: {result}\n").as_bytes()),
    }
}

/// Returns the body of a request with only the settings that the command names.
fn body_of(settings: &TeamSettings, clear: &[Setting]) -> anyhow::Result<Value> {
    let all = [
        ("roles", json!(settings.roles)),
        ("users", json!(settings.users)),
        ("hosts", json!(settings.hosts)),
        ("ports", json!(settings.ports)),
        ("default_time_limit", json!(settings.default_time_limit)),
        ("max_time_limit", json!(settings.max_time_limit)),
        ("relaxed", json!(settings.relax)),
        ("jobs_submit_jobs", json!(settings.jobs_submit_jobs)),
    ];
    let mut body = json!({});
    for (field, value) in all {
        let is_given = ![json!([]), Value::Null, json!(false)].contains(&value);
        let is_cleared = clear.iter().any(|it| json!(it) == field);
        ensure!(
            !(is_given && is_cleared),
            "the command both sets and clears '{field}': remove one of the flags"
        );
        if is_given || is_cleared {
            body[field] = value;
        }
    }
    Ok(body)
}

async fn create(settings: &TeamSettings, inherit: bool) -> anyhow::Result<()> {
    let (team, query) = (&settings.team, &settings.query);
    listing(query).await?;
    let mut body = body_of(settings, &[])?;
    body["name"] = team.as_str().into();
    if inherit {
        body["inherit"] = true.into();
    }
    send(query, Method::POST, "/teams", Some(&body)).await?;
    report(query, team, "created")?;
    if query.output == Format::Table {
        let user = visible(settings.users.first().unwrap_or(team));
        eprintln!(
            "Its jobs run as the user '{user}', which must exist on the agents. Add members with \
             'caprock team add {team} PRINCIPAL'."
        );
    }
    Ok(())
}

/// The result of a change to one member.
#[derive(Serialize)]
struct Outcome<'a> {
    team: &'a str,
    principal: &'a str,
    /// `added`, `changed`, `unchanged`, `removed`, `still_member` or `failed`.
    result: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Adds each member with the given request body, or removes it if there is none. A refusal for one
/// member does not stop the others.
async fn change_members(members: &TeamMembers, body: Option<Value>) -> anyhow::Result<ExitCode> {
    let (team, query) = (members.team.as_str(), &members.query);
    listing(query).await?;
    let permissions = body.as_ref().and_then(|it| it["permissions"].as_str());
    let method = body.as_ref().map_or(Method::DELETE, |_| Method::PUT);
    let (mut outcomes, mut is_unreachable) = (Vec::new(), false);
    for principal in &members.principals {
        let encoded = utf8_percent_encode(principal, NON_ALPHANUMERIC);
        let path = format!("/teams/{team}/members/{encoded}");
        let sent = match is_unreachable {
            true => Err(anyhow::anyhow!("not sent, because no master is available")),
            // The API accepts such a name with a warning, but it grants nothing.
            false if body.is_some() && principal.starts_with(names::JOB) => Err(anyhow::anyhow!(
                "a job cannot be a member; to let it act in its own team, see --jobs-submit-jobs \
                 of 'caprock team update'"
            )),
            false => send(query, method.clone(), &path, body.as_ref()).await,
        };
        let (result, text) = match &sent {
            Ok(changed) if body.is_some() => changed.of_addition(permissions),
            Ok(changed) => changed.of_removal(),
            Err(_) => ("failed", String::new()),
        };
        let error = sent.err().map(|error| {
            is_unreachable |= error.downcast_ref().is_some_and(ClientError::is_retryable);
            format!("{:#}", connection::explain(error))
        });
        let subject = format!("{} in team {team}", visible(principal));
        match &error {
            Some(error) => eprintln!("caprock: {subject}: {}", visible(error.trim_end())),
            None if query.output == Format::Table => {
                output::write_out(format!("{subject}: {text}\n").as_bytes())?;
            }
            None => {}
        }
        outcomes.push(Outcome {
            team,
            principal,
            result,
            error,
        });
    }
    if query.output == Format::Json {
        output::print_one(&outcomes)?;
    }
    Ok(match outcomes.iter().any(|it| it.error.is_some()) {
        true => ExitCode::FAILURE,
        false => ExitCode::SUCCESS,
    })
}

#[derive(Serialize)]
struct TeamRow {
    current: bool,
    #[serde(flatten)]
    team: Team,
    #[serde(flatten)]
    share: Share,
}

/// What a team has, and its quotas.
#[derive(Default, Serialize)]
struct Share {
    allocated: Amounts,
    quotas: Vec<RoleQuota>,
}

impl Share {
    fn quotas(&self, team: &str) -> String {
        let quotas = self.quotas.iter().map(|quota| match quota.role == team {
            true => describe_quota(quota),
            false => format!("{}: {}", quota.role, describe_quota(quota)),
        });
        Vec::from_iter(quotas).join("; ")
    }
}

/// Returns the teams that the caller may see.
async fn rows(query: &QueryFlags) -> anyhow::Result<Vec<TeamRow>> {
    let Listing { current, teams, .. } = listing(query).await?;
    let current = teams::named().unwrap_or(&current);
    let operator = lookup::operator(&query.target);
    let allocation = allocation::fetch(&operator, "/allocation?limit=0").await?;
    let shares = allocation.teams.into_iter().map(|team| {
        let (allocated, quotas) = (team.allocated, team.quotas);
        (team.name, Share { allocated, quotas })
    });
    let mut shares = BTreeMap::from_iter(shares);
    let row = |team: Team| TeamRow {
        current: team.name == current,
        share: shares.remove(&team.name).unwrap_or_default(),
        team,
    };
    Ok(teams.into_iter().map(row).collect())
}

impl Row for TeamRow {
    const TITLES: &'static [&'static str] = &[
        "CURRENT",
        "NAME",
        "ROLES",
        "USERS",
        "MEMBERS",
        "YOUR PERMISSIONS",
        "ALLOCATED",
        "QUOTA",
    ];
    const OPTIONAL_COLUMNS: usize = 2;

    fn cells(&self) -> Vec<String> {
        let (team, share) = (&self.team, &self.share);
        vec![
            if self.current { "*" } else { "" }.to_owned(),
            team.name.clone(),
            roles(team),
            users(team),
            team.members.len().to_string(),
            team.permissions.as_deref().unwrap_or("-").to_owned(),
            describe(share.allocated),
            share.quotas(&team.name),
        ]
    }
}

impl Row for Member {
    const TITLES: &'static [&'static str] = &["MEMBER", "PERMISSIONS"];

    fn cells(&self) -> Vec<String> {
        vec![self.principal.clone(), self.permissions.clone()]
    }
}

fn roles(team: &Team) -> String {
    match team.name == DEFAULT {
        true => "(all others)".to_owned(),
        false => team.roles.join(","),
    }
}

fn users(team: &Team) -> String {
    match team.users.is_empty() {
        true => "-".to_owned(),
        false => team.users.join(","),
    }
}

async fn list(query: &QueryFlags) -> anyhow::Result<()> {
    output::print(query.output, &rows(query).await?, "teams that you may see")
}

async fn show(name: &str, query: &QueryFlags) -> anyhow::Result<()> {
    let row = rows(query)
        .await?
        .into_iter()
        .find(|it| it.team.name == name);
    let row = row.with_context(|| {
        format!("there is no team '{name}' that you may see: see 'caprock team list'")
    })?;
    if query.output == Format::Json {
        return output::print_one(&row);
    }
    let (team, share) = (&row.team, &row.share);
    let or_none = |text: String| if text.is_empty() { "none".into() } else { text };
    let mut facts = vec![
        Fact::new("team", name),
        Fact::new("roles", &roles(team)),
        Fact::new("users", &users(team)),
        Fact::new("allocated", &or_none(describe(share.allocated))),
        Fact::new("quota", &or_none(share.quotas(name))),
    ];
    let policy = &team.policy;
    let limit = |limit: Option<Span>| limit.map(|it| it.0.to_string()).unwrap_or_default();
    let submits = if policy.jobs_submit_jobs { "yes" } else { "" };
    let more = [
        ("hosts", policy.hosts.join(",")),
        ("ports", policy.ports.join(",")),
        ("default time limit", limit(policy.default_time_limit)),
        ("maximum time limit", limit(policy.max_time_limit)),
        ("confinement", policy.confinement.join(",")),
        ("relaxed", policy.relaxed.join(",")),
        ("jobs submit jobs", submits.to_owned()),
    ];
    let more = more.iter().filter(|(_, value)| !value.is_empty());
    facts.extend(more.map(|(name, value)| Fact::new(name, value)));
    output::print(Format::Table, &facts, "facts")?;
    output::write_out(b"\n")?;
    output::print(Format::Table, &team.members, "members")
}
