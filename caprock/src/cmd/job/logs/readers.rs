//! Reads logs from all their agents concurrently, and prints them in order. The logs of an agent
//! that is slow or dead lose their turn, so that they delay no others.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use caprock_client::http::Http;
use caprock_client::log_batch::{LogPart, LogReader};
use caprock_client::{Agent, ClientError, Operator};
use caprock_jobs::timeline;
use serde::de::IgnoredAny;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{sleep, timeout};

use super::log::Log;
use super::saved;
use crate::cli::Target;
use crate::cmd::last_known;
use crate::cmd::lookup::{self, Named};
use crate::cmd::run::output::Piece;

/// How long the output of other agents waits for a silent one.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a silent agent is waited for if the store has the end of the log.
const SAVED_TIMEOUT: Duration = Duration::from_secs(5);
const LATE_POLL: Duration = Duration::from_millis(20);
/// Each request in flight needs a file descriptor.
const REQUESTS_MAX: usize = 128;
/// The agents share this many bytes per response, each within these bounds.
const SHARED_BYTES: usize = 32 << 20;
const RESPONSE_BYTES_MIN: usize = 64 << 10;
const RESPONSE_BYTES_MAX: usize = 2 << 20;
const EVENTS_WAITING: usize = 2;

enum Event {
    Piece(Piece),
    /// The log has no more output at the moment, or cannot be read.
    End(Box<Log>, Option<Rc<ClientError>>),
}

/// The logs that one agent reads in one pass.
struct Order {
    logs: VecDeque<Log>,
    response_bytes: usize,
}

/// The printer's side of a [`Worker`].
struct Source {
    orders: mpsc::UnboundedSender<Order>,
    events: mpsc::Receiver<Event>,
    /// The printer takes what this agent has sent, but does not wait for it.
    is_late: bool,
}

/// The readers of all agents of a job.
pub struct Readers<'a> {
    target: &'a Target,
    framework: String,
    http: Http,
    requests: Rc<Semaphore>,
    sources: BTreeMap<String, Source>,
    /// The agent of each log that is being read, in the order of printing.
    turns: Vec<String>,
}

impl<'a> Readers<'a> {
    pub fn new(target: &'a Target, framework: &str) -> Self {
        Self {
            target,
            framework: framework.to_owned(),
            http: Http::default(),
            requests: Rc::new(Semaphore::new(REQUESTS_MAX)),
            sources: BTreeMap::new(),
            turns: Vec::new(),
        }
    }

    /// Starts to read these logs up to their current end.
    pub fn start(&mut self, logs: Vec<Log>) {
        let mut by_agent: BTreeMap<String, VecDeque<Log>> = BTreeMap::new();
        for log in logs {
            let agent = &log.attempt.agent;
            if !self.sources.contains_key(&agent.id) {
                self.sources.insert(agent.id.clone(), self.spawn(agent));
            }
            self.turns.push(agent.id.clone());
            by_agent.entry(agent.id.clone()).or_default().push_back(log);
        }
        let share = SHARED_BYTES / by_agent.len().max(1);
        for (agent, logs) in by_agent {
            let order = Order {
                logs,
                response_bytes: share.clamp(RESPONSE_BYTES_MIN, RESPONSE_BYTES_MAX),
            };
            let sent = self.sources[&agent].orders.send(order);
            assert!(sent.is_ok(), "a worker lives as long as its source");
        }
    }

    fn spawn(&self, at: &timeline::Agent) -> Source {
        let masters = self.target.masters.clone();
        let agent = Agent::new(self.http.clone(), masters, &at.id, Some(&at.address));
        let (orders, received) = mpsc::unbounded_channel();
        let (sender, events) = mpsc::channel(EVENTS_WAITING);
        let worker = Worker {
            reader: LogReader::new(agent.clone(), &self.framework),
            watch: Watch {
                at: at.clone(),
                agent,
                operator: last_known::impatient(self.target),
            },
            leader: lookup::operator(self.target),
            requests: Rc::clone(&self.requests),
            events: sender,
        };
        tokio::task::spawn_local(Box::pin(worker.run(received)));
        Source {
            orders,
            events,
            is_late: false,
        }
    }

    /// Prints the logs of the agents that respond, and returns those logs.
    pub async fn print_available(&mut self) -> anyhow::Result<Vec<Log>> {
        let mut read: Vec<Log> = Vec::new();
        for agent in std::mem::take(&mut self.turns) {
            let source = self.sources.get_mut(&agent).expect("a turn has a source");
            match source.print_log().await? {
                Some(log) => read.push(log),
                None => {
                    // The other silent agents have had as much time as this one.
                    if !source.is_late {
                        for source in self.sources.values_mut() {
                            source.is_late |= source.events.is_empty();
                        }
                    }
                    self.turns.push(agent);
                }
            }
        }
        // The next pass does not wait for an agent that has just failed.
        for log in read.iter().filter(|log| log.is_unavailable()) {
            let source = self.sources.get_mut(&log.attempt.agent.id);
            source.expect("a log has a source").is_late = true;
        }
        Ok(read)
    }

    /// Prints until each log has been read or has failed, and returns them.
    pub async fn print_all(&mut self) -> anyhow::Result<Vec<Log>> {
        let mut read = self.print_available().await?;
        while !self.turns.is_empty() {
            sleep(LATE_POLL).await;
            read.extend(self.print_available().await?);
        }
        Ok(read)
    }
}

impl Source {
    /// Prints the agent's next log and returns it, unless the agent falls silent.
    async fn print_log(&mut self) -> anyhow::Result<Option<Log>> {
        loop {
            let event = match self.events.try_recv() {
                Ok(event) => event,
                Err(_) if self.is_late && !self.events.is_closed() => return Ok(None),
                Err(_) => match timeout(TURN_TIMEOUT, self.events.recv()).await {
                    Ok(event) => event.context("the reader of an agent has failed")?,
                    Err(_) => return Ok(None),
                },
            };
            self.is_late = false;
            match event {
                Event::Piece(piece) => piece.write().context("cannot write the output")?,
                Event::End(mut log, error) => {
                    log.conclude(error)?;
                    return Ok(Some(*log));
                }
            }
        }
    }
}

/// Reads the logs of one agent.
struct Worker {
    reader: LogReader,
    watch: Watch,
    leader: Operator,
    requests: Rc<Semaphore>,
    events: mpsc::Sender<Event>,
}

impl Worker {
    async fn run(mut self, mut orders: mpsc::UnboundedReceiver<Order>) {
        while let Some(mut order) = orders.recv().await {
            self.reader.forget();
            let mut outage: Option<Rc<ClientError>> = None;
            // A job that has forgotten its tasks names no agent.
            let mut prefers_store = self.watch.at.id.is_empty();
            while let Some(mut log) = order.logs.pop_front() {
                if log.is_saved() {
                    if !prefers_store && outage.is_none() {
                        let Err(error) = self.read(&mut log, &order).await else {
                            self.send(Event::End(Box::new(log), None)).await;
                            continue;
                        };
                        if error.access_problem().is_some() {
                            let error = Some(Rc::new(error));
                            self.send(Event::End(Box::new(log), error)).await;
                            continue;
                        }
                        prefers_store = error.is_agent_unavailable();
                    }
                    let error = Box::pin(self.read_saved(&mut log)).await.err();
                    let error = error.map(Rc::new);
                    self.send(Event::End(Box::new(log), error)).await;
                    continue;
                }
                let error = match &outage {
                    Some(error) => Some(Rc::clone(error)),
                    None => self.read(&mut log, &order).await.err().map(Rc::new),
                };
                let is_outage = |error: &&Rc<ClientError>| {
                    error.is_agent_unavailable() && error.access_problem().is_none()
                };
                outage = error.as_ref().filter(is_outage).cloned();
                self.send(Event::End(Box::new(log), error)).await;
            }
        }
    }

    async fn read(&mut self, log: &mut Log, later: &Order) -> Result<(), ClientError> {
        for stream in 0..log.output.positions().count() {
            loop {
                let part = self.read_part(log, stream, later).await?;
                let has_more = part.has_more;
                let agent = &mut self.reader.agent;
                if let Some(piece) = log.output.accept(agent, stream, part).await? {
                    self.send(Event::Piece(piece)).await;
                }
                if !has_more {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Continues a log with its saved end.
    async fn read_saved(&self, log: &mut Log) -> Result<(), ClientError> {
        for stream in 0..log.output.positions().count() {
            let (name, offset) = log.output.stream(stream);
            let permit = self.requests.acquire().await;
            let chunk = saved::read(&self.leader, &log.attempt.id, name, offset).await?;
            drop(permit);
            let (piece, lost) = log.output.accept_saved(stream, chunk);
            if lost > 0 {
                eprintln!(
                    "caprock: this is only the saved end of the {name} of {}, without {lost} \
                     earlier bytes: its sandbox is unavailable",
                    log.attempt.id
                );
            }
            self.send(Event::Piece(piece)).await;
        }
        Ok(())
    }

    async fn read_part(
        &mut self,
        log: &Log,
        stream: usize,
        later: &Order,
    ) -> Result<LogPart, ClientError> {
        let of_later = later.logs.iter().flat_map(|log| log.output.positions());
        let mut positions = log.output.positions().skip(stream).chain(of_later);
        let first = positions.next().expect("the log has this stream");
        // The start of a long log is not needed for its last lines.
        let length = match log.output.starts_at_end(stream) {
            true => RESPONSE_BYTES_MIN,
            false => later.response_bytes,
        };
        if let Some(part) = self.reader.take(first.0) {
            return Ok(part);
        }
        let _permit = self.requests.acquire().await;
        tokio::select! {
            biased;
            part = Box::pin(self.reader.read(first, positions, length)) => part,
            error = Box::pin(self.watch.until_lost()) => Err(error),
            () = sleep(SAVED_TIMEOUT), if log.is_saved() => Err(ClientError::Broken {
                address: log.attempt.agent.address.clone(),
                reason: "the agent does not respond".to_owned(),
            }),
        }
    }

    async fn send(&self, event: Event) {
        // Without a printer, the command is about to exit.
        let _ = self.events.send(event).await;
    }
}

/// Shortens the wait for a dead machine, which each master in turn would try to reach.
struct Watch {
    at: timeline::Agent,
    agent: Agent,
    operator: Operator,
}

impl Watch {
    /// Completes if the leader does not count the agent as active, and it ignores a probe too.
    async fn until_lost(&mut self) -> ClientError {
        sleep(TURN_TIMEOUT).await;
        if let Ok(agents) = lookup::agents(&self.operator).await
            && agents.iter().any(|it| it.id() == self.at.id && !it.active)
            && timeout(TURN_TIMEOUT, self.agent.get_json::<IgnoredAny>("/health"))
                .await
                .is_err()
        {
            let id = &self.at.id;
            return ClientError::Broken {
                address: self.at.address.clone(),
                reason: format!("cannot reach agent {id}, which is not active"),
            };
        }
        std::future::pending().await
    }
}
