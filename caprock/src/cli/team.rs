//! `caprock team`: teams and their members.

use caprock_jobs::spec::Span;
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

Everything else belongs to the team 'default'. A login has only the rights of its teams, unless it
is an administrator: see docs/operating/teams.md.";

#[derive(Debug, Subcommand)]
pub enum TeamCommand {
    /// Create a team
    ///
    /// Its role and its operating system user have the name of the team, unless you name others.
    /// The user must exist on the agents.
    Create {
        #[command(flatten)]
        settings: TeamSettings,
        /// Let it read the jobs, output and usage that a deleted team of this name has left
        #[arg(long)]
        inherit: bool,
    },
    /// Change the settings of a team
    ///
    /// A list replaces the team's whole list. The settings that you do not name stay as they are.
    #[command(group = one_setting())]
    Update {
        #[command(flatten)]
        settings: TeamSettings,
        /// Settings to remove
        #[arg(long, value_enum, value_delimiter = ',', value_name = "SETTING,...")]
        clear: Vec<Setting>,
    },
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
    /// Show the settings, quota, usage and members of a team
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
        /// Permissions in the team; by default members keep theirs, and new ones are submitters
        #[arg(long = "as", value_enum, value_name = "PERMISSIONS")]
        permissions: Option<Permissions>,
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
    /// Host names that only its routes may use; *.example.com covers all subdomains
    #[arg(long, value_delimiter = ',', value_name = "HOST,...")]
    pub hosts: Vec<String>,
    /// Ports that only its jobs may use, on agents and as TCP routes, such as 443,8000-8009
    #[arg(long, value_delimiter = ',', value_name = "PORT,...")]
    pub ports: Vec<String>,
    /// Time limit of its batch jobs that name none, such as 2h
    #[arg(long, value_parser = Span::parse, value_name = "DURATION")]
    pub default_time_limit: Option<Span>,
    /// Longest time limit of its batch jobs, such as 7d
    #[arg(long, value_parser = Span::parse, value_name = "DURATION")]
    pub max_time_limit: Option<Span>,
    /// Parts of the confinement that do not apply to its new tasks, or all, or none
    ///
    /// The parts are privileges, processes, tmp, files, limits and network. The default is none,
    /// and all for the team 'default'.
    #[arg(long, value_delimiter = ',', value_name = "PART,...")]
    pub relax: Vec<String>,
    /// Let its jobs submit and change jobs of the team with their task tokens
    #[arg(long)]
    pub jobs_submit_jobs: bool,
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
#[derive(Debug, Clone, Copy, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Permissions {
    /// See the team's jobs, tasks and services
    Viewer,
    /// Also run and change its jobs, read their output, and use its secrets and volumes
    Submitter,
    /// Also add and remove its members
    Admin,
}

/// A setting that a team can do without. It is serialized as its field in the API.
#[derive(Debug, Clone, Copy, ValueEnum, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Setting {
    Users,
    Hosts,
    Ports,
    DefaultTimeLimit,
    MaxTimeLimit,
    #[serde(rename = "relaxed")]
    Relax,
    JobsSubmitJobs,
}

fn one_setting() -> ArgGroup {
    let settings = ArgGroup::new("settings").args([
        "roles",
        "users",
        "hosts",
        "ports",
        "default_time_limit",
        "max_time_limit",
        "relax",
        "jobs_submit_jobs",
        "clear",
    ]);
    settings.required(true).multiple(true)
}

/// Validates the name of a team, which is then safe to put into a URL.
pub fn team_name(text: &str) -> Result<String, Invalid> {
    caprock_model::team::check_name(text).map(|()| text.to_owned())
}
