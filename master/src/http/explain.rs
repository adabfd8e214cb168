//! `GET /explain` and `POST /simulate`: why resources are allocated as they are, and how a change
//! would affect that. The leader's loop only copies its state. Another thread allocates.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caprock_auth::acl::Action;
use caprock_auth::policy::Denied;
use caprock_explain::answer::FrameworkAnswer;
use caprock_explain::simulate::Start;
use caprock_explain::{Answer, ClusterView, Question, explain, explain_task, simulate};
use caprock_http::{Reply, query, reply};
use caprock_leader::task_facts;
use caprock_master_api::NO_LEADER;
use caprock_master_api::route::Endpoint;
use caprock_model::{FrameworkId, Resources, Role, TaskId};
use caprock_registry::{Framework, Registry};
use http::StatusCode;
use http::request::Parts;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::{Acls, Viewer};
use crate::driver::DriverHandle;
use crate::published::Published;

/// The body of `POST /simulate`.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Experiment {
    /// Changes as `KEY=VALUE`.
    #[serde(default)]
    set: Vec<String>,
    /// Keeps outstanding offers instead of rescinding them.
    #[serde(default)]
    keep_offers: bool,
    /// Ignores offer filters.
    #[serde(default)]
    forget_refusals: bool,
}

/// Answers a request to one of the two endpoints.
pub(super) async fn handle(
    published: &Arc<Published>,
    acls: &Arc<Acls>,
    driver: &DriverHandle,
    endpoint: Endpoint,
    principal: Option<String>,
    parts: &Parts,
    body: Bytes,
) -> Reply {
    let Some(cluster) = driver.cluster_view().await else {
        return reply::text(StatusCode::SERVICE_UNAVAILABLE, NO_LEADER);
    };
    let (published, acls) = (Arc::clone(published), Arc::clone(acls));
    let headers = parts.headers.clone();
    let parameters = query::parse(parts.uri.query().unwrap_or_default());
    let built = tokio::task::spawn_blocking(move || {
        let registry = published.registry();
        let visible = Visible {
            viewer: acls.viewer(principal.as_deref()),
            acls: &acls,
            principal: principal.as_deref(),
            registry: &registry,
        };
        let text = match endpoint {
            Endpoint::Simulate => experiment(&cluster, &body, &visible),
            _ => question(&cluster, &parameters, &visible),
        };
        match text {
            Ok(text) => reply::json(&headers, None, text),
            Err(refused) => *refused,
        }
    });
    built
        .await
        .unwrap_or_else(|error| reply::unfinished(&error))
}

type Built = Result<String, Box<Reply>>;

/// The objects that the ACLs let the caller see.
struct Visible<'a> {
    acls: &'a Acls,
    principal: Option<&'a str>,
    viewer: Option<Viewer>,
    registry: &'a Registry,
}

impl Visible<'_> {
    fn role(&self, role: &str) -> bool {
        self.acls.common().may_view_role(self.principal, role)
    }

    /// Describes resources, without the reservations and volumes that the caller may not see.
    fn resources(&self, resources: &Resources) -> Built {
        let Some(viewer) = &self.viewer else {
            return Ok(resources.to_string());
        };
        let mut shown = resources.to_protos();
        viewer.conceal(&mut shown);
        let shown = Resources::from_protos(&shown).map_err(|error| {
            let text = format!("Cannot describe the agent's resources: {error}");
            reply::text(StatusCode::INTERNAL_SERVER_ERROR, text)
        })?;
        Ok(shown.to_string())
    }

    fn known_framework(&self, id: &FrameworkId) -> Option<&Arc<Framework>> {
        let active = self.registry.framework(id);
        active.or_else(|| self.registry.completed_framework(id))
    }

    fn framework(&self, id: &str) -> bool {
        self.viewer.as_ref().is_none_or(|viewer| {
            let framework = self.known_framework(&FrameworkId::from(id));
            framework.is_some_and(|framework| viewer.sees_framework(framework))
        })
    }

    /// Returns whether the caller may see a task. This depends on the task's own user, because all
    /// jobs share one framework.
    fn task(&self, framework: &FrameworkId, id: &TaskId) -> bool {
        let Some(viewer) = &self.viewer else {
            return true;
        };
        self.known_framework(framework).is_some_and(|framework| {
            let completed = || framework.completed_tasks.iter().find(|task| task.id == *id);
            let task = framework.task(id);
            let task = task.or_else(|| framework.unreachable_tasks.get(id));
            task.or_else(completed)
                .is_some_and(|task| viewer.sees_task(framework, task))
        })
    }
}

fn question(
    cluster: &ClusterView,
    parameters: &BTreeMap<String, String>,
    visible: &Visible<'_>,
) -> Built {
    let asked = |kind| parameters.get(kind).map(String::as_str);
    let none = |kind: &str, name: &str| {
        let text = format!("There is no {kind} '{name}'");
        Box::new(reply::text(StatusCode::NOT_FOUND, text))
    };
    let mut answer = if let Some(name) = asked("task") {
        task(cluster, visible, name, asked("framework"))?
    } else if let Some(name) = asked("framework") {
        let id = cluster
            .framework_named(name)
            .filter(|id| visible.framework(id.as_str()))
            .ok_or_else(|| none("framework", name))?;
        explain(cluster, &Question::Framework(id)).ok_or_else(|| none("framework", name))?
    } else if let Some(name) = asked("agent") {
        let id = cluster
            .agent_named(name)
            .ok_or_else(|| none("agent", name))?;
        let agent = cluster.agents.get(&id);
        let answer = explain(cluster, &Question::Agent(id));
        let mut answer = answer.ok_or_else(|| none("agent", name))?;
        if let (Answer::Agent(answer), Some(agent)) = (&mut answer, agent) {
            answer.total = visible.resources(&agent.total)?;
            answer.free = visible.resources(&agent.supply.available)?;
        }
        answer
    } else if let Some(name) = asked("role") {
        explain(cluster, &Question::Role(Role::from(name))).ok_or_else(|| none("role", name))?
    } else {
        let text = "Expecting one of the query parameters 'framework', 'role', 'agent', 'task'";
        return Err(Box::new(reply::bad_request(text)));
    };
    hide(&mut answer, visible)?;
    Ok(json(&answer))
}

fn task(
    cluster: &ClusterView,
    visible: &Visible<'_>,
    name: &str,
    framework: Option<&str>,
) -> Result<Answer, Box<Reply>> {
    let id = TaskId::from(name);
    let mut found = task_facts(visible.registry, &id, framework);
    found.retain(|facts| visible.task(&facts.framework, &id));
    match &found[..] {
        [facts] => Ok(explain_task(cluster, facts)),
        [] => {
            let text =
                format!("There is no task '{name}', active or in the history of completed tasks");
            Err(Box::new(reply::text(StatusCode::NOT_FOUND, text)))
        }
        several => {
            let owners: Vec<_> = several
                .iter()
                .map(|facts| facts.framework.as_str())
                .collect();
            let text = format!(
                "Several frameworks have a task '{name}': select one with 'framework' ({})",
                owners.join(", ")
            );
            Err(Box::new(reply::bad_request(text)))
        }
    }
}

/// Omits the roles and frameworks that the caller may not see.
fn hide(answer: &mut Answer, visible: &Visible<'_>) -> Result<(), Box<Reply>> {
    let refused = |role: &str| {
        let acls = visible.acls.common();
        let team = acls.teams().of_role(role);
        Err(Denied::in_team(visible.principal, Action::ViewRoles, team).into())
    };
    match answer {
        Answer::Role(answer) if !visible.role(&answer.role) => return refused(&answer.role),
        Answer::Task(answer) if !visible.role(&answer.role) => return refused(&answer.role),
        Answer::Role(answer) => {
            let frameworks = &mut answer.frameworks;
            frameworks.retain(|line| visible.framework(&line.framework_id));
        }
        Answer::Task(answer) => {
            let framework = &mut answer.framework;
            framework.take_if(|framework| !visible.framework(&framework.framework_id));
            if let Some(framework) = framework {
                hide_roles(framework, visible);
            }
        }
        Answer::Framework(answer) => hide_roles(answer, visible),
        Answer::Agent(answer) => {
            let shows = |role: &str, id: &str| visible.role(role) && visible.framework(id);
            let (offers, candidates) = (&mut answer.offers, &mut answer.candidates);
            offers.retain(|line| shows(&line.role, &line.framework_id));
            candidates.retain(|line| shows(&line.role, &line.framework_id));
        }
    }
    Ok(())
}

fn hide_roles(answer: &mut FrameworkAnswer, visible: &Visible<'_>) {
    answer.roles.retain(|line| visible.role(&line.role));
    answer.offers.retain(|line| visible.role(&line.role));
    answer.refusals.retain(|line| visible.role(&line.role));
}

fn experiment(cluster: &ClusterView, body: &Bytes, visible: &Visible<'_>) -> Built {
    let bad = |text: String| Box::new(reply::bad_request(text));
    let wanted: Experiment = match body.is_empty() {
        true => Experiment::default(),
        false => serde_json::from_slice(body)
            .map_err(|error| bad(format!("Failed to parse body into JSON: {error}")))?,
    };
    let start = Start {
        keep_offers: wanted.keep_offers,
        forget_refusals: wanted.forget_refusals,
    };
    let mut simulation = simulate(cluster, &wanted.set, start).map_err(|error| bad(error.0))?;
    let shares = &mut simulation.shares;
    shares.retain(|line| visible.role(&line.role) && visible.framework(&line.framework_id));
    Ok(json(&simulation))
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("the answers are plain data with text as keys")
}
