//! `caprock whoami`: shows how the masters see the user of this command.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Context, bail};
use caprock_client::Operator;
use caprock_login::api::LoginStatus;
use serde::Serialize;

use super::lookup;
use crate::cli::QueryFlags;
use crate::output::{self, Fact, Format};
use crate::teams::{self, Listing};
use crate::{bearer, block_on};

#[derive(Serialize)]
struct Identity {
    /// `None` is the anonymous principal.
    principal: Option<String>,
    groups: Vec<String>,
    /// The permissions in each team of which the user is a member.
    teams: BTreeMap<String, String>,
    /// The team in which commands act.
    current_team: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// Asks a master what the credentials of this command prove.
pub async fn status(operator: &Operator) -> anyhow::Result<LoginStatus> {
    let body = operator.get_path("/login").await?;
    serde_json::from_slice(&body).context("the master's description of the login is invalid")
}

async fn identity(operator: &Operator) -> anyhow::Result<Identity> {
    let status = status(operator).await?;
    if let (Some(refusal), None) = (&status.refusal, &status.principal) {
        let remedy = if bearer::is_of_login() {
            "; see `caprock login`"
        } else {
            ""
        };
        bail!("the masters do not accept your token: {refusal}{remedy}");
    }
    let listing = Listing::fetch(operator).await?;
    let own = listing.teams.into_iter();
    Ok(Identity {
        principal: status.principal,
        groups: status.groups,
        teams: own
            .filter_map(|it| Some((it.name, it.permissions?)))
            .collect(),
        current_team: teams::named().map_or(listing.current, str::to_owned),
        warning: status.warning,
    })
}

pub fn run(query: &QueryFlags) -> anyhow::Result<ExitCode> {
    let identity = block_on(identity(&lookup::operator(&query.target)))??;
    if query.output == Format::Json {
        return output::print_one(&identity).map(|()| ExitCode::SUCCESS);
    }
    let list = |items: &[String]| match items.is_empty() {
        true => "-".to_owned(),
        false => items.join(", "),
    };
    let teams = identity.teams.iter();
    let teams = Vec::from_iter(teams.map(|(team, permissions)| format!("{team} ({permissions})")));
    let facts = [
        Fact::new(
            "principal",
            identity.principal.as_deref().unwrap_or("(anonymous)"),
        ),
        Fact::new("groups", &list(&identity.groups)),
        Fact::new("teams", &list(&teams)),
        Fact::new("current team", &identity.current_team),
    ];
    output::print(Format::Table, &facts, "facts")?;
    if let Some(warning) = &identity.warning {
        eprintln!("warning: {}", output::visible(warning));
    }
    Ok(ExitCode::SUCCESS)
}
