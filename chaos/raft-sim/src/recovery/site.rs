//! The agents of the scenario `recovery`, and what its members have done.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_quorum::epochs::{Claim, Testimony, may_claim_agent};
use caprock_raft_store::Witnesses;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;

/// The number of a machine. It equals the ID of its member, except on the spare machine.
pub type Host = u64;

/// A handle to the shared state.
#[derive(Clone, Debug, Default)]
pub struct Site(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    agents: [Agent; 3],
    started: BTreeSet<Host>,
    stopped: BTreeSet<Host>,
    serving: BTreeMap<Host, Claim>,
    /// The newest epoch in which each machine has served.
    served: BTreeMap<Host, u64>,
    without_agents: BTreeSet<Host>,
    /// When each epoch last acknowledged a change.
    accepted_at_ms: BTreeMap<u64, u64>,
    accepted_count: u64,
    notes: Vec<String>,
}

/// An agent, which rejects every leader of an older epoch than the newest that it has seen.
#[derive(Clone, Copy, Debug, Default)]
struct Agent {
    epoch: u64,
    leader: Option<Host>,
}

impl Agent {
    fn claim(self) -> Claim {
        Claim::plain(self.epoch, self.leader.is_some())
    }
}

impl Site {
    /// Adds a line to the trace.
    pub fn note(&self, now_ms: u64, text: &str) {
        self.0.lock().notes.push(format!("{now_ms:>6} {text}"));
    }

    pub fn take_notes(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().notes)
    }

    /// Records that a member starts, and returns whether its machine is new.
    pub fn note_start(&self, now_ms: u64, machine: Host) -> bool {
        self.note(now_ms, &format!("m{machine} starts"));
        self.0.lock().started.insert(machine)
    }

    pub fn started(&self) -> BTreeSet<Host> {
        self.0.lock().started.clone()
    }

    /// Records that a member has stopped by itself.
    pub fn note_stop(&self, now_ms: u64, machine: Host, reason: &str) {
        self.note(now_ms, &format!("m{machine} stops: {reason}"));
        self.set_serving(machine, None);
        self.0.lock().stopped.insert(machine);
    }

    pub fn has_stopped(&self, machine: Host) -> bool {
        self.0.lock().stopped.contains(&machine)
    }

    pub fn set_serving(&self, machine: Host, claim: Option<Claim>) {
        let mut state = self.0.lock();
        state.serving.remove(&machine);
        state.serving.extend(claim.map(|claim| (machine, claim)));
        state.served.extend(claim.map(|it| (machine, it.epoch)));
    }

    pub fn has_served(&self, machine: Host, epoch: u64) -> bool {
        self.0.lock().served.get(&machine) == Some(&epoch)
    }

    pub fn set_reaches_agents(&self, machine: Host, reaches: bool) {
        let without = &mut self.0.lock().without_agents;
        without.remove(&machine);
        without.extend((!reaches).then_some(machine));
    }

    pub fn note_accepted(&self, now_ms: u64, epoch: u64) {
        let mut state = self.0.lock();
        state.accepted_at_ms.insert(epoch, now_ms);
        state.accepted_count += 1;
    }

    pub fn accepted_since(&self, epoch: u64, since_ms: u64) -> bool {
        self.0.lock().accepted_at_ms.get(&epoch) >= Some(&since_ms)
    }

    pub fn accepted_count(&self) -> u64 {
        self.0.lock().accepted_count
    }

    /// Returns whether every agent is attached to a leader of this epoch.
    pub fn all_follow(&self, epoch: u64) -> bool {
        let agents = self.0.lock().agents;
        let expected = Claim::plain(epoch, true);
        agents.iter().all(|agent| agent.claim() == expected)
    }

    /// Attaches each agent to the newest leader that it reaches and that accepts it.
    pub fn move_agents(&self, now_ms: u64) {
        let mut state = self.0.lock();
        let mut leaders = state.serving.clone();
        leaders.retain(|machine, _| !state.without_agents.contains(machine));
        let mut moves = Vec::new();
        for (number, agent) in state.agents.iter_mut().enumerate() {
            agent.leader.take_if(|it| !leaders.contains_key(it));
            let fits = |it: &Claim| it.epoch >= agent.epoch && may_claim_agent(*it, agent.claim());
            let fitting = leaders.iter().filter(|(_, claim)| fits(claim));
            if let Some((machine, claim)) = fitting.max_by_key(|(_, claim)| claim.epoch)
                && agent.leader != Some(*machine)
            {
                (agent.epoch, agent.leader) = (claim.epoch, Some(*machine));
                moves.push(format!("{now_ms:>6} agent {number} follows m{machine}"));
            }
        }
        state.notes.append(&mut moves);
    }
}

/// The agents as one machine sees them.
#[derive(Debug)]
pub struct Agents {
    pub site: Site,
    pub seen_from: Host,
}

impl Witnesses for Agents {
    fn is_followed(&self) -> bool {
        let agents = self.site.0.lock().agents;
        agents.iter().any(|it| it.leader == Some(self.seen_from))
    }

    fn ask(&self, _: String, _: Vec<String>) -> BoxFuture<'_, Testimony> {
        let state = self.site.0.lock();
        let answers = !state.without_agents.contains(&self.seen_from);
        let agents = state.agents.map(|it| answers.then(|| it.claim()));
        let testimony = Testimony {
            agents: agents.into(),
            ..Testimony::default()
        };
        std::future::ready(testimony).boxed()
    }
}
