//! `POST /api/v1`: the operator API, with one file per group of calls (Mesos: src/master/http.cpp
//! `Master::Http::api`). Unimplemented calls get 501.

pub(super) mod agents;
pub(super) mod asker;
pub(super) mod change;
mod events;
mod node;
mod operations;
mod roles;
mod state;
pub(super) mod state_read;
mod stream;
pub mod subscribers;
mod validate;

use std::sync::Arc;

use caprock_http::logging_level::LoggingLevel;
use caprock_http::{Reply, call as request_call, reply};
use caprock_master_access::admission::Admission;
use caprock_master_access::{self as access, Access, Caller};
use caprock_master_api::headers::idempotency_key;
use caprock_master_driver::DriverHandle;
use caprock_master_monitoring::metrics::MetricSources;
use caprock_master_state::config::MasterConfig;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::member::MemberInfo;
use caprock_master_state::published::Published;
use caprock_model::Millis;
use caprock_proto::MediaType;
use caprock_proto::call::OperatorChange;
use caprock_proto::mesos::v1::master::{Call, Response, call, response};
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Extensions, HeaderMap, StatusCode};

use crate::reads::{self, Answers, Part};
use asker::Asker;
use subscribers::Subscribers;

/// The parts that the operator API and the older endpoints use.
#[derive(Debug)]
pub struct OperatorApi {
    pub config: Arc<MasterConfig>,
    pub member: MemberInfo,
    pub started_at: Millis,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub driver: DriverHandle,
    pub access: Arc<Access>,
    pub admission: Arc<Admission>,
    pub metrics: Arc<MetricSources>,
    pub answers: Arc<Answers>,
    pub logging_level: Arc<LoggingLevel>,
    pub streams: Subscribers,
}

/// The context in which a call is handled.
struct Context<'a> {
    api: &'a Arc<OperatorApi>,
    caller: Caller,
    /// The idempotency key, which is the same for all retries of the call.
    key: Option<&'a str>,
    headers: &'a HeaderMap,
    extensions: &'a Extensions,
    media: MediaType,
}

impl Context<'_> {
    fn asker(&self) -> Asker<'_> {
        Asker {
            caller: &self.caller,
            key: self.key,
        }
    }
}

/// Answers one call.
pub fn handle<'a>(
    api: &'a Arc<OperatorApi>,
    parts: &'a Parts,
    call: Box<Call>,
) -> BoxFuture<'a, Reply> {
    Box::pin(check_and_dispatch(api, parts, call))
}

async fn check_and_dispatch(api: &Arc<OperatorApi>, parts: &Parts, call: Box<Call>) -> Reply {
    let headers = &parts.headers;
    if let Err(error) = validate::call(&call) {
        return reply::bad_request(format!("Failed to validate master::Call: {error}"));
    }
    let media = match request_call::answer_media(headers) {
        Ok(media) => media,
        Err(refused) => return *refused,
    };
    let caller = match access::check_call(&api.access, parts, call.r#type().as_str_name()) {
        Ok(caller) => caller,
        Err(refused) => return *refused,
    };
    let key = match idempotency_key(headers) {
        Ok(key) => key,
        Err(refused) => return *refused,
    };
    let context = Context {
        api,
        caller,
        key,
        headers,
        extensions: &parts.extensions,
        media,
    };
    Box::pin(dispatch(&context, call)).await
}

async fn dispatch(context: &Context<'_>, mut call: Box<Call>) -> Reply {
    if let Some(change) = OperatorChange::take_from(&mut call).map(Box::new) {
        return Box::pin(change::submit(context.api, context.asker(), change)).await;
    }
    match call.r#type() {
        call::Type::GetHealth => node::health(context),
        call::Type::GetFlags => node::flags(context),
        call::Type::GetVersion => node::version(context),
        call::Type::GetMetrics => node::metrics(context).await,
        call::Type::GetLoggingLevel => node::logging_level(context),
        call::Type::SetLoggingLevel => node::set_logging_level(context, call.set_logging_level),
        call::Type::GetMaster => node::master(context),
        call::Type::ReadLog => node::read_log(context, call.read_log.unwrap_or_default()),
        // A master serves no files.
        call::Type::ListFiles | call::Type::ReadFile => reply::status_line(StatusCode::NOT_FOUND),
        call::Type::GetState => state::read(context, Part::State).await,
        call::Type::GetAgents => state::read(context, Part::Agents).await,
        call::Type::GetFrameworks => state::read(context, Part::Frameworks).await,
        call::Type::GetExecutors => state::read(context, Part::Executors).await,
        call::Type::GetTasks => state::read(context, Part::Tasks).await,
        call::Type::GetRoles | call::Type::GetWeights | call::Type::GetQuota => {
            roles::read(context, call.r#type()).await
        }
        call::Type::GetOperations => operations::read(context).await,
        call::Type::GetMaintenanceSchedule => agents::schedule(context),
        call::Type::GetMaintenanceStatus => agents::status(context),
        call::Type::Subscribe => stream::open(context).await,
        // The changes were submitted above. They are listed, so that no new call can be forgotten.
        call::Type::Unknown
        | call::Type::UpdateWeights
        | call::Type::UpdateQuota
        | call::Type::SetQuota
        | call::Type::RemoveQuota
        | call::Type::ReserveResources
        | call::Type::UnreserveResources
        | call::Type::CreateVolumes
        | call::Type::DestroyVolumes
        | call::Type::GrowVolume
        | call::Type::ShrinkVolume
        | call::Type::UpdateMaintenanceSchedule
        | call::Type::StartMaintenance
        | call::Type::StopMaintenance
        | call::Type::DrainAgent
        | call::Type::DeactivateAgent
        | call::Type::ReactivateAgent
        | call::Type::MarkAgentGone
        | call::Type::Teardown => reply::status_line(StatusCode::NOT_IMPLEMENTED),
    }
}

/// Encodes a response of the operator API, and compresses it if the client accepts that.
fn answer(context: &Context<'_>, answer: &Response) -> Reply {
    let bytes = reads::write_response(context.media, answer);
    reply::ok(context.headers, context.media.as_str(), bytes)
}

/// Creates an empty response of this type.
fn of_type(kind: response::Type) -> Response {
    Response {
        r#type: Some(kind as i32),
        ..Response::default()
    }
}
