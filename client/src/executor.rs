//! The executor's side of the v1 API, for executors written in Rust.

use std::env::VarError;
use std::time::Duration;

use bytes::Bytes;
use caprock_proto::Protobuf;
use caprock_proto::mesos::v1::executor::{Call, Event, call};
use caprock_proto::mesos::v1::{ExecutorId, FrameworkId, TaskInfo, TaskStatus, task_status};
use http::{HeaderMap, HeaderValue, StatusCode, header};

use crate::http::{Http, body_of, expect_status};
use crate::{ClientError, EventStream};

const PATH: &str = "/api/v1/executor";

/// An executor that an agent has started.
#[derive(Debug, Clone)]
pub struct Executor {
    http: Http,
    agent: String,
    executor_id: ExecutorId,
    framework_id: FrameworkId,
    /// The credentials for agents that authenticate executors.
    authorization: Option<HeaderValue>,
}

impl Executor {
    /// Reads `MESOS_AGENT_ENDPOINT`, `MESOS_FRAMEWORK_ID` and `MESOS_EXECUTOR_ID`, and
    /// `MESOS_EXECUTOR_AUTHENTICATION_TOKEN` if there is one.
    ///
    /// # Errors
    /// Returns the name of a missing variable, which means that no agent started this process.
    pub fn from_environment() -> Result<Self, (&'static str, VarError)> {
        let get = |name: &'static str| std::env::var(name).map_err(|e| (name, e));
        let agent = get("MESOS_AGENT_ENDPOINT")?;
        let framework = get("MESOS_FRAMEWORK_ID")?;
        let executor = get("MESOS_EXECUTOR_ID")?;
        let mut known = Executor::new(agent, &framework, &executor);
        let token = std::env::var("MESOS_EXECUTOR_AUTHENTICATION_TOKEN").ok();
        let bearer = token.map(|token| HeaderValue::try_from(format!("Bearer {token}")));
        known.authorization = bearer.and_then(Result::ok);
        Ok(known)
    }

    /// Creates an executor of the agent at `host:port`.
    pub fn new(agent: String, framework_id: &str, executor_id: &str) -> Self {
        Executor {
            http: Http::of_executor(),
            agent,
            executor_id: executor_id.into(),
            framework_id: framework_id.into(),
            authorization: None,
        }
    }

    /// Opens the event stream. After a lost connection, call it again with the tasks and updates
    /// that the agent has not acknowledged.
    pub async fn subscribe(
        &self,
        unacknowledged_tasks: Vec<TaskInfo>,
        unacknowledged_updates: Vec<call::Update>,
    ) -> Result<EventStream<Event>, ClientError> {
        let subscribe = call::Subscribe {
            unacknowledged_tasks,
            unacknowledged_updates,
        };
        let call = Call {
            subscribe: Some(subscribe),
            ..self.new_call(call::Type::Subscribe)
        };
        let response = self.post(&call, StatusCode::OK).await?;
        Ok(EventStream::new(
            self.agent.clone(),
            response.into_body(),
            // The agent is on the same machine, and may send nothing for days.
            Duration::MAX,
        ))
    }

    /// Reports a task's state, filling in the source and a new UUID. Returns the update, which the
    /// caller keeps until the agent's ACKNOWLEDGED event.
    pub async fn update(&self, status: TaskStatus) -> Result<call::Update, ClientError> {
        let update = self.new_update(status);
        self.send_update(update.clone()).await?;
        Ok(update)
    }

    /// Builds an update that can be stored before it is sent.
    pub fn new_update(&self, mut status: TaskStatus) -> call::Update {
        status.source = Some(task_status::Source::Executor as i32);
        status.uuid = Some(Bytes::copy_from_slice(uuid::Uuid::new_v4().as_bytes()));
        call::Update { status }
    }

    /// Sends an update. If that fails, pass it to the next subscription.
    pub async fn send_update(&self, update: call::Update) -> Result<(), ClientError> {
        let call = Call {
            update: Some(update),
            ..self.new_call(call::Type::Update)
        };
        let response = self.post(&call, StatusCode::ACCEPTED).await?;
        body_of(&self.agent, response).await.map(|_| ())
    }

    /// Sends data to the scheduler, best effort.
    pub async fn message(&self, data: Bytes) -> Result<(), ClientError> {
        let message = Some(call::Message { data });
        let call = Call {
            message,
            ..self.new_call(call::Type::Message)
        };
        let response = self.post(&call, StatusCode::ACCEPTED).await?;
        body_of(&self.agent, response).await.map(|_| ())
    }

    fn new_call(&self, kind: call::Type) -> Call {
        Call {
            r#type: Some(kind as i32),
            executor_id: self.executor_id.clone(),
            framework_id: self.framework_id.clone(),
            ..Default::default()
        }
    }

    async fn post(
        &self,
        call: &Call,
        expected: StatusCode,
    ) -> Result<http::Response<hyper::body::Incoming>, ClientError> {
        let body = Bytes::from(call.to_protobuf());
        let authorization = self.authorization.clone();
        let headers = authorization.map(|value| (header::AUTHORIZATION, value));
        let headers = HeaderMap::from_iter(headers);
        let (address, response) = self.http.post(&self.agent, PATH, &headers, body).await?;
        expect_status(&address, response, &[expected]).await
    }
}
