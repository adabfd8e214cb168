//! A session: a command that runs in a task's container while a client is connected, or a TCP
//! connection to a port of the task.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use caprock_proto::mesos::v1::agent::call::{
    AttachContainerInput, LaunchNestedContainerSession, WaitNestedContainer, attach_container_input,
};
use caprock_proto::mesos::v1::agent::process_io::{Control, Data, control, data};
use caprock_proto::mesos::v1::agent::{Call, ProcessIo, Response, call, process_io};
use caprock_proto::mesos::v1::{CommandInfo, ContainerId, ContainerInfo, TtyInfo};
use caprock_proto::{Protobuf, recordio};
use caprock_tls::client::{HttpClient, StreamedBody};
use http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use hyper::body::{Body, Frame};
use tokio::sync::mpsc;

use crate::http::{Http, PROTOBUF, body_of, expect_status};
use crate::{ClientError, EventStream, tls};

const PATH: &str = "/api/v1";
const RECORDS: &str = "application/recordio";

/// Agents send a heartbeat every 30 s.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// The number of input pieces that can be queued.
const INPUT_CAPACITY: usize = 16;

/// An open session. It ends when this is dropped.
#[derive(Debug)]
pub struct Session {
    http: Http,
    agent: String,
    id: ContainerId,
    output: EventStream<ProcessIo>,
    /// Receives the error if the input is rejected or the master is lost.
    rejections: (mpsc::Sender<ClientError>, mpsc::Receiver<ClientError>),
}

/// The sender of a session's input.
#[derive(Debug, Clone)]
pub struct Input {
    records: mpsc::Sender<Bytes>,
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
    /// Fails if the connection breaks or the input is rejected.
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

    /// Connects the input. If that is denied, [`Self::next`] returns the error.
    pub fn input(&self) -> Input {
        let (records, body) = mpsc::channel(INPUT_CAPACITY);
        let first = AttachContainerInput {
            r#type: Some(attach_container_input::Type::ContainerId.into()),
            container_id: Some(self.id.clone()),
            process_io: None,
        };
        // The new channel has capacity for the first record.
        let _ = records.try_send(record_of(first));
        let request = Request::post(tls::url(&self.agent, PATH))
            .header(header::CONTENT_TYPE, RECORDS)
            .header("message-content-type", PROTOBUF)
            .header(header::ACCEPT, PROTOBUF)
            .body(StreamedBody::new(Records(body)));
        if let Ok(mut request) = request {
            crate::credentials::add_to(request.headers_mut());
            let client = HttpClient::new(crate::credentials::connector());
            let (agent, rejections) = (self.agent.clone(), self.rejections.0.clone());
            tokio::spawn(async move {
                // Report only access denials. Other failures can simply mean that the command has
                // exited without reading its input.
                let response = client.stream(request).await.ok()?;
                let failure = expect_status(&agent, response, &[StatusCode::OK]).await;
                let rejection = failure.err().filter(|it| it.access_problem().is_some())?;
                rejections.send(rejection).await.ok()
            });
        }
        Input { records }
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

impl Input {
    /// Sends bytes; empty bytes close the input. Returns false if the session accepts no more
    /// input.
    pub async fn write(&self, bytes: Bytes) -> bool {
        let data = Data {
            r#type: Some(data::Type::Stdin.into()),
            data: Some(bytes),
        };
        let io = ProcessIo {
            r#type: Some(process_io::Type::Data.into()),
            data: Some(data),
            control: None,
        };
        self.send(io).await
    }

    /// Sends the size of the terminal.
    pub async fn resize(&self, terminal: TtyInfo) -> bool {
        let control = Control {
            r#type: Some(control::Type::TtyInfo.into()),
            tty_info: Some(terminal),
            heartbeat: None,
        };
        let io = ProcessIo {
            r#type: Some(process_io::Type::Control.into()),
            data: None,
            control: Some(control),
        };
        self.send(io).await
    }

    async fn send(&self, io: ProcessIo) -> bool {
        let input = AttachContainerInput {
            r#type: Some(attach_container_input::Type::ProcessIo.into()),
            container_id: None,
            process_io: Some(io),
        };
        self.records.send(record_of(input)).await.is_ok()
    }
}

fn mesos() -> ContainerInfo {
    ContainerInfo {
        r#type: caprock_proto::mesos::v1::container_info::Type::Mesos.into(),
        ..ContainerInfo::default()
    }
}

fn record_of(input: AttachContainerInput) -> Bytes {
    let call = Call {
        r#type: Some(call::Type::AttachContainerInput.into()),
        attach_container_input: Some(input),
        ..Call::default()
    };
    let mut record = Vec::new();
    recordio::encode(&call.to_protobuf(), &mut record);
    record.into()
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

/// A request body that stays open as long as there is input.
struct Records(mpsc::Receiver<Bytes>);

impl Body for Records {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        self.0
            .poll_recv(context)
            .map(|record| record.map(|record| Ok(Frame::data(record))))
    }
}
