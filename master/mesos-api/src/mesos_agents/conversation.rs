//! Runs the adapter of one Mesos agent, for as long as the connection to the agent's port lasts.

use std::io;
use std::time::Duration;

use caprock_libprocess::{Link, Pid};
use caprock_mesos::agent::{Adapter, Effect, FromMesos, Input, Outgoing, ping};
use caprock_process::pauses::{Stopwatch, sleep, timeout};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::MesosAgents;
use super::takeover::mesos_takes_over;
use super::transport::{self, Route};
use super::upstream::{Proof, Upstream};

/// How long an agent may be silent. An agent that wants to register retries at least once a minute,
/// so a silent agent has moved to another master.
const SILENCE_MAX: Duration = Duration::from_secs(150);
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for the last messages of an exiting agent, which arrive on a different
/// connection from the one that closes.
const LAST_MESSAGES: Duration = Duration::from_millis(200);

pub(super) async fn run(
    agents: &MesosAgents,
    agent: &Pid,
    route: &Route,
    proof: Proof,
    mut inbox: mpsc::Receiver<FromMesos>,
) -> io::Result<()> {
    let host = &agents.host;
    let Some(registration) = inbox.recv().await else {
        return Ok(());
    };
    let link = route.open(agent).await?;
    tracing::info!(%agent, master_pid = route.master_pid, "Mesos agent connected");
    let mut adapter = Adapter::default();
    let mut effects = adapter.step(Input::Agent(registration));
    let mut upstream = Upstream::open(host, agent, proof, adapter.hello());
    let mut mesos_masters = host.takeover.watch();
    let mut silence = Stopwatch::start();
    let error = 'connected: loop {
        let mut is_session_lost = false;
        for effect in effects {
            match effect {
                Effect::ToAgent(message) => {
                    if let Err(error) = send(&link, message).await {
                        break 'connected error;
                    }
                }
                Effect::ToLeader(message) => is_session_lost |= !upstream.send(*message),
                Effect::Reconnect => upstream.reopen(host, adapter.hello()),
                Effect::Warn(notice) => {
                    tracing::warn!(%agent, %notice, "problem with a Mesos agent");
                }
            }
        }
        let left = SILENCE_MAX.saturating_sub(silence.elapsed());
        let input = tokio::select! {
            biased;
            () = agents.stopping.cancelled() => return send(&link, ping(false)).await,
            () = std::future::ready(()), if is_session_lost => Input::SessionClosed,
            // An agent that has moved to a Mesos master still answers pings. Only a reregistration
            // proves that it follows this master.
            () = mesos_takes_over(&mut mesos_masters) => Input::SessionClosed,
            error = link.closed() => break 'connected error,
            message = upstream.next() => message.map_or(Input::SessionClosed, Input::Master),
            Some(message) = inbox.recv() => {
                silence = Stopwatch::start();
                Input::Agent(message)
            }
            () = sleep(left), if !adapter.is_attached() => return Ok(()),
        };
        if !matches!(input, Input::Agent(_)) {
            let term = host.store.watch().borrow().term;
            adapter.raise_fence(host.store.epoch(), term);
        }
        if matches!(input, Input::SessionClosed) {
            upstream.reopen(host, adapter.hello());
        }
        effects = adapter.step(input);
    };
    Box::pin(finish(agent, adapter, upstream, inbox)).await;
    Err(error)
}

async fn send(link: &Link, message: Outgoing) -> io::Result<()> {
    timeout(SEND_TIMEOUT, link.send(super::message(message))).await?
}

/// Passes on the agent's last messages, and whether it has exited.
async fn finish(
    agent: &Pid,
    mut adapter: Adapter,
    upstream: Upstream,
    mut inbox: mpsc::Receiver<FromMesos>,
) {
    let mut effects = Vec::new();
    let deadline = Instant::now() + LAST_MESSAGES;
    while let Ok(Some(message)) = timeout_at(deadline, inbox.recv()).await {
        effects.extend(adapter.step(Input::Agent(message)));
    }
    drop(inbox);
    if transport::has_exited(agent).await {
        effects.extend(adapter.step(Input::AgentExited));
    }
    for effect in effects {
        if let Effect::ToLeader(message) = effect {
            upstream.send(*message);
        }
    }
    upstream.finish().await;
}
