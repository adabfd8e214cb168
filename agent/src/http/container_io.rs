//! LAUNCH_NESTED_CONTAINER_SESSION and related calls, which run a command next to a running
//! container and stream its output and input as records.

use std::time::Duration;

use bytes::Bytes;
use caprock_http::stream::{self, Sender};
use caprock_http::{Reply, accept, reply};
use caprock_proto::mesos::v1::DurationInfo;
use caprock_proto::mesos::v1::agent::call::attach_container_input::Type as InputType;
use caprock_proto::mesos::v1::agent::call::{AttachContainerInput, Type};
use caprock_proto::mesos::v1::agent::process_io::control::{Heartbeat, Type as ControlType};
use caprock_proto::mesos::v1::agent::process_io::data::Type as DataType;
use caprock_proto::mesos::v1::agent::process_io::{Control, Data, Type as IoType};
use caprock_proto::mesos::v1::agent::{Call, ProcessIo};
use caprock_proto::{MediaType, recordio};
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::sync::mpsc;

use super::audit::{self, Opener};
use super::nested::{not_found, path_of};
use super::{Context, Refusal, access};
use crate::auth::Caller;
use crate::containerizer::exec_session::OpenSession;
use crate::containerizer::streams::{Output, SessionInput};

/// Media type of the records of a streamed request.
pub const MESSAGE_CONTENT_TYPE: &str = "message-content-type";
/// Media type of the records of a streamed response.
pub const MESSAGE_ACCEPT: &str = "message-accept";

/// The default of Mesos' `--http_heartbeat_interval`.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
const RECORD_MAX_BYTES: usize = 4 << 20;
const RECORDS_WAITING: usize = 16;

/// Starts a session, and responds with its output.
pub async fn launch(context: &Context, headers: &HeaderMap, call: &Call) -> Result<Reply, Refusal> {
    let media = output_media(headers)?;
    let wanted = call
        .launch_nested_container_session
        .clone()
        .unwrap_or_default();
    let id = path_of(&wanted.container_id)?;
    let command = wanted.command.unwrap_or_default();
    let container = wanted.container.as_ref();
    let open = context
        .containerizer
        .open_session(id.clone(), &command, container)
        .await
        .map_err(|error| reply::bad_request(error.to_string()))?;
    let terminal = container.and_then(|container| container.tty_info.as_ref());
    if let Some(size) = terminal.and_then(|terminal| terminal.window_size.as_ref())
        && let Some(session) = context.containerizer.session(&id)
    {
        let size = SessionInput::WindowSize {
            rows: small(size.rows),
            columns: small(size.columns),
        };
        // The session was just opened, so its queue is empty unless it has already exited.
        let _ = session.input.try_send(size);
    }
    let (records, reply) = open_records(media);
    tokio::spawn(forward(open, records, Opener::new(context, id)));
    Ok(reply)
}

/// Sends the records of a streamed response to the client.
pub struct Records {
    sender: Sender,
    media: MediaType,
}

/// Starts a streamed response.
pub fn open_records(media: MediaType) -> (Records, Reply) {
    let (sender, mut reply) = stream::open(accept::RECORDIO, RECORDS_WAITING);
    let inner = HeaderValue::from_static(media.as_str());
    reply.headers_mut().insert(MESSAGE_CONTENT_TYPE, inner);
    (Records { sender, media }, reply)
}

impl Records {
    /// Sends a piece of output. Returns `None` if the client has disconnected.
    pub async fn data(&self, kind: DataType, data: Bytes) -> Option<()> {
        self.send(&data_record(kind, data)).await
    }

    /// Sends a heartbeat.
    pub async fn heartbeat(&self) -> Option<()> {
        self.send(&heartbeat_record()).await
    }

    /// Waits until the client has disconnected.
    pub async fn closed(&self) {
        self.sender.closed().await;
    }

    async fn send(&self, record: &ProcessIo) -> Option<()> {
        let mut bytes = Vec::new();
        caprock_proto::encode(self.media, record, &mut bytes);
        self.sender.send(stream::frame(&bytes)).await.ok()
    }
}

/// Selects the media type of the output records: JSON, unless the client asks for protobuf.
pub fn output_media(headers: &HeaderMap) -> Result<MediaType, Refusal> {
    if !accept::allows(headers, accept::RECORDIO) {
        let text = "Expecting 'Accept' to allow application/recordio";
        return Err(reply::text(StatusCode::NOT_ACCEPTABLE, text).into());
    }
    let Some(inner) = headers.get(MESSAGE_ACCEPT) else {
        return Ok(MediaType::Json);
    };
    let media = inner
        .to_str()
        .ok()
        .and_then(MediaType::from_content_type)
        .ok_or_else(|| {
            let text =
                "Expecting 'Message-Accept' to allow application/json or application/x-protobuf";
            reply::text(StatusCode::NOT_ACCEPTABLE, text)
        })?;
    Ok(media)
}

async fn forward(mut open: OpenSession, records: Records, _opener: Opener) {
    let mut heartbeat = tokio::time::interval(HEARTBEAT_INTERVAL);
    // The first tick completes immediately.
    heartbeat.tick().await;
    loop {
        let sent = tokio::select! {
            output = open.next() => match output {
                Some(Output::Stdout(data)) => records.data(DataType::Stdout, data).await,
                Some(Output::Stderr(data)) => records.data(DataType::Stderr, data).await,
                None => return,
            },
            _ = heartbeat.tick() => records.heartbeat().await,
            // The session is killed when its client disconnects.
            () = records.closed() => return,
        };
        if sent.is_none() {
            return;
        }
    }
}

fn data_record(kind: DataType, data: Bytes) -> ProcessIo {
    ProcessIo {
        r#type: Some(IoType::Data.into()),
        data: Some(Data {
            r#type: Some(kind.into()),
            data: Some(data),
        }),
        control: None,
    }
}

fn heartbeat_record() -> ProcessIo {
    let nanoseconds = i64::try_from(HEARTBEAT_INTERVAL.as_nanos()).unwrap_or_default();
    let heartbeat = Heartbeat {
        interval: Some(DurationInfo { nanoseconds }),
    };
    ProcessIo {
        r#type: Some(IoType::Control.into()),
        data: None,
        control: Some(Control {
            r#type: Some(ControlType::Heartbeat.into()),
            tty_info: None,
            heartbeat: Some(heartbeat),
        }),
    }
}

/// Handles ATTACH_CONTAINER_INPUT. The first record names the session, and the others are its
/// input.
pub async fn attach_input(
    context: &Context,
    caller: &Caller,
    request: Request<Incoming>,
) -> Result<Reply, Refusal> {
    let (parts, mut body) = request.into_parts();
    if parts.method != http::Method::POST {
        return Err(reply::method_not_allowed(&[http::Method::POST], &parts.method).into());
    }
    let media = input_media(&parts.headers)?;
    let mut decoder = recordio::Decoder::new(RECORD_MAX_BYTES);
    let mut session: Option<mpsc::Sender<SessionInput>> = None;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| reply::bad_request(error.to_string()))?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        decoder.feed(&data);
        while let Some(record) = decoder
            .next()
            .map_err(|error| reply::bad_request(error.to_string()))?
        {
            let input = decode_input(media, record)?;
            match &session {
                None => {
                    access::check_input(context, caller, input.container_id.as_ref()).await?;
                    session = Some(find(context, &input).await?);
                    if let Some(id) = &input.container_id {
                        audit::note_input(context, caller, &parts.extensions, id);
                    }
                }
                Some(session) => {
                    let Some(input) = input_of(&input) else {
                        continue;
                    };
                    if session.send(input).await.is_err() {
                        // The command has exited or is not reading its input.
                        return Ok(reply::empty(StatusCode::OK));
                    }
                }
            }
        }
    }
    Ok(reply::empty(StatusCode::OK))
}

fn input_media(headers: &HeaderMap) -> Result<MediaType, Refusal> {
    let Some(inner) = headers.get(MESSAGE_CONTENT_TYPE) else {
        let text = "Expecting 'Message-Content-Type' to be set for streaming requests";
        return Err(reply::bad_request(text).into());
    };
    let media = inner
        .to_str()
        .ok()
        .and_then(MediaType::from_content_type)
        .ok_or_else(|| {
            let text = "Expecting 'Message-Content-Type' of application/json or \
                    application/x-protobuf";
            reply::text(StatusCode::UNSUPPORTED_MEDIA_TYPE, text)
        })?;
    Ok(media)
}

fn decode_input(media: MediaType, record: Bytes) -> Result<AttachContainerInput, Refusal> {
    let call: Call = caprock_proto::decode(media, record)
        .map_err(|error| reply::bad_request(error.to_string()))?;
    if call.r#type() != Type::AttachContainerInput {
        let text = "Streaming 'Content-Type' application/recordio is not supported for this call";
        return Err(reply::text(StatusCode::UNSUPPORTED_MEDIA_TYPE, text).into());
    }
    let input = call.attach_container_input.ok_or_else(|| {
        reply::bad_request(
            "Failed to validate agent::Call: Expecting 'attach_container_input' to be present",
        )
    })?;
    Ok(input)
}

async fn find(
    context: &Context,
    first: &AttachContainerInput,
) -> Result<mpsc::Sender<SessionInput>, Refusal> {
    let Some(id) = first
        .container_id
        .as_ref()
        .filter(|_| first.r#type() == InputType::ContainerId)
    else {
        let text = "Expecting 'attach_container_input.container_id' to be present";
        return Err(reply::bad_request(text).into());
    };
    let path = path_of(id)?;
    if let Some(input) = context.forwards.take_input(&path) {
        return Ok(input);
    }
    let input = context.containerizer.input_of(&path).await;
    Ok(input.ok_or_else(|| not_found(id))?)
}

fn input_of(input: &AttachContainerInput) -> Option<SessionInput> {
    let io = input.process_io.as_ref()?;
    match io.r#type() {
        IoType::Data => {
            let data = io.data.as_ref()?;
            Some(SessionInput::Data(data.data.clone().unwrap_or_default()))
        }
        IoType::Control => {
            let size = io
                .control
                .as_ref()?
                .tty_info
                .as_ref()?
                .window_size
                .as_ref()?;
            Some(SessionInput::WindowSize {
                rows: small(size.rows),
                columns: small(size.columns),
            })
        }
        IoType::Unknown => None,
    }
}

fn small(value: u32) -> u16 {
    u16::try_from(value).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_inner_media_type_is_negotiated() {
        let mut headers = HeaderMap::new();
        assert_eq!(output_media(&headers).unwrap(), MediaType::Json);
        headers.insert(
            "message-accept",
            HeaderValue::from_static("application/x-protobuf"),
        );
        assert_eq!(output_media(&headers).unwrap(), MediaType::Protobuf);
        headers.insert("accept", HeaderValue::from_static("application/json"));
        assert!(output_media(&headers).is_err());
    }
}
