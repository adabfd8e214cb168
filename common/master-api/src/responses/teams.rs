//! The policy in the responses about teams.

use caprock_jobs::spec::Span;
use caprock_model::team::{Team, Teams};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What an administrator has assigned and allowed to a team.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ShownPolicy {
    /// The host names that only its routes may use.
    pub hosts: Vec<String>,
    /// The ports that only its jobs may use.
    pub ports: Vec<String>,
    /// The time limit of its batch jobs that name none.
    pub default_time_limit: Option<Span>,
    /// The longest time limit of its batch jobs.
    pub max_time_limit: Option<Span>,
    /// The parts of the confinement that an administrator has turned off, or `all` or `none`.
    pub relaxed: Vec<String>,
    /// The parts of the confinement that apply to its tasks.
    pub confinement: Vec<String>,
    /// Whether its jobs may submit jobs with their task tokens.
    pub jobs_submit_jobs: bool,
}

impl ShownPolicy {
    pub fn of(teams: &Teams, team: &Team) -> Self {
        let confinement = teams.confinement(caprock_model::team::stored(&team.name));
        let policy = &team.policy;
        Self {
            hosts: policy.hosts.clone(),
            ports: policy.port_texts(),
            default_time_limit: policy.default_time_limit.map(Span),
            max_time_limit: policy.max_time_limit.map(Span),
            relaxed: policy.relaxed.clone(),
            confinement: (confinement.protections().map(|it| it.name().to_owned())).collect(),
            jobs_submit_jobs: policy.jobs_submit_jobs,
        }
    }
}
