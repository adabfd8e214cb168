//! Decides when a scheduler behind a gateway receives the offers of a new leader.
//!
//! A busy scheduler answers an offer before it reads the RESCIND that follows it. That late ACCEPT
//! wins, but the new leader may have offered the same resources again, and the scheduler would use
//! them twice. The process that holds the stream knows both offers, so it delays the new one:
//!
//! | The scheduler's previous offers of the agent | The new offer |
//! |---|---|
//! | are unanswered | waits, at most for [`DELAY`] |
//! | are in an ACCEPT that is in flight | waits for its outcome, and is then declined |
//! | were declined, or there are none | is delivered |
//!
//! The leader replaces a declined offer with one that has only the free resources.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;

use caprock_proto::mesos::v1::{Offer, OfferId};

use crate::{DurationMs, Millis, Resources};

/// The longest wait for an answer. Most schedulers never answer an offer after its RESCIND.
pub const DELAY: DurationMs = DurationMs(1_000);

/// The delayed offers of one scheduler, and the answers that they wait for.
#[derive(Debug, Default)]
pub struct OfferDelay {
    /// The offers of the current leader that are in an ACCEPT in flight, with their agents.
    accepting: BTreeMap<String, String>,
    agents: BTreeMap<String, OnAgent>,
    /// The offers of the current leader that the scheduler has not received, with their agents.
    withheld: BTreeMap<String, String>,
    /// When the wait on each agent expires, earliest first.
    deadlines: VecDeque<(Millis, String)>,
    /// The agents whose delayed offers may be due.
    changed: BTreeSet<String>,
    /// The offers that could not be declined.
    undeclined: Vec<Offer>,
}

/// The state of an agent that a previous leader has offered.
#[derive(Debug, Default)]
struct OnAgent {
    /// The previous offers without an answer, and until when they can be used.
    unanswered: BTreeMap<String, Millis>,
    /// The previous offers that are in an ACCEPT in flight.
    accepting: BTreeSet<String>,
    /// The resources of the previous offers that were just accepted, and until when an offer that
    /// was made before that may still arrive.
    accepted: Vec<(Resources, Millis)>,
    delayed: Vec<Offer>,
    deadline: Millis,
    /// Whether `delayed` may contain resources that the scheduler has used since.
    is_outdated: bool,
}

/// The offers whose delay has ended.
#[derive(Debug, Default, PartialEq)]
pub struct Due {
    /// The offers to send to the scheduler.
    pub deliver: Vec<Offer>,
    /// The offers to return to the leader, without a filter.
    pub decline: Vec<Offer>,
}

impl Due {
    /// Returns whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.deliver.is_empty() && self.decline.is_empty()
    }
}

impl OnAgent {
    fn forget_expired(&mut self, now: Millis) {
        self.unanswered.retain(|_, until| now < *until);
        self.accepted.retain(|(_, until)| now < *until);
    }

    fn awaits_answer(&self) -> bool {
        !self.unanswered.is_empty() || !self.accepting.is_empty()
    }

    /// Events and responses travel separately, so an offer that was made before an ACCEPT can
    /// arrive after its response. Such an offer contains the accepted offer's resources again.
    fn repeats_accepted(&mut self, offer: &Offer) -> bool {
        if self.accepted.is_empty() {
            return false;
        }
        let offered = resources_of(offer);
        let before = self.accepted.len();
        self.accepted.retain(|(used, _)| !offered.contains(used));
        self.accepted.len() < before
    }
}

impl OfferDelay {
    /// Records that the leader's stream has ended, and with it the offers that were delayed.
    pub fn lose_leader(&mut self, now: Millis) {
        let previous = take(self);
        for (id, mut agent) in previous.agents {
            agent.forget_expired(now);
            if agent.awaits_answer() {
                let awaited = OnAgent {
                    unanswered: agent.unanswered,
                    accepting: agent.accepting,
                    ..OnAgent::default()
                };
                self.agents.insert(id, awaited);
            }
        }
        // These calls are repeated at the next leader, which may make its offers first.
        for (offer, agent) in previous.accepting {
            let agent = self.agents.entry(agent).or_default();
            agent.accepting.insert(offer);
        }
    }

    /// Records an offer of a previous leader that the scheduler may still use until that time.
    pub fn expect_answer(&mut self, offer: &Offer, until: Millis) {
        let agent = self.agents.entry(offer.agent_id.value.clone()).or_default();
        agent.unanswered.insert(offer.id.value.clone(), until);
    }

    /// Records that the scheduler has returned an offer unused.
    pub fn note_decline(&mut self, offer: &Offer) {
        if let Some(agent) = self.agents.get_mut(&offer.agent_id.value)
            && agent.unanswered.remove(&offer.id.value).is_some()
        {
            self.changed.insert(offer.agent_id.value.clone());
        }
    }

    /// Records an ACCEPT with operations. [`Self::finish_accept`] must follow.
    pub fn begin_accept(&mut self, offer: &Offer) {
        let id = offer.id.value.clone();
        if let Some(agent) = self.agents.get_mut(&offer.agent_id.value)
            && agent.unanswered.remove(&id).is_some()
        {
            agent.accepting.insert(id);
        } else {
            self.accepting.insert(id, offer.agent_id.value.clone());
        }
    }

    /// Records that no ACCEPT of this offer is in flight any more. The outcome does not matter,
    /// because a call that has failed may still have been applied.
    pub fn finish_accept(&mut self, offer: &Offer, now: Millis) {
        self.accepting.remove(&offer.id.value);
        let Some(agent) = self.agents.get_mut(&offer.agent_id.value) else {
            return;
        };
        if !agent.accepting.remove(&offer.id.value) {
            return;
        }
        if agent.delayed.is_empty() {
            agent.accepted.push((resources_of(offer), now + DELAY));
        } else {
            agent.is_outdated = true;
        }
        self.changed.insert(offer.agent_id.value.clone());
    }

    /// Takes an offer of the current leader, and returns it unless it is delayed.
    pub fn admit(&mut self, offer: Offer, now: Millis) -> Option<Offer> {
        let agent_id = &offer.agent_id.value;
        let Some(agent) = self.agents.get_mut(agent_id) else {
            return Some(offer);
        };
        agent.forget_expired(now);
        let is_outdated = agent.repeats_accepted(&offer);
        if agent.delayed.is_empty() {
            if !is_outdated && !agent.awaits_answer() {
                return Some(offer);
            }
            agent.is_outdated = false;
            agent.deadline = now + DELAY;
            self.deadlines.push_back((agent.deadline, agent_id.clone()));
        }
        agent.is_outdated |= is_outdated;
        self.changed.insert(agent_id.clone());
        self.withheld
            .insert(offer.id.value.clone(), agent_id.clone());
        agent.delayed.push(offer);
        None
    }

    /// Records a RESCIND of the current leader, and returns whether the scheduler needs it.
    pub fn admit_rescind(&mut self, id: &OfferId) -> bool {
        let Some(agent) = self.withheld.remove(&id.value) else {
            return true;
        };
        if let Some(agent) = self.agents.get_mut(&agent) {
            agent.delayed.retain(|offer| offer.id != *id);
        }
        false
    }

    /// Takes back offers that could not be declined. They are delivered after all, because the
    /// leader would otherwise keep their resources for a scheduler that does not know of them.
    pub fn note_failed_decline(&mut self, offers: Vec<Offer>) {
        self.undeclined.extend(offers);
    }

    /// Returns whether an answer or an offer may have made offers due.
    pub fn has_changes(&self) -> bool {
        !self.changed.is_empty() || !self.undeclined.is_empty()
    }

    /// Returns when offers may become due without any change.
    pub fn next_deadline(&self) -> Option<Millis> {
        self.deadlines.front().map(|(at, _)| *at)
    }

    /// Removes the offers whose delay has ended.
    pub fn take_due(&mut self, now: Millis) -> Due {
        while self.next_deadline().is_some_and(|at| at <= now) {
            let expired = self.deadlines.pop_front();
            self.changed.extend(expired.map(|(_, agent)| agent));
        }
        let mut due = Due {
            deliver: take(&mut self.undeclined),
            decline: Vec::new(),
        };
        for id in take(&mut self.changed) {
            let Some(agent) = self.agents.get_mut(&id) else {
                continue;
            };
            // A scheduler that has not answered in time does not wait again for each later offer.
            if !agent.delayed.is_empty() && agent.deadline <= now {
                agent.unanswered.clear();
            }
            if agent.awaits_answer() {
                continue;
            }
            if agent.is_outdated {
                due.decline.append(&mut agent.delayed);
            } else {
                due.deliver.append(&mut agent.delayed);
            }
        }
        // An offer that could not be declined may have been rescinded since.
        due.deliver
            .retain(|offer| self.withheld.remove(&offer.id.value).is_some());
        due
    }
}

/// Returns the resources of an offer for any role. Unreadable ones count as none, which every
/// offer contains, so the next offer is declined rather than trusted.
fn resources_of(offer: &Offer) -> Resources {
    Resources::from_protos(&offer.resources)
        .map_or_else(|_| Resources::new(), |it| it.unallocated())
}
