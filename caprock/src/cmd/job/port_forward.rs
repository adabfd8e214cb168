//! `caprock job port-forward`: connects a local port to a port of a job's task, through the
//! masters.

use std::net::Ipv4Addr;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::{Bytes, BytesMut};
use caprock_client::Agent;
use caprock_client::agent::TaskPort;
use caprock_client::http::Http;
use caprock_client::session::{Input, Session};
use caprock_jobs::spec::{Spec, port_position};
use caprock_jobs::view::{Detail, RunState, Task};
use caprock_process::open_files;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::task::{LocalSet, spawn_local};

use super::Client;
use crate::block_on;
use crate::cli::job::PortForwardFlags;
use crate::output::{self, Format};

const PIECE_BYTES: usize = 32 * 1024;
/// The delay after `accept` fails, for example because no file descriptor is left.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

pub fn run(flags: &PortForwardFlags) -> anyhow::Result<ExitCode> {
    // Each connection needs three sockets.
    if let Err(error) = open_files::raise() {
        tracing::debug!(%error, "cannot raise the limit of open files");
    }
    block_on(LocalSet::new().run_until(listen(flags)))??;
    Ok(ExitCode::SUCCESS)
}

async fn listen(flags: &PortForwardFlags) -> anyhow::Result<()> {
    let detail = Client::new(&flags.query.target).detail(&flags.job).await?;
    let forwarder = Rc::new(Forwarder {
        job: flags.job.clone(),
        index: flags.index,
        port: flags.port.clone(),
        client: Client::with_failover_timeout(&flags.query.target),
        http: Http::default(),
    });
    match select(&detail, flags.index, flags.port.as_deref())? {
        Some((agent, port)) => forwarder.agent(agent).check_port(&port).await?,
        None => eprintln!("note: {}", not_running(&detail, flags.index)),
    }
    let stop = crate::stop::stop_signal()?;
    let listener = caprock_http::server::bind((Ipv4Addr::LOCALHOST, flags.local_port).into());
    let listener = listener.with_context(|| {
        let port = flags.local_port;
        format!("cannot listen on port {port}; pass another, or 0 for any free port")
    })?;
    let (address, name) = (listener.local_addr()?, super::name_of(&detail.summary));
    let line = match flags.query.output {
        Format::Json => {
            serde_json::json!({"job": detail.summary.id, "address": address}).to_string()
        }
        Format::Table => format!("forwarding {address} to job {name}"),
    };
    output::write_out(format!("{line}\n").as_bytes())?;
    tokio::pin!(stop);
    loop {
        tokio::select! {
            () = &mut stop => return Ok(()),
            accepted = listener.accept() => match accepted {
                Ok((socket, _)) => drop(spawn_local(Rc::clone(&forwarder).serve(socket))),
                Err(error) => {
                    eprintln!("warning: cannot accept a connection: {error}");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            },
        }
    }
}

struct Forwarder {
    job: String,
    index: Option<u32>,
    port: Option<String>,
    client: Client,
    http: Http,
}

impl Forwarder {
    fn agent(&self, id: &str) -> Agent {
        let masters = self.client.masters.clone();
        Agent::new(self.http.clone(), masters, id, None)
    }

    async fn serve(self: Rc<Self>, mut socket: TcpStream) {
        match Box::pin(self.forward(&mut socket)).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => eprintln!("warning: {}", output::visible(&format!("{error:#}"))),
        }
        // A reset keeps the local program from taking a truncated stream for a whole one.
        if let Err(error) = socket.set_zero_linger() {
            tracing::debug!(%error, "cannot reset a forwarded connection");
        }
    }

    /// Forwards one connection. Returns false if the local program has reset it.
    async fn forward(&self, socket: &mut TcpStream) -> anyhow::Result<bool> {
        socket.set_nodelay(true)?;
        let detail = self.client.detail(&self.job).await?;
        let selected = select(&detail, self.index, self.port.as_deref())?;
        let (agent, port) = selected.ok_or_else(|| anyhow!(not_running(&detail, self.index)))?;
        let session = self.agent(agent).connect(&port).await?;
        drop(detail);
        let (reader, writer) = socket.split();
        let input = session.input();
        tokio::select! {
            is_complete = receive(session, writer) => is_complete,
            () = send(reader, input) => Ok(false),
        }
    }
}

/// Copies the task's output. The agent ends the session when both directions have ended.
async fn receive(mut session: Session, mut writer: WriteHalf<'_>) -> anyhow::Result<bool> {
    let mut is_complete = false;
    while let Some(piece) = session.next().await? {
        let data = piece.data.unwrap_or_default();
        is_complete = data.is_empty();
        let written = if is_complete {
            writer.shutdown().await
        } else {
            writer.write_all(&data).await
        };
        if written.is_err() {
            return Ok(false);
        }
    }
    ensure!(
        is_complete,
        "a connection was reset by the task, or lost on the way to it"
    );
    Ok(true)
}

/// Copies the local program's input. It completes only if that program resets the connection.
async fn send(mut reader: ReadHalf<'_>, input: Input) {
    loop {
        let mut piece = BytesMut::with_capacity(PIECE_BYTES);
        let Ok(length) = reader.read_buf(&mut piece).await else {
            return;
        };
        if !input.write(Bytes::from(piece)).await || length == 0 {
            drop(input);
            return std::future::pending().await;
        }
    }
}

fn not_running(detail: &Detail, index: Option<u32>) -> String {
    let id = detail.summary.id;
    let task = index.map_or_else(|| "no task".to_owned(), |it| format!("no task {it}"));
    format!("job {id} runs {task} at the moment: see 'caprock job status {id}'")
}

/// Returns the ID of the agent and the port to connect to, or `None` if the task may run later.
fn select<'a>(
    detail: &'a Detail,
    index: Option<u32>,
    port: Option<&str>,
) -> anyhow::Result<Option<(&'a str, TaskPort)>> {
    let (job, id) = (&detail.summary, detail.summary.id);
    ensure!(
        !job.state.is_finished(),
        "job {id} has finished: see 'caprock job status {id}'"
    );
    ensure!(
        !job.is_scheduled(),
        "job {id} is a schedule: name one of its runs by its ID"
    );
    let wanted = Wanted::parse(&detail.spec, port)?;
    let is_selected = |run: &&Task| index.is_none_or(|index| run.index.0 == index);
    let runs = Vec::from_iter(detail.runs.iter().filter(is_selected));
    if let Some(index) = index.filter(|_| runs.is_empty()) {
        bail!("job {id} has no task with the index {index}: see 'caprock job status {id}'");
    }
    let tasks = (runs.into_iter()).flat_map(|run| [Some(run), run.replaces.as_deref()]);
    let running = tasks.flatten().filter(|it| it.state == RunState::Running);
    let rank = |task: &&Task| (!wanted.is_number_of(task), task.ready == Some(false));
    let Some(task) = running.min_by_key(rank) else {
        return Ok(None);
    };
    let (Some(agent), Some(task_id)) = (&task.agent, &task.id) else {
        return Ok(None);
    };
    let port = wanted.of(task).with_context(|| {
        format!("task {task_id} runs a version without this port: wait for its update")
    })?;
    let port = TaskPort {
        framework: detail.framework_id.clone(),
        task: task_id.clone(),
        port,
    };
    Ok(Some((&agent.id, port)))
}

/// The value of `--port`.
#[derive(Debug, PartialEq, Eq)]
enum Wanted<'a> {
    /// The agent checks that the number belongs to the task.
    Number(u16),
    Name(&'a str),
    Position(usize),
}

impl<'a> Wanted<'a> {
    fn parse(spec: &Spec, port: Option<&'a str>) -> anyhow::Result<Self> {
        let Some(port) = port else {
            ensure!(
                spec.port_count() > 0,
                "the job has no ports: submit it with --ports 1, and let its program listen on \
                 $PORT0"
            );
            return Ok(Self::Position(0));
        };
        if spec.named_ports.contains_key(port) {
            return Ok(Self::Name(port));
        }
        let number = port.parse().ok().filter(|it| *it != 0).map(Self::Number);
        let found = number.or_else(|| port_position(spec, port).map(Self::Position));
        found.with_context(|| {
            let unnamed = (0..spec.ports).map(|position| format!("PORT{position}"));
            let names = Vec::from_iter(unnamed.chain(spec.named_ports.keys().cloned()));
            match names.as_slice() {
                [] => "the job has no ports: submit it with --ports 1".to_owned(),
                names => format!("the job has no port '{port}': use {}", names.join(", ")),
            }
        })
    }

    fn is_number_of(&self, task: &Task) -> bool {
        matches!(self, Self::Number(port) if task.ports.contains(&u64::from(*port)))
    }

    fn of(&self, task: &Task) -> Option<u16> {
        let port = match self {
            Self::Number(port) => return Some(*port),
            Self::Name(name) => task.named_ports.get(*name),
            Self::Position(position) => task.ports.get(*position),
        };
        u16::try_from(*port?).ok()
    }
}
