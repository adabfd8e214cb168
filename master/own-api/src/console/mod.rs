//! The routes behind the web console, whose files are in the `caprock-console` crate.
//!
//! The leader builds each response from one snapshot on a blocking thread, so neither its event
//! loop nor the log waits for a browser. Actions use the public API.
//!
//! The ACLs decide by its stored owner whether the caller sees an object. With `?team`, lists and
//! counts cover only that team. A single object is found in any team, so that its link works
//! whichever team is selected.
//!
//! Reading order: [`password_login`], [`pages`] (the handlers), `members`, `listing` (search,
//! sorting and paging), then one file for each kind of object.

mod agents;
mod allocation;
mod effects;
mod figures;
mod frameworks;
mod job_file;
mod jobs;
mod listing;
mod log;
pub mod login;
pub mod logout;
mod members;
mod overview;
pub mod pages;
pub mod password_login;
pub(crate) mod peers;
mod permissions;
mod roles;
mod secrets;
mod status;
mod tasks;
mod teams;
mod versions;
mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_auth::acl::Action;
use caprock_gateway::Gateway;
use caprock_gateway::relay::Relay;
use caprock_http::{Reply, query, reply};
use caprock_master_access::admission::{Admission, Kind};
use caprock_master_access::reads::Snapshot;
use caprock_master_access::{Acls, Authenticator, Caller, Selection};
use caprock_master_api::responses::allocation::Amounts;
use caprock_master_api::route;
use caprock_master_driver::agent_versions::AgentVersions;
use caprock_master_driver::jobs::{JobsHandle, LastKnown};
use caprock_master_monitoring::admin::AdminService;
use caprock_master_monitoring::health_facts::HealthSources;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::member::MemberInfo;
use caprock_master_state::published::Published;
use caprock_process::clock;
use caprock_tls::Tls;
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use crate::api::{self, FromRef, Input, Json, Operation};
use crate::jobs::JobContext;
use permissions::Permissions;

type Parameters = BTreeMap<String, String>;
type Built<T = Value> = Result<T, Box<Reply>>;

/// The parts that the console shows, or acts on.
#[derive(Debug)]
pub struct Console {
    pub config: Arc<MasterConfig>,
    pub member: MemberInfo,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub tls: Tls,
    pub gateway: Gateway,
    /// The connections to the other masters.
    pub peer_relay: Relay,
    pub authenticator: Arc<Authenticator>,
    pub acls: Arc<Acls>,
    pub admission: Arc<Admission>,
    pub admin: Arc<AdminService>,
    pub agent_versions: Arc<AgentVersions>,
    pub health_sources: Arc<HealthSources>,
    pub jobs: JobsHandle,
    pub job_context: Arc<JobContext>,
}

// The console computes ages from the master's time, because the browser's clock may be wrong.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}")]
pub(crate) struct Timed<T> {
    #[serde(flatten)]
    body: T,
    /// The time at the master.
    now_ms: i64,
}

/// Sends an object. One with a job's specification must not be a [`Value`], which sorts its keys
/// and so changes the order of `named_ports`.
fn respond<T: Serialize>(body: T) -> Json<Timed<T>> {
    let now_ms = clock::wall().0;
    Json::of(&Timed { body, now_ms }).cache_control(HeaderValue::from_static("no-store"))
}

/// Serves the console's page or one of its files.
pub fn asset(parts: &Parts) -> Reply {
    let path = route::normalize(parts.uri.path()).unwrap_or_default();
    match caprock_console::asset(&path, &parts.headers) {
        Some(response) => response.map(reply::full),
        None => reply::status_line(StatusCode::NOT_FOUND),
    }
}

/// One read request and its caller. A public route must not take one, because its error would
/// reveal which teams exist.
pub(crate) struct Reader {
    console: Arc<Console>,
    caller: Caller,
    selection: Selection,
    may: Permissions,
    parameters: Parameters,
    last_known: Option<LastKnown>,
}

impl<S> Input<S> for Reader
where
    Arc<Console>: FromRef<S>,
{
    const HAS_CALLER: bool = true;

    fn extract(state: &S, request: &Arc<api::Request>) -> Built<Self> {
        let console: Arc<Console> = FromRef::from_ref(state);
        let (caller, parts) = (&request.caller, &request.parts);
        Ok(Self {
            selection: caller.selection()?,
            caller: caller.clone(),
            may: Permissions::of(&console.authenticator, caller, parts),
            parameters: query::parse(parts.uri.query().unwrap_or_default()),
            last_known: parts.extensions.get().copied(),
            console,
        })
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.in_team()
    }
}

impl Reader {
    fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).map(String::as_str)
    }

    fn flag(&self, name: &str) -> Built<bool> {
        query::flag(&self.parameters, name)
    }

    fn allows_all(&self, action: Action) -> bool {
        self.caller.allows_all(action)
    }

    fn sees_role(&self, role: &str) -> bool {
        self.caller.sees_role(role)
    }

    fn sees_all_work(&self) -> bool {
        self.allows_all(Action::ViewFrameworks) && self.allows_all(Action::ViewTasks)
    }

    /// Returns whether the ACLs or the selected team may keep jobs, tasks or frameworks from lists.
    fn is_filtered(&self) -> bool {
        self.selection.is_explicit() || !self.sees_all_work()
    }

    /// Returns the state that the caller may see, without the costly totals of resources.
    fn snapshot(&self) -> Snapshot {
        let published = &self.console.published;
        let (registry, view) = (published.registry_to_keep(), published.view());
        let viewer = self.caller.viewer();
        Snapshot::without_sums(registry, view, published.shown)
            .seen_by(viewer.filter(|_| !self.sees_all_work()))
    }

    async fn build<T: Send + 'static>(
        self,
        build: impl FnOnce(&Self) -> Built<T> + Send + 'static,
    ) -> Built<T> {
        let (admission, principal) = (&self.console.admission, self.caller.principal());
        let permit = admission.request(Kind::Read, principal, 0).await?;
        let built = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            build(&self)
        });
        built
            .await
            .unwrap_or_else(|error| Err(Box::new(reply::unfinished(&error))))
    }
}

/// Builds the response for an object that does not exist or that the ACLs hide.
fn not_found(kind: &str, id: &str) -> Box<Reply> {
    let text = format!("There is no {kind} '{id}', or you may not see it");
    Box::new(reply::text(StatusCode::NOT_FOUND, text))
}

/// Counts how often each state occurs.
fn tally<'a>(states: impl Iterator<Item = &'a str>) -> Value {
    let mut counts = BTreeMap::<&str, usize>::new();
    for state in states {
        *counts.entry(state).or_default() += 1;
    }
    json!(counts)
}
