//! The reasons for which a request about jobs is rejected.

use caprock_access::{Action, Denial};
use caprock_jobs::JobId;
use caprock_jobs::api::Unmet;
use caprock_model::Invalid;

use crate::runner::Refusal;

/// Why a request has changed nothing.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Rejection {
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    #[error(transparent)]
    Unmet(#[from] Unmet),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    UnknownTeam(Invalid),
}

/// Why a caller may not see or change a job.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Forbidden {
    #[error("User 'root' is not allowed to run jobs without --root-submissions set")]
    Root,
    #[error("Not authorized to run jobs as user '{0}': {1}")]
    User(String, String),
    #[error("Not authorized to run jobs in this team: {0}")]
    Team(Denial),
    #[error("Not authorized to use the default team: select one of your teams with --team: {0}")]
    DefaultTeam(String),
    #[error(
        "Not authorized to use job {0}, because you are not a member of its team: check the ID \
         with 'caprock job list', or ask the job's owner to add you to the team"
    )]
    OfOtherTeam(JobId),
    #[error("Not authorized to change the job: {0}")]
    Change(Denial),
    #[error(
        "Not authorized to use the name '{0}', because a service of another user has the same name \
         in DNS: use another name"
    )]
    DnsName(String),
    #[error(
        "Not authorized to wait for job '{0}', which belongs to another team or user: submit your \
         own job of that name first"
    )]
    Awaited(String),
    #[error("Not authorized to read the results of job '{0}': {1}")]
    Input(String, Denial),
    #[error(
        "Not authorized to replace job '{0}' or to use its volumes, which belong to another user: \
         use another name"
    )]
    Name(String),
    #[error(
        "Not authorized to use 'image_user', because the user of an image may be root: remove it, \
         and set 'user'"
    )]
    ImageUser,
    #[error(
        "Not authorized to use 'host_path', because it could mount the files of other teams: \
         remove it, or ask an administrator to submit the job or to list the directory in the \
         agents' --host-path-volumes"
    )]
    HostPath,
    #[error(
        "Not authorized to use a 'host_path' below '{0}', because it could be a link to the files \
         of other teams: mount '{0}' itself"
    )]
    BelowHostPath(String),
    #[error(
        "Not authorized to use 'identity.all_teams', which shows the services of all teams: remove \
         it, or ask an administrator to submit the job"
    )]
    AllTeams,
    #[error("Not authorized to use the secret '{0}': ask for the ACL action 'use_secrets'")]
    Secret(String),
    #[error("Not authorized to use priority {0}: ask for the ACL action 'use_priorities'")]
    Priority(i32),
    #[error(transparent)]
    Role(Invalid),
    #[error("Not authorized to use role '{0}': it belongs to the team '{1}', and the job to '{2}'")]
    RoleOfOtherTeam(String, String, String),
    #[error(
        "Not authorized to grow in role '{0}', which no longer belongs to the job's team: keep the \
         job's size, or submit it with one of the team's roles"
    )]
    GrowthInFormerRole(String),
    #[error("Not authorized to create volumes in role '{0}': ask for the ACL action '{1}'")]
    Volumes(String, Action),
    #[error(
        "Not authorized to run the job again, because it has the environment of the principal that \
         submitted it: submit the script yourself"
    )]
    Environment,
    #[error("{0}. Adding instances needs the same rights as submitting the job")]
    Growth(Box<Forbidden>),
    #[error(
        "{0}. The previous version of the service would get more instances while it is replaced: \
         keep the count until the update is complete"
    )]
    GrowthOfPrevious(Box<Forbidden>),
    #[error(
        "Not authorized to release the job, because the administrator '{0}' has put it on hold: \
         ask an administrator to release it"
    )]
    Held(String),
    #[error(transparent)]
    Denied(Denial),
}
