//! A session: a command that runs in a task's container while a client is connected, or a TCP
//! connection to a port of the task.

mod input;

use std::time::Duration;

use bytes::Bytes;
use caprock_proto::Protobuf;
use caprock_proto::mesos::v1::agent::call::{LaunchNestedContainerSession, WaitNestedContainer};
use caprock_proto::mesos::v1::agent::process_io::Data;
use caprock_proto::mesos::v1::agent::{Call, ProcessIo, Response, call};
use caprock_proto::mesos::v1::{CommandInfo, ContainerId, ContainerInfo, TtyInfo};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use tokio::sync::mpsc;

use crate::http::{Http, PROTOBUF, body_of, expect_status};
use crate::{ClientError, EventStream};
pub use input::Input;

const PATH: &str = "/api/v1";
const RECORDS: &str = "application/recordio";

/// Agents send a heartbeat every 30 s.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// An open session. It ends when this is dropped.
#[derive(Debug)]
pub struct Session {
    http: Http,
    agent: String,
    id: ContainerId,
    output: EventStream<ProcessIo>,
    /// Receives the error if the input is rejected or lost, or the master is lost.
    rejections: (mpsc::Sender<ClientError>, mpsc::Receiver<ClientError>),
}

impl Session {
    /// Starts a command in a container of the agent at `host:port`, optionally with a terminal.
    ///
    /// # Errors
    /// Fails if the agent does not respond or rejects the request.
    pub async fn open(
        agent: &str,
        container: ContainerId,
        command: CommandInfo,
        terminal: Option<TtyInfo>,
    ) -> Result<Self, ClientError> {
        let id = ContainerId {
            value: uuid::Uuid::new_v4().to_string(),
            parent: Some(Box::new(container)),
        };
        let container = terminal.map(|terminal| ContainerInfo {
            tty_info: Some(terminal),
            ..mesos()
        });
        let launch = LaunchNestedContainerSession {
            container_id: id.clone(),
            command: Some(command),
            container,
        };
        let call = Call {
            r#type: Some(call::Type::LaunchNestedContainerSession.into()),
            launch_nested_container_session: Some(launch),
            ..Call::default()
        };
        let http = Http::default();
        let response = post(&http, agent, &call, RECORDS).await?;
        let output = EventStream::new(agent.to_owned(), response.into_body(), SILENCE_MAX);
        Ok(Self {
            http,
            agent: agent.to_owned(),
            id,
            output,
            rejections: mpsc::channel(1),
        })
    }

    /// Opens a connection with this request for `/port-forward`.
    pub(crate) async fn connect(http: &Http, agent: &str, path: &str) -> Result<Self, ClientError> {
        let mut headers = HeaderMap::new();
        headers.insert(header::ACCEPT, HeaderValue::from_static(RECORDS));
        headers.insert("message-accept", HeaderValue::from_static(PROTOBUF));
        let (address, response) = http.post(agent, path, &headers, Bytes::new()).await?;
        let response = expect_status(&address, response, &[StatusCode::OK]).await?;
        let ids = response.headers().get("caprock-session");
        let ids = ids.and_then(|it| it.to_str().ok()).into_iter();
        let id = ids
            .flat_map(|it| it.split('.'))
            .fold(None, |parent, value| {
                let value = value.to_owned();
                Some(Box::new(ContainerId { value, parent }))
            });
        let id = id.ok_or_else(|| ClientError::BadAnswer {
            address,
            reason: "the response names no session".to_owned(),
        })?;
        Ok(Self {
            http: http.clone(),
            agent: agent.to_owned(),
            id: *id,
            output: EventStream::new(agent.to_owned(), response.into_body(), SILENCE_MAX),
            rejections: mpsc::channel(1),
        })
    }

    /// Makes [`Self::next`] fail with this error, if it occurs before the session is dropped.
    pub(crate) fn fail_on(&self, error: impl Future<Output = ClientError> + Send + 'static) {
        let rejections = self.rejections.0.clone();
        tokio::spawn(async move {
            tokio::select! {
                error = error => rejections.send(error).await.ok(),
                () = rejections.closed() => None,
            }
        });
    }

    /// Returns the command's next output, or `None` once it has exited.
    ///
    /// # Errors
    /// Fails if the connection breaks or the input is rejected or lost.
    pub async fn next(&mut self) -> Result<Option<Data>, ClientError> {
        self.output.resume();
        loop {
            let record = tokio::select! {
                record = self.output.next() => record?,
                Some(rejection) = self.rejections.1.recv() => return Err(rejection),
            };
            match record {
                Some(ProcessIo { data: None, .. }) => {}
                record => return Ok(record.and_then(|record| record.data)),
            }
        }
    }

    /// Connects the input. If that is denied, or the input is lost while the command could still
    /// read it, [`Self::next`] returns the error.
    pub fn input(&self) -> Input {
        let (input, failure) = Input::open(self.agent.clone(), self.id.clone());
        self.fail_on(failure);
        input
    }

    /// Returns the command's wait status after it has exited.
    ///
    /// # Errors
    /// Fails if the agent does not respond or no longer knows the command.
    pub async fn status(&self) -> Result<Option<i32>, ClientError> {
        let call = Call {
            r#type: Some(call::Type::WaitNestedContainer.into()),
            wait_nested_container: Some(WaitNestedContainer {
                container_id: self.id.clone(),
            }),
            ..Call::default()
        };
        let response = post(&self.http, &self.agent, &call, PROTOBUF).await?;
        let body = body_of(&self.agent, response).await?;
        let answer = Response::from_protobuf(&body).map_err(|error| ClientError::BadAnswer {
            address: self.agent.clone(),
            reason: error.to_string(),
        })?;
        Ok(answer.wait_nested_container.and_then(|end| end.exit_status))
    }
}

fn mesos() -> ContainerInfo {
    ContainerInfo {
        r#type: caprock_proto::mesos::v1::container_info::Type::Mesos.into(),
        ..ContainerInfo::default()
    }
}

async fn post(
    http: &Http,
    agent: &str,
    call: &Call,
    accept: &'static str,
) -> Result<http::Response<hyper::body::Incoming>, ClientError> {
    let mut headers = HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static(accept))]);
    if accept == RECORDS {
        // This header sets the record type. The agent rejects it on non-streaming calls.
        headers.insert("message-accept", HeaderValue::from_static(PROTOBUF));
    }
    let body = call.to_protobuf().into();
    let (address, response) = http.post(agent, PATH, &headers, body).await?;
    expect_status(&address, response, &[StatusCode::OK]).await
}
