//! `caprock team`: teams and their members.

use caprock_model::Invalid;
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use serde::Serialize;

use super::QueryFlags;
use super::operate::Confirmation;

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct TeamFlags {
    #[command(subcommand)]
    pub command: TeamCommand,
}

const HELP: &str = "\
An administrator creates a team, adds its members and limits its resources:
  caprock team create shop
  caprock team add shop ann bob
  caprock quota set shop --limits 'cpus:16;mem:32768'

A member of one team acts in it without further flags. Other users select a team with --team,
with CAPROCK_TEAM or in a context, or add it to a name:
  caprock job submit --team shop web.yaml
  caprock context set prod --team shop
  caprock job logs web@shop

Everything else belongs to the team 'default'. Teams restrict access only if the masters and agents
have --acls: see docs/operating/teams.md.";

#[derive(Debug, Subcommand)]
pub enum TeamCommand {
    /// Create a team
    ///
    /// Its role and its operating system user have the name of the team, unless you name others.
    /// The user must exist on the agents.
    Create(TeamSettings),
    /// Replace the roles or the users of a team
    #[command(group = one_setting())]
    Update(TeamSettings),
    /// Delete a team that owns nothing, and end its memberships
    Delete {
        /// Name of the team
        #[arg(value_parser = team_name)]
        team: String,
        #[command(flatten)]
        confirmation: Confirmation,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// List the teams that you may see, and mark the one in which your commands act
    List(QueryFlags),
    /// Show the roles, users and members of a team
    Show {
        /// Name of the team
        #[arg(value_parser = team_name)]
        team: String,
        #[command(flatten)]
        query: QueryFlags,
    },
    /// Add members to a team, or change their permissions
    ///
    /// A member logs in with a password from the masters' --credentials, or with a token from
    /// `caprock token create --role operator --name PRINCIPAL`.
    Add {
        #[command(flatten)]
        members: TeamMembers,
        /// Permissions in the team
        #[arg(long = "as", value_enum, default_value_t, value_name = "PERMISSIONS")]
        permissions: Permissions,
    },
    /// Remove members from a team
    ///
    /// Their open terminals and streams are closed. The jobs that they submitted keep running.
    Remove(TeamMembers),
}

#[derive(Debug, Args)]
pub struct TeamSettings {
    /// Name of the team, such as data-science
    #[arg(value_parser = team_name)]
    pub team: String,
    /// Resource roles that only this team may use, with their subroles; jobs default to the first
    #[arg(long, value_delimiter = ',', value_name = "ROLE,...")]
    pub roles: Vec<String>,
    /// Operating system users that its tasks may run as; jobs default to the first
    #[arg(long, value_delimiter = ',', value_name = "USER,...")]
    pub users: Vec<String>,
    #[command(flatten)]
    pub query: QueryFlags,
}

#[derive(Debug, Args)]
pub struct TeamMembers {
    /// Name of the team
    #[arg(value_parser = team_name)]
    pub team: String,
    /// Names with which the members log in
    #[arg(required = true, value_name = "PRINCIPAL")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub principals: Vec<String>,
    #[command(flatten)]
    pub query: QueryFlags,
}

/// What a member may do in its team.
#[derive(Debug, Clone, Copy, Default, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Permissions {
    /// See the team's jobs, tasks and services
    Viewer,
    /// Also run and change its jobs, read their output, and use its secrets and volumes
    #[default]
    Submitter,
    /// Also add and remove its members
    Admin,
}

fn one_setting() -> ArgGroup {
    let settings = ArgGroup::new("settings").args(["roles", "users"]);
    settings.required(true).multiple(true)
}

/// Validates the name of a team, which is then safe to put into a URL.
pub fn team_name(text: &str) -> Result<String, Invalid> {
    caprock_model::team::check_name(text).map(|()| text.to_owned())
}
