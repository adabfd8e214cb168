//! Watches the agents, and takes the leadership away from a master that one of them cannot reach.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use caprock_client::Operator;
use caprock_findings::drill::outlook::is_same_machine;
use caprock_findings::drill::{Attendance, Record};
use caprock_local_cluster::retry;
use caprock_proto::mesos::v1::master::call;
use caprock_proto::mesos::v1::master::response::get_agents::Agent;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use crate::context::{Context, host_of, is_outage, progress, until};
use crate::quorum;

const PAUSE: Duration = Duration::from_millis(250);
/// The most agents that are asked directly at one time.
const ASKED_MAX: usize = 64;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The first request also opens the connections.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// A new leader shows an agent that was in sync as active, until it has failed to attach.
const IN_SYNC_MS: u64 = 700;

/// A client for each master, by its address. It keeps its connections between listings.
type Clients = BTreeMap<String, Operator>;

/// The watch over the agents. It lists them only when that can tell something.
#[derive(Debug, Clone, Copy)]
pub struct Watch {
    /// Whether the faults may stop machines, so that the masters are asked which agents respond.
    pub asks: bool,
    /// Whether the drill moves the leadership, and so must move it back for a stranded agent.
    pub guards: bool,
}

impl Watch {
    /// Runs until it is dropped.
    pub async fn run(self, cx: &Context) {
        if !self.asks && !self.guards {
            return std::future::pending().await;
        }
        let mut clients = Clients::new();
        loop {
            let (began, elections) = (Instant::now(), cx.record.borrow().elections.len());
            match Box::pin(self.look(cx, &mut clients)).await {
                Ok(()) => {}
                // The probes report an outage.
                Err(error) if is_outage(&error) => sleep(PAUSE).await,
                Err(error) => {
                    cx.give_up(format!("cannot list the agents: {error:#}"));
                    sleep(PAUSE).await;
                }
            }
            if self.guards {
                Box::pin(rescue_stranded(cx)).await;
            }
            // The listing of a large cluster is expensive.
            let next = Instant::now() + began.elapsed().clamp(PAUSE, RESPONSE_TIMEOUT);
            until(|| {
                let record = cx.record.borrow();
                let has_news = record.elections.len() > elections
                    || record.victim().is_some()
                    || record.agents.has_overdue()
                    || !record.agents.gone().is_empty();
                record.agents.listed_ms < Some(cx.roll_call_ms.get())
                    || (has_news && Instant::now() >= next)
            })
            .await;
        }
    }

    async fn look(self, cx: &Context, clients: &mut Clients) -> Result<()> {
        let response = cx.operator.get(call::Type::GetAgents).await?;
        let (listed_ms, response) = (cx.now_ms(), response.get_agents.unwrap_or_default());
        let mut listed = BTreeMap::new();
        let mut beside_masters = Vec::new();
        let victim = cx.record.borrow().victim();
        let victim = victim.and_then(|it| cx.voters.borrow().get(&it).cloned());
        for agent in &response.agents {
            let id = agent.agent_info.id.clone().unwrap_or_default().value;
            let is_beside = |address: &String| runs_on(agent, host_of(address));
            if cx.voters.borrow().values().any(is_beside) {
                beside_masters.push(id.clone());
            }
            let seen = Attendance {
                hostname: agent.agent_info.hostname.clone(),
                is_active: agent.active,
                is_deactivated: agent.deactivated(),
                is_missing: false,
                is_beside_victim: victim.as_ref().is_some_and(is_beside),
                responds: None,
            };
            listed.insert(id, seen);
        }
        for info in response.recovered_agents {
            let id = info.id.unwrap_or_default().value;
            listed.entry(id).or_default().is_missing = true;
        }
        let (asked, limit) = {
            let record = cx.record.borrow();
            let limit = match record.agents.listed_ms {
                None => FIRST_RESPONSE_TIMEOUT,
                Some(_) => RESPONSE_TIMEOUT,
            };
            (self.to_ask(&record, &listed, &beside_masters), limit)
        };
        let masters = working_masters(cx, clients)?;
        let responses = join_all(asked.iter().map(|id| responds(&masters, id, limit))).await;
        for (id, responds) in asked.into_iter().zip(responses) {
            listed.entry(id).or_default().responds = Some(responds);
        }
        cx.record.borrow_mut().note_agents(listed_ms, &listed);
        Ok(())
    }

    /// Returns the agents whose response would tell something, the likeliest victims first.
    fn to_ask(
        self,
        record: &Record,
        listed: &BTreeMap<String, Attendance>,
        beside_masters: &[String],
    ) -> Vec<String> {
        let (roll, gone) = (&record.agents, record.agents.gone());
        let mut ranked = Vec::from_iter(listed.iter().filter_map(|(id, seen)| {
            let may_be_down = roll.is_reachable(id) && (seen.is_beside_victim || !seen.is_active);
            let is_suspect = seen.is_missing || gone.contains(id.as_str());
            let is_telling = match roll.listed_ms {
                None => !seen.is_missing && (seen.is_deactivated || self.asks && seen.is_active),
                Some(_) => self.asks && (is_suspect || may_be_down),
            };
            is_telling.then(|| (!beside_masters.contains(id), !is_suspect, id))
        }));
        ranked.sort_unstable();
        let first = ranked.into_iter().take(ASKED_MAX);
        first.map(|it| it.2.clone()).collect()
    }
}

/// Returns whether an agent seems to run on this host.
pub fn runs_on(agent: &Agent, host: &str) -> bool {
    let address = agent.pid().rsplit('@').next().unwrap_or_default();
    is_same_machine(&agent.agent_info.hostname, host) || is_same_machine(host_of(address), host)
}

fn working_masters(cx: &Context, clients: &mut Clients) -> Result<Vec<Operator>> {
    let (voters, broken) = (cx.voters.borrow(), cx.record.borrow().broken_member());
    let mut working = Vec::new();
    for (_, address) in voters.iter().filter(|it| Some(*it.0) != broken) {
        if !clients.contains_key(address) {
            let client = quorum::client_of(address, FIRST_RESPONSE_TIMEOUT)?;
            clients.insert(address.clone(), client);
        }
        working.push(clients[address].clone());
    }
    Ok(working)
}

/// Returns whether any of these masters reaches the agent.
async fn responds(masters: &[Operator], agent: &str, limit: Duration) -> bool {
    let path = format!("/agents/{agent}/health");
    let requests = masters.iter().map(|it| Box::pin(it.get_path(&path)));
    let any = FuturesUnordered::from_iter(requests).any(|it| std::future::ready(it.is_ok()));
    timeout(limit, any).await.unwrap_or(false)
}

/// Gives the leadership back to the previous leader, or to another master while that one is down.
async fn rescue_stranded(cx: &Context) {
    let (leader, candidates) = {
        let record = cx.record.borrow();
        let stranded = record.agents.stranded.as_ref();
        let Some(stranded) = stranded.filter(|it| it.remedy.is_none()) else {
            return;
        };
        let names = Vec::from_iter(stranded.agents.values().cloned()).join(", ");
        let leader = stranded.leader;
        progress(&format!("  no session with member {leader}: agent {names}"));
        let voters = Vec::from_iter(cx.voters.borrow().keys().copied());
        (leader, record.successors_of(leader, &voters))
    };
    let mut remedy = format!("member {leader} still leads");
    for to in candidates {
        match quorum::transfer(&cx.operator, to).await {
            Ok(()) => {
                remedy = transferred(to);
                break;
            }
            Err(error) => remedy += &format!("; member {to} cannot lead: {error}"),
        }
    }
    note_remedy(cx, remedy);
}

fn transferred(to: u64) -> String {
    format!("the drill has transferred the leadership to member {to}")
}

fn note_remedy(cx: &Context, remedy: String) {
    if let Some(stranded) = &mut cx.record.borrow_mut().agents.stranded
        && stranded.remedy.as_ref() != Some(&remedy)
    {
        progress(&format!("  {remedy}"));
        stranded.remedy = Some(remedy);
    }
}

/// Waits for a listing from this time or later. The caller sets the deadline.
pub async fn roll_call(cx: &Context, since_ms: u64) {
    cx.roll_call_ms.set(since_ms.max(cx.roll_call_ms.get()));
    until(|| cx.record.borrow().agents.listed_ms >= Some(since_ms)).await;
}

/// Waits until the leader has all agents that run, or the drill has acted for a stranded one. The
/// roll limits that time, as long as there is a leader.
pub async fn attached(cx: &Context) {
    let began = Instant::now();
    let is_settled = || {
        let roll = &cx.record.borrow().agents;
        match &roll.stranded {
            Some(stranded) => stranded.remedy.is_some(),
            None => !roll.has_overdue(),
        }
    };
    roll_call(cx, cx.now_ms()).await;
    while !is_settled() {
        sleep((began.elapsed() / 2).clamp(PAUSE / 5, RESPONSE_TIMEOUT)).await;
        roll_call(cx, cx.now_ms()).await;
    }
}

/// Keeps a drill from ending, for whatever reason, under a leader that an agent cannot reach.
pub async fn stand_guard(cx: &Context) {
    let last_change_ms = match &cx.record.borrow().elections[..] {
        // A transfer may be in flight.
        _ if cx.is_interrupted.get() => Some(cx.now_ms()),
        [first, .., last] if first.member != last.member => Some(last.at_ms),
        _ => None,
    };
    until(|| last_change_ms.is_none_or(|it| cx.now_ms() >= it + IN_SYNC_MS)).await;
    tokio::select! {
        () = attached(cx) => {}
        () = until(|| cx.record.borrow().has_outage(cx.now_ms())) => return,
        () = until(|| cx.failure.borrow().is_some()) => return,
    }
    let stranded = cx.record.borrow().agents.stranded.clone();
    let previous = stranded.and_then(|it| cx.record.borrow().leader_before(it.leader));
    // Only that master is known to have had all agents. It may be back from its repair by now.
    let Some(to) = previous else { return };
    let transfer = async || quorum::transfer(&cx.operator, to).await;
    let remedy = match retry(cx.settings.deadline, transfer).await {
        Ok(()) => transferred(to),
        Err(error) => format!("cannot return the leadership to member {to}: {error}"),
    };
    note_remedy(cx, remedy);
}
