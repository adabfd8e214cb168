//! Accepts the lookups of services that an agent sends for one of its tasks, which has no token.

use std::collections::BTreeMap;

use caprock_auth::proxied::{self, AGENT, TASK};
use caprock_http::{Reply, reply};
use caprock_jobs::spec::identity::Grant;
use caprock_master_access::{check_agent, check_registration};
use caprock_model::job_task::{JobTask, JobTaskId};
use caprock_model::{AgentId, team};
use caprock_registry::Registry;
use caprock_tls::{Peer, Role};
use http::StatusCode;
use http::request::Parts;

use super::SecretStore;

/// Returns what the task that a request names may see, or `None` if it names none.
pub(super) async fn vouched(
    secrets: &SecretStore,
    parts: &Parts,
) -> Result<Option<Grant>, Box<Reply>> {
    let agent = proxied::text(&parts.headers, &AGENT).filter(|it| !it.is_empty());
    let Some((agent, task)) = agent.zip(proxied::text(&parts.headers, &TASK)) else {
        return Ok(None);
    };
    let (access, peer) = (&secrets.access, parts.extensions.get::<Peer>());
    let is_agent = peer.is_some_and(|it| it.check_role(&[Role::Agent]).is_ok())
        && check_registration(access, peer).is_ok()
        && check_agent(access, peer, &agent).is_ok();
    if !is_agent {
        let text = "only the agent of a task may look up services for it";
        return Err(reply::text(StatusCode::FORBIDDEN, text).into());
    }
    let find = || grant_of(&secrets.published.registry(), &agent, &task);
    // The launch may be milliseconds old.
    if find().is_none() && secrets.store.ensure_current().await.is_err() {
        let text = "this master does not know the task, and its state is not current";
        return Err(reply::text(StatusCode::SERVICE_UNAVAILABLE, text).into());
    }
    let finished = || reply::text(StatusCode::FORBIDDEN, "the task has finished").into();
    find().map(Some).ok_or_else(finished)
}

fn grant_of(registry: &Registry, agent: &str, id: &str) -> Option<Grant> {
    let mut tasks = registry.job_tasks_on(registry.agent(&AgentId::from(agent))?);
    let (framework, task) = tasks.find(|it| it.1.as_str() == id)?;
    let framework = registry.framework(framework)?;
    let task = framework.tasks.get(task).filter(|it| !it.has_ended())?;
    let (info, id) = (task.info.without_resources(), JobTaskId::parse(id)?);
    let user = info.command.as_ref().and_then(|it| it.user.as_ref());
    let of_job = JobTask::decode(info.labels.as_ref());
    Some(Grant {
        team: of_job.team.unwrap_or_else(|| team::DEFAULT.to_owned()),
        job: id.name.to_owned(),
        job_id: id.job,
        user: user.unwrap_or(&framework.info.user).clone(),
        ttl_ms: 0,
        all_teams: false,
        audiences: BTreeMap::new(),
        algorithm: None,
    })
}
