//! A stopwatch for each fault. Agents and frameworks report what they observe, and it derives the
//! round's times.

use std::collections::{BTreeSet, HashSet};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Records event times relative to the fault.
#[derive(Debug)]
pub struct Watch {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The highest term in which a master claims to lead.
    term: u64,
    /// The term in which each agent is attached; 0 for none.
    attached: Vec<u64>,
    /// The number of agents that are attached in the highest term.
    attached_now: usize,
    /// The number of sessions on which a message has arrived.
    sessions: usize,
    /// The master IDs of the offers seen so far.
    makers: BTreeSet<String>,
    frameworks: usize,
    round: Option<Round>,
}

#[derive(Debug)]
struct Round {
    began: Instant,
    term_before: u64,
    makers_before: BTreeSet<String>,
    offered: BTreeSet<usize>,
    offered_agents: HashSet<String>,
    reconciled: BTreeSet<usize>,
    marks: Marks,
}

/// The times since the fault, with `None` for events that have not happened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Marks {
    /// An agent learns of a leader with a higher term.
    pub leader: Option<Duration>,
    /// A framework receives an offer from the new leader.
    pub offer: Option<Duration>,
    /// Every framework has received an offer from the new leader.
    pub every_offer: Option<Duration>,
    /// A task whose launch was sent after the fault is TASK_RUNNING.
    pub launch: Option<Duration>,
    /// Each framework has been told that its sampled tasks run.
    pub reconcile: Option<Duration>,
    /// All agents are attached to the leader.
    pub attached: Option<Duration>,
    /// The new leader has offered every agent.
    pub every_agent: Option<Duration>,
}

impl Marks {
    /// Returns the first event that the round is still waiting for.
    pub fn missing(&self) -> Option<&'static str> {
        let all = [
            ("a new leader", self.leader),
            ("an offer", self.offer),
            ("a truthful reconciliation", self.reconcile),
            ("a launch", self.launch),
            ("all agents", self.attached),
        ];
        let missing = all.into_iter().find(|(_, mark)| mark.is_none());
        missing.map(|(what, _)| what)
    }
}

impl Watch {
    pub fn new(agents: usize, frameworks: usize) -> Self {
        Self {
            state: Mutex::new(State {
                term: 0,
                attached: vec![0; agents],
                attached_now: 0,
                sessions: 0,
                makers: BTreeSet::new(),
                frameworks,
                round: None,
            }),
        }
    }

    /// Starts a round at the time of the fault.
    pub fn begin(&self, now: Instant) {
        let mut state = self.lock();
        state.round = Some(Round {
            began: now,
            term_before: state.term,
            makers_before: state.makers.clone(),
            offered: BTreeSet::new(),
            offered_agents: HashSet::new(),
            reconciled: BTreeSet::new(),
            marks: Marks::default(),
        });
    }

    /// Returns the times of the events since the fault.
    pub fn marks(&self) -> Marks {
        self.lock()
            .round
            .as_ref()
            .map_or_else(Marks::default, |round| round.marks)
    }

    /// Records that a master claims to be the leader.
    pub fn leads(&self, term: u64) {
        let mut state = self.lock();
        if term <= state.term {
            return;
        }
        state.term = term;
        state.attached_now = state.attached.iter().filter(|own| **own >= term).count();
        if let Some(round) = state.round.as_mut().filter(|r| term > r.term_before) {
            let at = round.began.elapsed();
            round.marks.leader.get_or_insert(at);
            // Agents that attached to the winner of an earlier election must attach again.
            round.marks.attached = None;
        }
    }

    /// Records that an agent is attached in this term.
    pub fn attached(&self, agent: usize, term: u64) {
        let mut state = self.lock();
        state.set_attached(agent, term);
        if state.attached_now < state.attached.len() {
            return;
        }
        let current = state.term;
        if let Some(round) = state.round.as_mut().filter(|r| current > r.term_before) {
            let at = round.began.elapsed();
            round.marks.attached.get_or_insert(at);
        }
    }

    /// Records that an agent is no longer attached.
    pub fn detached(&self, agent: usize) {
        self.lock().set_attached(agent, 0);
    }

    /// Returns the number of agents that are attached to the current leader.
    pub fn attached_now(&self) -> usize {
        self.lock().attached_now
    }

    /// Records that a session with a master has opened.
    pub fn session_up(&self) {
        self.lock().sessions += 1;
    }

    /// Records that a session has closed.
    pub fn session_down(&self) {
        self.lock().sessions -= 1;
    }

    /// Returns the number of open sessions between all agents and masters.
    pub fn sessions(&self) -> usize {
        self.lock().sessions
    }

    /// Records that a framework received an offer. The offer ID begins with the master ID of the
    /// leader that made it.
    pub fn offer(&self, framework: usize, offer: &str, agent: &str) {
        let maker = offer.rsplit_once('-').map_or(offer, |(maker, _)| maker);
        let mut state = self.lock();
        if !state.makers.contains(maker) {
            state.makers.insert(maker.to_owned());
        }
        let (frameworks, agents) = (state.frameworks, state.attached.len());
        let Some(round) = state.round.as_mut() else {
            return;
        };
        if round.makers_before.contains(maker) {
            return;
        }
        if round.offered_agents.insert(agent.to_owned()) && round.offered_agents.len() == agents {
            round.marks.every_agent = Some(round.began.elapsed());
        }
        round.offered.insert(framework);
        if round.marks.every_offer.is_none() {
            let at = round.began.elapsed();
            round.marks.offer.get_or_insert(at);
            if round.offered.len() == frameworks {
                round.marks.every_offer = Some(at);
            }
        }
    }

    /// Records that a task that was launched at this time is TASK_RUNNING.
    pub fn running(&self, sent: Instant) {
        if let Some(round) = self.lock().round.as_mut().filter(|r| sent >= r.began) {
            let at = round.began.elapsed();
            round.marks.launch.get_or_insert(at);
        }
    }

    /// Records that reconciliation has told a framework that its sampled tasks are running.
    pub fn reconciled(&self, framework: usize) {
        let mut state = self.lock();
        let frameworks = state.frameworks;
        if let Some(round) = state.round.as_mut() {
            round.reconciled.insert(framework);
            if round.reconciled.len() == frameworks {
                let at = round.began.elapsed();
                round.marks.reconcile.get_or_insert(at);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }
}

impl State {
    fn set_attached(&mut self, agent: usize, term: u64) {
        let before = std::mem::replace(&mut self.attached[agent], term);
        let counts = |term: u64| usize::from(term > 0 && term >= self.term);
        self.attached_now = self.attached_now + counts(term) - counts(before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_events_from_the_new_leader_are_counted() {
        let watch = Watch::new(1, 2);
        watch.leads(1);
        watch.attached(0, 1);
        watch.offer(0, "m1-O1", "a");
        let before = Instant::now();
        watch.begin(before + Duration::from_nanos(1));
        watch.leads(1);
        watch.attached(0, 1);
        watch.offer(1, "m1-O2", "a");
        watch.running(before);
        watch.reconciled(0);
        assert_eq!(watch.marks(), Marks::default());

        watch.leads(2);
        watch.offer(1, "m2-O1", "a");
        let marks = watch.marks();
        assert!(marks.leader.is_some() && marks.offer.is_some() && marks.every_agent.is_some());
        assert_eq!((marks.every_offer, marks.attached), (None, None));
        watch.offer(0, "m2-O2", "a");
        watch.attached(0, 2);
        watch.reconciled(1);
        assert_eq!(watch.marks().missing(), Some("a launch"));
        watch.running(Instant::now());
        let marks = watch.marks();
        assert!(marks.every_offer.is_some() && marks.missing().is_none());
    }

    #[test]
    fn second_leader_change_resets_the_attached_agents() {
        let watch = Watch::new(2, 1);
        watch.leads(1);
        watch.begin(Instant::now());
        watch.leads(2);
        watch.attached(0, 2);
        watch.attached(1, 2);
        let first = watch.marks();
        assert!(watch.attached_now() == 2 && first.attached.is_some());
        watch.leads(3);
        assert_eq!(watch.attached_now(), 0);
        assert_eq!(watch.marks().leader, first.leader);
        watch.attached(0, 3);
        watch.detached(0);
        watch.attached(1, 3);
        assert_eq!(watch.marks().attached, None);
        watch.attached(0, 3);
        assert!(watch.marks().attached.is_some());
    }
}
