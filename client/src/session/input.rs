//! The input of a session. It has a connection of its own, whose request lasts as long as the
//! input does, and whose response comes only at its end.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use caprock_proto::mesos::v1::agent::call::{AttachContainerInput, attach_container_input};
use caprock_proto::mesos::v1::agent::process_io::{Control, Data, control, data};
use caprock_proto::mesos::v1::agent::{Call, ProcessIo, call, process_io};
use caprock_proto::mesos::v1::tty_info::WindowSize;
use caprock_proto::mesos::v1::{ContainerId, DurationInfo, TtyInfo};
use caprock_proto::{Protobuf, recordio};
use caprock_tls::client::{HttpClient, StreamedBody};
use futures::stream::{self, BoxStream, StreamExt};
use http::{Request, StatusCode, header};
use http_body_util::StreamBody;
use hyper::body::Frame;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::{PATH, RECORDS};
use crate::http::{PROTOBUF, broken, expect_status};
use crate::{ClientError, credentials, tls};

/// Proxies close a connection that is idle for about a minute.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
/// How long a session may take to end after its input has failed because its command has exited.
const EXIT_DELAY: Duration = Duration::from_secs(1);
/// How long an agent may take to report that a command accepts no more input.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of input pieces that can be queued.
const CAPACITY: usize = 16;

/// The sender of a session's input.
#[derive(Debug, Clone)]
pub struct Input {
    records: mpsc::Sender<Bytes>,
}

impl Input {
    /// Returns the sender, and the work that delivers the input. That work completes only if the
    /// input is denied or lost.
    pub(super) fn open(
        agent: String,
        id: ContainerId,
    ) -> (Self, impl Future<Output = ClientError> + Send + 'static) {
        let (records, queued) = mpsc::channel(CAPACITY);
        let deliver = async move {
            match Box::pin(deliver(&agent, &id, queued)).await {
                Ok(()) => std::future::pending().await,
                Err(error) => error,
            }
        };
        (Self { records }, deliver)
    }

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
        self.records.send(io_record(io)).await.is_ok()
    }

    /// Sends the size of the terminal.
    pub async fn resize(&self, terminal: TtyInfo) -> bool {
        self.records.send(size_record(terminal)).await.is_ok()
    }
}

async fn deliver(
    agent: &str,
    id: &ContainerId,
    queued: mpsc::Receiver<Bytes>,
) -> Result<(), ClientError> {
    let Err(error) = attach(agent, id, with_heartbeats(queued)).await else {
        return Ok(());
    };
    if error.access_problem().is_some() {
        return Err(error);
    }
    sleep(EXIT_DELAY).await;
    if is_closed(agent, id).await {
        return Ok(());
    }
    let cause = match error {
        ClientError::Broken { reason, .. } => reason,
        other => other.to_string(),
    };
    Err(ClientError::Broken {
        address: agent.to_owned(),
        reason: format!("the input was lost: {cause}"),
    })
}

/// Returns whether the command has exited or has closed its input. An agent responds early then,
/// and closes the connection, so a client that is still writing may see a failure instead. This
/// request stays open without writing, and an agent leaves it unanswered if it could deliver it.
async fn is_closed(agent: &str, id: &ContainerId) -> bool {
    // Unlike data, a size is harmless for a command that is still reading.
    let size = size_record(TtyInfo {
        window_size: Some(WindowSize {
            rows: 24,
            columns: 80,
        }),
    });
    let records = stream::iter([size]).chain(stream::pending()).boxed();
    let answer = timeout(CHECK_TIMEOUT, attach(agent, id, records)).await;
    answer.is_ok_and(|it| matches!(it, Ok(()) | Err(ClientError::Status { status: 404, .. })))
}

/// Sends ATTACH_CONTAINER_INPUT with these records, and waits for its response.
async fn attach(
    agent: &str,
    id: &ContainerId,
    records: BoxStream<'static, Bytes>,
) -> Result<(), ClientError> {
    let first = record_of(AttachContainerInput {
        r#type: Some(attach_container_input::Type::ContainerId.into()),
        container_id: Some(id.clone()),
        process_io: None,
    });
    let frames = stream::iter([first])
        .chain(records)
        .map(|record| Ok::<_, Infallible>(Frame::data(record)));
    let mut request = Request::post(tls::url(agent, PATH))
        .header(header::CONTENT_TYPE, RECORDS)
        .header("message-content-type", PROTOBUF)
        .header(header::ACCEPT, PROTOBUF)
        .body(StreamedBody::new(StreamBody::new(frames)))
        .map_err(|_| ClientError::BadAddress(agent.to_owned()))?;
    credentials::add_to(request.headers_mut());
    let client = HttpClient::new(credentials::connector());
    let response = client.stream(request).await;
    let response = response.map_err(|error| broken(agent, &error))?;
    expect_status(agent, response, &[StatusCode::OK]).await?;
    Ok(())
}

fn with_heartbeats(queued: mpsc::Receiver<Bytes>) -> BoxStream<'static, Bytes> {
    let next = |mut queued: mpsc::Receiver<Bytes>| async move {
        let record = timeout(HEARTBEAT_INTERVAL, queued.recv()).await;
        let record = record.unwrap_or_else(|_| Some(heartbeat_record()))?;
        Some((record, queued))
    };
    stream::unfold(queued, next).fuse().boxed()
}

fn heartbeat_record() -> Bytes {
    let nanoseconds = i64::try_from(HEARTBEAT_INTERVAL.as_nanos()).unwrap_or_default();
    let interval = Some(DurationInfo { nanoseconds });
    control_record(Control {
        r#type: Some(control::Type::Heartbeat.into()),
        tty_info: None,
        heartbeat: Some(control::Heartbeat { interval }),
    })
}

fn size_record(terminal: TtyInfo) -> Bytes {
    control_record(Control {
        r#type: Some(control::Type::TtyInfo.into()),
        tty_info: Some(terminal),
        heartbeat: None,
    })
}

fn control_record(control: Control) -> Bytes {
    io_record(ProcessIo {
        r#type: Some(process_io::Type::Control.into()),
        data: None,
        control: Some(control),
    })
}

fn io_record(io: ProcessIo) -> Bytes {
    record_of(AttachContainerInput {
        r#type: Some(attach_container_input::Type::ProcessIo.into()),
        container_id: None,
        process_io: Some(io),
    })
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

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_input_sends_heartbeats_until_it_ends() {
        let (sender, queued) = mpsc::channel(1);
        let (mut records, started) = (with_heartbeats(queued), Instant::now());
        for _ in 0..4 {
            assert_eq!(records.next().await, Some(heartbeat_record()));
        }
        assert_eq!(started.elapsed(), Duration::from_secs(60));
        sender.send(Bytes::from("key")).await.unwrap();
        drop(sender);
        assert_eq!(records.collect::<Vec<_>>().await, ["key"]);
    }

    /// Delivers an input whose connection breaks. The agent then sends this to the next request.
    async fn after_a_break(response: &'static str) -> Result<(), ClientError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let agent = listener.local_addr().unwrap().to_string();
        let server = tokio::spawn(async move {
            let mut buffer = [0; 1024];
            let (mut first, _) = listener.accept().await.unwrap();
            assert!(first.read(&mut buffer).await.unwrap() > 0);
            drop(first);
            let (mut second, _) = listener.accept().await.unwrap();
            assert!(second.read(&mut buffer).await.unwrap() > 0);
            second.write_all(response.as_bytes()).await.unwrap();
            std::future::pending::<()>().await;
        });
        let (_input, queued) = mpsc::channel(1);
        let delivered = Box::pin(deliver(&agent, &ContainerId::default(), queued)).await;
        server.abort();
        delivered
    }

    #[tokio::test]
    async fn broken_input_is_reported_unless_the_command_reads_no_more() {
        let (reading, closed, exited) = tokio::join!(
            after_a_break(""),
            after_a_break("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"),
            after_a_break("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"),
        );
        let lost = reading.unwrap_err().to_string();
        assert!(lost.contains("the input was lost"), "{lost}");
        closed.unwrap();
        exited.unwrap();
    }
}
