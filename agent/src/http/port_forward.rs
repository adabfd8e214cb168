//! `POST /port-forward`: one TCP connection to a port of a task.
//!
//! The connection is a session like that of a command. The response has its output as records, and
//! names the session, so that ATTACH_CONTAINER_INPUT can send its input. In each direction, empty
//! data is the end of the stream. A request that ends without it resets the connection.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use caprock_agent_core::view::{AgentView, ExecutorView, TaskView};
use caprock_auth::proxied::SESSION;
use caprock_http::{Reply, query, reply};
use caprock_model::Resources;
use caprock_proto::mesos::v1::agent::process_io::data::Type as DataType;
use http::{Extensions, HeaderMap, HeaderValue, StatusCode};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::mpsc;

use super::audit::{self, Opener};
use super::container_io::{self, HEARTBEAT_INTERVAL, Records};
use super::{Context, Refusal, access, nested};
use crate::auth::Caller;
use crate::containerizer::ContainerPath;
use crate::containerizer::streams::SessionInput;

const PIECE_BYTES: usize = 32 * 1024;
const PIECES_WAITING: usize = 4;
/// How long a client may take to attach the input of a new connection.
const INPUT_TIMEOUT: Duration = Duration::from_secs(30);

/// The inputs of the connections that no request has attached to yet.
#[derive(Debug, Default)]
pub struct Forwards(Mutex<BTreeMap<ContainerPath, mpsc::Sender<SessionInput>>>);

impl Forwards {
    /// Hands out the only sender of an input, so that the connection notices when it is lost.
    pub fn take_input(&self, session: &ContainerPath) -> Option<mpsc::Sender<SessionInput>> {
        self.0.lock().remove(session)
    }
}

/// Connects to the port, or with `dry_run` only checks that the caller may.
pub async fn open(
    context: &Context,
    caller: &Caller,
    (headers, extensions): (&HeaderMap, &Extensions),
    parameters: &BTreeMap<String, String>,
) -> Result<Reply, Refusal> {
    let text = |name: &str| parameters.get(name).map_or("", String::as_str);
    let view = context.view().await?;
    let found = running_task(&view, text("framework"), text("task"));
    let container = found.map(|(executor, task)| {
        let outer = executor.container.to_proto();
        let Some(own) = &task.container else {
            return outer;
        };
        let mut nested = own.to_proto();
        nested.parent = Some(Box::new(outer));
        nested
    });
    access::check_session(context, container.as_ref()).await?;
    let Some(((executor, task), container)) = found.zip(container) else {
        let text = format!("task '{}' is not running on this agent", text("task"));
        return Err(reply::text(StatusCode::CONFLICT, text).into());
    };
    let port = text("port").parse().ok().filter(|port| *port != 0);
    let port: u16 = port.ok_or_else(|| reply::bad_request("expected a 'port' from 1 to 65535"))?;
    let own = task.container.as_ref().unwrap_or(&executor.container);
    let namespace = context.containerizer.network_of(own);
    let inner = match namespace {
        // Every port of its own network belongs to the task.
        Some(_) => mapped_port(executor, task, port).unwrap_or(port),
        None if has_port(executor, task, port) => port,
        None => {
            let text = format!(
                "port {port} does not belong to task {}: let the program listen on a port that \
                 its job asks for, such as $PORT0",
                task.id
            );
            return Err(reply::bad_request(text).into());
        }
    };
    if query::flag(parameters, "dry_run")? {
        return Ok(reply::empty(StatusCode::OK));
    }
    let media = container_io::output_media(headers)?;
    let connected = context.containerizer.connect(own, namespace, inner).await;
    let socket = connected.map_err(|error| {
        let text = format!(
            "cannot connect to port {inner} of task {}: {error}",
            task.id
        );
        reply::text(StatusCode::CONFLICT, text)
    })?;
    let mut session = nested::path_of(&container)?;
    session.push(format!("{:032x}", rand::random::<u128>()));
    let name = HeaderValue::try_from(session.join("."))
        .map_err(|error| reply::text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    audit::note_forward(context, caller, extensions, (&container, port));
    let (records, mut reply) = container_io::open_records(media);
    reply.headers_mut().insert(SESSION, name);
    let (sender, input) = mpsc::channel(PIECES_WAITING);
    let forwards = Arc::clone(&context.forwards);
    forwards.0.lock().insert(session.clone(), sender);
    let opener = Opener::new(context, session.clone());
    tokio::spawn(async move {
        // The request with the input may have failed on its way. Without its sender, the connection
        // is reset instead of waiting forever.
        let expire_input = async {
            tokio::time::sleep(INPUT_TIMEOUT).await;
            drop(forwards.take_input(&session));
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = serve(socket, input, &records) => {}
            () = expire_input => {}
        }
        drop((forwards.take_input(&session), opener));
    });
    Ok(reply)
}

fn running_task<'a>(
    view: &'a AgentView,
    framework: &str,
    task: &str,
) -> Option<(&'a ExecutorView, &'a TaskView)> {
    let framework = (view.frameworks.iter()).find(|it| it.id.as_str() == framework)?;
    framework.executors.iter().find_map(|executor| {
        let mut tasks = executor.launched_tasks.iter();
        Some((executor, tasks.find(|it| it.id.as_str() == task)?))
    })
}

fn has_port(executor: &ExecutorView, task: &TaskView, port: u16) -> bool {
    let lists = [&task.info.resources, &executor.info.resources].into_iter();
    let mut resources = lists.filter_map(|list| Resources::from_protos(list).ok());
    resources.any(|it| (it.ports().iter()).any(|(begin, end)| (begin..=end).contains(&port.into())))
}

/// Returns the port inside the container to which a port of the agent leads.
fn mapped_port(executor: &ExecutorView, task: &TaskView, port: u16) -> Option<u16> {
    let containers = task.info.container.iter().chain(&executor.info.container);
    let networks = containers.flat_map(|it| &it.network_infos);
    let mut mappings = networks.flat_map(|it| &it.port_mappings);
    let mapping = mappings.find(|it| it.host_port == u32::from(port))?;
    mapping.container_port.try_into().ok()
}

/// Copies both directions until each has ended, or until one side is lost.
async fn serve(mut socket: TcpStream, input: mpsc::Receiver<SessionInput>, records: &Records) {
    let (reader, writer) = socket.split();
    let copy = async { tokio::try_join!(send_output(reader, records), write_input(writer, input)) };
    let heartbeats = async {
        loop {
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
            if records.heartbeat().await.is_none() {
                return;
            }
        }
    };
    let is_complete = tokio::select! {
        copied = copy => copied.is_ok(),
        () = heartbeats => false,
        () = records.closed() => false,
    };
    // A reset keeps the task from taking a truncated stream for a whole one.
    if !is_complete && let Err(error) = socket.set_zero_linger() {
        tracing::debug!(%error, "cannot reset a forwarded connection");
    }
}

async fn send_output(mut reader: ReadHalf<'_>, records: &Records) -> io::Result<()> {
    loop {
        let mut piece = BytesMut::with_capacity(PIECE_BYTES);
        let length = reader.read_buf(&mut piece).await?;
        let sent = records.data(DataType::Stdout, Bytes::from(piece)).await;
        sent.ok_or(io::ErrorKind::BrokenPipe)?;
        if length == 0 {
            return Ok(());
        }
    }
}

async fn write_input(
    mut writer: WriteHalf<'_>,
    mut input: mpsc::Receiver<SessionInput>,
) -> io::Result<()> {
    while let Some(next) = input.recv().await {
        let SessionInput::Data(data) = next else {
            continue;
        };
        let written = if data.is_empty() {
            writer.shutdown().await
        } else {
            writer.write_all(&data).await
        };
        // A task may respond and close without reading. Its response must still be delivered.
        if data.is_empty() || written.is_err() {
            return Ok(());
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}
