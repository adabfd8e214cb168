//! A command in the container of a task, for as long as somebody is connected to it.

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
use caprock_proto::recordio;
use http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use hyper::body::{Body, Frame};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use prost::Message;
use tokio::sync::mpsc;

use crate::http::{Http, PROTOBUF, body_of, expect_status};
use crate::{ClientError, EventStream, tls};

const PATH: &str = "/api/v1";
const RECORDS: &str = "application/recordio";

/// Agents send a sign of life every 30 s.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// Pieces of input that wait for the network.
const INPUT_CAPACITY: usize = 16;

/// An open session. It ends when this is dropped.
#[derive(Debug)]
pub struct Session {
    http: Http,
    agent: String,
    id: ContainerId,
    output: EventStream<ProcessIo>,
    /// Receives the error if the input is rejected.
    rejections: (mpsc::Sender<ClientError>, mpsc::Receiver<ClientError>),
}

/// Where the input of a session goes.
#[derive(Debug, Clone)]
pub struct Input {
    records: mpsc::Sender<Bytes>,
}

impl Session {
    /// Starts a command in a container of the agent at `host:port`, at a terminal if there is one.
    ///
    /// # Errors
    /// The agent does not answer, or refuses.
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

    /// What the command writes next; none when it has ended.
    ///
    /// # Errors
    /// The connection broke, or the input was rejected.
    pub async fn next(&mut self) -> Result<Option<Data>, ClientError> {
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
        // There is room for the first one.
        let _ = records.try_send(record_of(first));
        let request = Request::post(tls::url(&self.agent, PATH))
            .header(header::CONTENT_TYPE, RECORDS)
            .header("message-content-type", PROTOBUF)
            .header(header::ACCEPT, PROTOBUF)
            .body(Records(body));
        if let Ok(mut request) = request {
            crate::credentials::add_to(request.headers_mut());
            let client = Client::builder(TokioExecutor::new()).build(tls::connector());
            let (agent, rejections) = (self.agent.clone(), self.rejections.0.clone());
            tokio::spawn(async move {
                // Other failures also occur when the command has exited without reading its input.
                let response = client.request(request).await.ok()?;
                let failure = expect_status(&agent, response, &[StatusCode::OK]).await;
                let rejection = failure.err().filter(|it| it.access_problem().is_some())?;
                rejections.send(rejection).await.ok()
            });
        }
        Input { records }
    }

    /// The wait status of the command, after its end.
    ///
    /// # Errors
    /// The agent does not answer, or has forgotten it.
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
        let answer = Response::decode(body).map_err(|error| ClientError::BadAnswer {
            address: self.agent.clone(),
            reason: error.to_string(),
        })?;
        Ok(answer.wait_nested_container.and_then(|end| end.exit_status))
    }
}

impl Input {
    /// Sends bytes; none end the input. False if the session takes no more.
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

    /// Tells the size of the terminal.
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
    recordio::encode(&call.encode_to_vec(), &mut record);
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
        // Says what the records are; other answers are refused with it.
        headers.insert("message-accept", HeaderValue::from_static(PROTOBUF));
    }
    let body = call.encode_to_vec().into();
    let (address, response) = http.post(agent, PATH, &headers, body).await?;
    expect_status(&address, response, &[StatusCode::OK]).await
}

/// The body of a request that goes on for as long as there is input.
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
