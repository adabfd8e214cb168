//! Adds the sessions that users open in containers to the audit trail. A Caprock agent reports its
//! own; the proxy reports those of agents that cannot.

use std::sync::Arc;
use std::time::Duration;

use caprock_auth::containers::lineage;
use caprock_http::tally::Tally;
use caprock_model::AgentId;
use caprock_process::clock;
use caprock_proto::caprock::access::SessionRecord;
use caprock_proto::caprock::access::access_client::AccessClient;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{Origin, Receipt, RecordUpdates};
use caprock_proto::mesos::v1::agent::call::Type;
use caprock_registry::{Registry, Task, request_digest};
use caprock_tls::{Role, Tls};
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::transport::Endpoint;

use super::{Kind, clipped};
use crate::events::Notice;
use crate::machine::{Leading, RegistryStore};
use crate::published::Published;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(500);

/// Limits the records of the proxy that wait for a leader.
static WAITING: Semaphore = Semaphore::const_new(1_000);

/// Commits the records of sessions.
#[derive(Debug)]
pub struct SessionLog {
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub tls: Tls,
    /// The keys of the records that are being committed.
    pub in_flight: Tally<String>,
}

impl SessionLog {
    /// Commits a record at the leader, unless an earlier attempt has.
    ///
    /// # Errors
    /// `Unavailable` asks for another attempt.
    pub async fn commit(&self, session: &SessionRecord) -> Result<(), Status> {
        let own = self.store.current_leadership().serving();
        let own = own.ok_or_else(|| Status::unavailable("this member is not the leader"))?;
        let digest = request_digest(&[session.agent_id.as_bytes(), session.id.as_bytes()]);
        let key = format!("/session/{digest:x}");
        let place = self.in_flight.take(key.clone(), 1);
        let place = place.ok_or_else(|| Status::unavailable("an earlier attempt is in flight"))?;
        let registry = self.published.registry_to_keep();
        if registry.remembered(&key).is_some() {
            return Ok(());
        }
        let origin = session.origin.as_ref().map(|origin| Origin {
            address: clipped(&origin.address),
            through: clipped(&origin.through),
            run: clipped(&origin.run),
        });
        let task = task_of(&registry, session);
        let text = describe(session, task)?;
        let mut record = super::record(&session.principal, origin, Kind::Session, &text);
        // The team's admin reads the record, and finds it by its job.
        let notice = Notice::new("session", "changed", "");
        record.event = task.map(|task| notice.of_task(&registry, task).details());
        record.time_ms = record.time_ms.min(session.time_ms);
        // This command changes nothing, and members of every version apply it.
        let command = Command::RecordUpdates(RecordUpdates::default());
        let mut entry = caprock_registry::entry(clock::now(), command);
        entry.audit.push(record);
        entry.receipts.push(Receipt {
            key,
            ..Receipt::default()
        });
        entry.forget_keys_to = Some(self.published.view().keys_expired_to);
        let store = self.store.clone();
        // The key stays in flight until the outcome is known, even if the caller gives up.
        let proposing = tokio::spawn(async move {
            let proposed = store.propose_in(own, super::encode(&store, entry)).await;
            drop(place);
            proposed
                .map(drop)
                .map_err(|error| Status::unavailable(error.to_string()))
        });
        let failed = |error: tokio::task::JoinError| Status::unavailable(error.to_string());
        proposing.await.map_err(failed)?
    }

    /// Sends a record to the current leader in the background, until one has committed it.
    pub fn submit(self: &Arc<Self>, session: SessionRecord) {
        let Ok(permit) = WAITING.try_acquire() else {
            let error = "too many records wait for a leader";
            return tracing::warn!(error, "a session is missing from the audit trail");
        };
        let this = Arc::clone(self);
        tokio::spawn(async move {
            let attempt = || tokio::time::timeout(CALL_TIMEOUT, Box::pin(this.send(&session)));
            while !matches!(attempt().await, Ok(Ok(()))) {
                tokio::time::sleep(PAUSE).await;
            }
            drop(permit);
        });
    }

    async fn send(&self, session: &SessionRecord) -> Result<(), Status> {
        let now = self.store.current_leadership();
        let Some(leader) = now.leader().filter(|_| now.leading_term().is_none()) else {
            return self.commit(session).await;
        };
        let unreachable = |error: tonic::transport::Error| Status::unavailable(error.to_string());
        let endpoint = Endpoint::from_shared(format!("http://{}", leader.address));
        let endpoint = endpoint.map_err(unreachable)?;
        let channel = self.tls.link(Role::Master).channel(endpoint);
        let mut client = AccessClient::new(channel.await.map_err(unreachable)?);
        client.record_session(session.clone()).await.map(drop)
    }
}

fn describe(session: &SessionRecord, task: Option<&Task>) -> Result<String, Status> {
    let connected = format!("connected to port {} of", session.port);
    let action = match Type::from_str_name(&session.call) {
        Some(Type::LaunchNestedContainerSession) if session.port != 0 => connected.as_str(),
        Some(Type::LaunchNestedContainerSession) if session.terminal => "opened a terminal in",
        Some(Type::LaunchNestedContainerSession) => "ran a command in",
        Some(Type::LaunchContainer) if session.container.len() == 1 => "launched",
        Some(Type::LaunchContainer | Type::LaunchNestedContainer) => "launched a container in",
        Some(Type::AttachContainerInput) => "attached to the input of",
        Some(Type::AttachContainerOutput) => "attached to the output of",
        _ => return Err(Status::invalid_argument("this call opens no session")),
    };
    let place = match task {
        Some(task) => format!("task {} of {}", task.id, task.framework_id),
        None => format!("container {}", session.container.join(".").escape_debug()),
    };
    Ok(format!("{action} {place} on {}", session.agent_id))
}

/// Returns the task whose container shares the most IDs with that of the session. In a job's group
/// as a whole, that is the main task.
fn task_of<'a>(registry: &'a Registry, session: &SessionRecord) -> Option<&'a Task> {
    let agent = AgentId::from(session.agent_id.as_str());
    let rank = |task: &'a Task| {
        let mut statuses = task.statuses.iter().rev();
        let container = statuses.find_map(|it| it.whole().container_status?.container_id)?;
        let pairs = lineage(&container).into_iter().zip(&session.container);
        let shared = pairs
            .take_while(|(own, used)| *own == used.as_str())
            .count();
        let is_main = task.id.as_str() == task.executor_id.as_str();
        (shared > 0).then_some(((shared, is_main), task))
    };
    let live = registry.agent(&agent).into_iter().flat_map(|it| &it.tasks);
    let live = live.filter_map(|(framework, task)| registry.task(framework, task));
    let best = live
        .filter_map(|task| rank(task))
        .max_by_key(|(rank, _)| *rank);
    let best = best.or_else(|| {
        let completed = registry
            .frameworks()
            .flat_map(|it| it.completed_tasks.iter());
        let completed = completed.filter(|task| task.agent_id == agent);
        completed
            .filter_map(|task| rank(task))
            .max_by_key(|(rank, _)| *rank)
    });
    best.map(|(_, task)| task)
}
