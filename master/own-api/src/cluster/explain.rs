//! `GET /explain` and `POST /simulate`: why resources are allocated as they are, and how a change
//! would affect that. The leader's loop only copies its state. Another thread allocates.

use std::sync::Arc;

use caprock_auth::acl::Action;
use caprock_explain::answer::FrameworkAnswer;
use caprock_explain::simulate::{Simulation, Start};
use caprock_explain::{Answer, ClusterView, Question, explain, explain_task, simulate};
use caprock_http::{Reply, reply};
use caprock_leader::task_facts;
use caprock_master_access::{Caller, Viewer};
use caprock_master_api::no_leader;
use caprock_master_driver::DriverHandle;
use caprock_master_state::published::Published;
use caprock_model::{FrameworkId, Resources, Role, TaskId};
use caprock_registry::{Framework, Registry};
use http::StatusCode;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::api::{self, FromRef, Input, Json, OptionalBody, Query};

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

#[derive(Deserialize, JsonSchema)]
pub(crate) struct Subject {
    /// The ID of a task. One of the four parameters is required.
    task: Option<String>,
    /// The ID or the name of a framework.
    framework: Option<String>,
    /// The ID or the host name of an agent.
    agent: Option<String>,
    /// The name of a role.
    role: Option<String>,
}

pub(crate) async fn explain_allocation(
    reader: Reader,
    Query(subject): Query<Subject>,
) -> Built<Json<Answer>> {
    reader
        .build(move |mut cluster, visible| {
            // An answer names the frameworks that hold offers.
            for (id, framework) in &mut cluster.frameworks {
                if !visible.framework(id.as_str()) {
                    framework.name.clear();
                }
            }
            question(&cluster, &subject, visible)
        })
        .await
}

pub(crate) async fn simulate_allocation(
    reader: Reader,
    body: OptionalBody<Experiment>,
) -> Built<Json<Simulation>> {
    reader
        .build(move |cluster, visible| experiment(&cluster, &body, visible))
        .await
}

/// A caller of the two routes.
pub(crate) struct Reader {
    published: Arc<Published>,
    driver: DriverHandle,
    caller: Caller,
}

impl<S> Input<S> for Reader
where
    Arc<Published>: FromRef<S>,
    DriverHandle: FromRef<S>,
{
    const HAS_CALLER: bool = true;

    fn extract(state: &S, request: &Arc<api::Request>) -> Built<Self> {
        Ok(Self {
            published: FromRef::from_ref(state),
            driver: FromRef::from_ref(state),
            caller: Caller::extract(state, request)?,
        })
    }
}

impl Reader {
    async fn build<T: Send + 'static>(
        self,
        build: impl FnOnce(ClusterView, &Visible<'_>) -> Built<T> + Send + 'static,
    ) -> Built<T> {
        let cluster = self.driver.cluster_view().await;
        let cluster = cluster.ok_or_else(no_leader)?;
        let built = tokio::task::spawn_blocking(move || {
            let registry = self.published.registry();
            let visible = Visible {
                viewer: self.caller.viewer(),
                caller: &self.caller,
                registry: &registry,
            };
            build(*cluster, &visible)
        });
        built.await.map_err(|error| reply::unfinished(&error))?
    }
}

type Built<T = String> = Result<T, Box<Reply>>;

/// The objects that the ACLs let the caller see.
struct Visible<'a> {
    caller: &'a Caller,
    viewer: Option<Viewer>,
    registry: &'a Registry,
}

impl Visible<'_> {
    fn role(&self, role: &str) -> bool {
        self.caller.sees_role(role)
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
    subject: &Subject,
    visible: &Visible<'_>,
) -> Built<Json<Answer>> {
    let none = |kind: &str, name: &str| {
        let text = format!("There is no {kind} '{name}'");
        Box::new(reply::text(StatusCode::NOT_FOUND, text))
    };
    let mut answer = if let Some(name) = subject.task.as_deref() {
        task(cluster, visible, name, subject.framework.as_deref())?
    } else if let Some(name) = subject.framework.as_deref() {
        let id = cluster
            .framework_named(name)
            .filter(|id| visible.framework(id.as_str()))
            .ok_or_else(|| none("framework", name))?;
        explain(cluster, &Question::Framework(id)).ok_or_else(|| none("framework", name))?
    } else if let Some(name) = subject.agent.as_deref() {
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
    } else if let Some(name) = subject.role.as_deref() {
        explain(cluster, &Question::Role(Role::from(name))).ok_or_else(|| none("role", name))?
    } else {
        let text = "Expecting one of the query parameters 'framework', 'role', 'agent', 'task'";
        return Err(Box::new(reply::bad_request(text)));
    };
    hide(&mut answer, visible)?;
    Ok(Json::of(&answer))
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
        let team = visible.caller.teams().of_role(role);
        Err(visible.caller.denied(Action::ViewRoles, team).into())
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

fn experiment(
    cluster: &ClusterView,
    body: &OptionalBody<Experiment>,
    visible: &Visible<'_>,
) -> Built<Json<Simulation>> {
    let bad = |text: String| Box::new(reply::bad_request(text));
    let unreadable = |error| bad(format!("Failed to parse body into JSON: {error}"));
    let wanted = body.parse().map_err(unreadable)?;
    let start = Start {
        keep_offers: wanted.keep_offers,
        forget_refusals: wanted.forget_refusals,
    };
    let mut simulation = simulate(cluster, &wanted.set, start).map_err(|error| bad(error.0))?;
    let shares = &mut simulation.shares;
    shares.retain(|line| visible.role(&line.role) && visible.framework(&line.framework_id));
    Ok(Json::of(&simulation))
}
