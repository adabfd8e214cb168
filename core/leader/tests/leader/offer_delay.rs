//! Tests for the offers that a gateway delays after a change of leader, alone and with a leader.

use std::collections::VecDeque;

use caprock_core_testing::leader::caller;
use caprock_leader::{Caller, Reply};
use caprock_model::offer_delay::{DELAY, Due, OfferDelay};
use caprock_model::{DurationMs, Millis, SplitMix64};
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{Filters, Offer, TaskStatus};

use crate::harness::{AGENT, Harness, Scheduler, framework_info, launch, resources, task};

const NOW: Millis = Millis(0);
const USABLE_UNTIL: Millis = Millis(10_000);

fn offer(id: &str, agent: &str, offered: &str) -> Offer {
    Offer {
        id: id.to_owned().into(),
        agent_id: agent.to_owned().into(),
        resources: resources(offered),
        ..Offer::default()
    }
}

fn old() -> Offer {
    offer("old", "a", "cpus:4")
}

fn new() -> Offer {
    offer("new", "a", "cpus:4")
}

/// Returns the state after a failover in which the scheduler had not answered `old`.
fn unanswered() -> OfferDelay {
    let mut delay = OfferDelay::default();
    delay.lose_leader(NOW);
    delay.expect_answer(&old(), USABLE_UNTIL);
    delay
}

/// Returns the same state with `new` delayed.
fn delayed() -> OfferDelay {
    let mut delay = unanswered();
    assert_eq!(delay.admit(new(), NOW), None);
    assert!(delay.take_due(NOW).is_empty());
    delay
}

fn delivered() -> Due {
    Due {
        deliver: vec![new()],
        decline: Vec::new(),
    }
}

fn declined() -> Due {
    Due {
        deliver: Vec::new(),
        decline: vec![new()],
    }
}

#[test]
fn only_agents_with_a_usable_unanswered_offer_wait() {
    assert!(unanswered().admit(offer("o", "b", "cpus:4"), NOW).is_some());
    assert!(unanswered().admit(new(), USABLE_UNTIL).is_some());
    let mut delay = unanswered();
    delay.note_decline(&old());
    assert!(delay.admit(new(), NOW).is_some());

    let mut delay = OfferDelay::default();
    delay.begin_accept(&old());
    assert!(delay.admit(new(), NOW).is_some(), "the leader is the same");
    delay.finish_accept(&old(), NOW);
    delay.lose_leader(NOW);
    assert!(delay.admit(new(), NOW).is_some(), "the call was answered");
}

#[test]
fn offer_is_delivered_once_all_previous_ones_are_declined() {
    let mut delay = delayed();
    let second = offer("second", "a", "mem:64");
    delay.expect_answer(&second, USABLE_UNTIL);
    delay.note_decline(&old());
    assert!(delay.take_due(NOW).is_empty());
    delay.note_decline(&second);
    assert_eq!(delay.take_due(NOW), delivered());
    assert!(delay.admit_rescind(&new().id));
}

#[test]
fn scheduler_that_does_not_answer_waits_only_once() {
    let mut delay = delayed();
    assert_eq!(delay.next_deadline(), Some(NOW + DELAY));
    assert!(delay.take_due(NOW + DELAY - DurationMs(1)).is_empty());
    assert_eq!(delay.take_due(NOW + DELAY), delivered());
    let later = offer("later", "a", "mem:64");
    assert!(delay.admit(later, NOW + DELAY).is_some());
    assert_eq!(delay.next_deadline(), None);
}

#[test]
fn outdated_offer_is_declined_only_after_the_accept() {
    let mut delay = delayed();
    delay.begin_accept(&old());
    assert!(delay.take_due(NOW + DELAY).is_empty());
    delay.finish_accept(&old(), NOW + DELAY);
    assert_eq!(delay.take_due(NOW + DELAY), declined());
    assert!(!delay.admit_rescind(&new().id));
    let rest = offer("rest", "a", "cpus:2");
    assert!(delay.admit(rest, NOW + DELAY).is_some());
}

#[test]
fn accept_in_flight_is_awaited_across_several_failovers() {
    let mut delay = OfferDelay::default();
    delay.begin_accept(&old());
    delay.lose_leader(NOW);
    assert_eq!(delay.admit(offer("lost", "a", "cpus:4"), NOW), None);
    delay.lose_leader(USABLE_UNTIL);
    assert_eq!(delay.admit(new(), USABLE_UNTIL), None);
    delay.finish_accept(&old(), USABLE_UNTIL);
    assert_eq!(delay.take_due(USABLE_UNTIL), declined());
}

#[test]
fn offer_that_arrives_after_the_accept_is_declined_if_it_repeats_the_resources() {
    let mut delay = unanswered();
    delay.begin_accept(&old());
    delay.finish_accept(&old(), NOW);
    assert!(delay.admit(offer("rest", "a", "cpus:2"), NOW).is_some());
    assert_eq!(delay.admit(new(), NOW), None);
    assert_eq!(delay.take_due(NOW), declined());
    assert!(delay.admit(offer("again", "a", "cpus:4"), NOW).is_some());
}

#[test]
fn scheduler_sees_nothing_of_an_offer_that_is_rescinded_while_it_waits() {
    let mut delay = delayed();
    assert!(!delay.admit_rescind(&new().id));
    assert!(delay.take_due(NOW + DELAY).is_empty());
}

#[test]
fn offer_that_cannot_be_declined_is_delivered_unless_it_was_rescinded() {
    for is_rescinded in [false, true] {
        let mut delay = delayed();
        delay.begin_accept(&old());
        delay.finish_accept(&old(), NOW);
        let due = delay.take_due(NOW);
        delay.note_failed_decline(due.decline);
        if is_rescinded {
            assert!(!delay.admit_rescind(&new().id));
            assert!(delay.take_due(NOW).is_empty());
        } else {
            assert_eq!(delay.take_due(NOW), delivered());
        }
    }
}

/// A new leader, a gateway and a scheduler that is one offer behind, with a queue for each way.
struct Failover {
    harness: Harness,
    scheduler: Scheduler,
    old: Offer,
    delay: OfferDelay,
    /// The number of the leader's events that the gateway has read.
    events_read: usize,
    /// The offers that the scheduler has yet to answer.
    inbox: VecDeque<Offer>,
    /// The calls on their way to the leader, and whether each is an ACCEPT.
    calls: VecDeque<(Offer, bool)>,
    /// The ACCEPT calls whose response is on its way to the gateway.
    responses: VecDeque<Offer>,
}

fn cpus_of(offer: &Offer) -> f64 {
    let cpus = offer.resources.iter().filter(|it| it.name == "cpus");
    cpus.map(|it| it.scalar.unwrap().value).sum()
}

impl Failover {
    fn new(has_delay: bool) -> Self {
        let mut harness = Harness::new();
        harness.agent_as("a", "", AGENT);
        let scheduler = harness.subscribe(framework_info(&[]));
        harness.pass(2);
        let old = harness.offers(scheduler.session).remove(0);
        harness.elect();
        let scheduler = harness.resubscribe(&scheduler, framework_info(&[]));
        harness.agent_as("a", &old.agent_id.value, AGENT);
        let mut delay = OfferDelay::default();
        if has_delay {
            delay.expect_answer(&old, harness.now + DurationMs(10_000));
        }
        Self {
            harness,
            scheduler,
            inbox: VecDeque::from([old.clone()]),
            old,
            delay,
            events_read: 0,
            calls: VecDeque::new(),
            responses: VecDeque::new(),
        }
    }

    fn read_event(&mut self) {
        let events = self.harness.events(self.scheduler.session);
        let Some(event) = events.get(self.events_read) else {
            return;
        };
        self.events_read += 1;
        for offer in event.offers.iter().flat_map(|it| it.offers.clone()) {
            self.inbox.extend(self.delay.admit(offer, self.harness.now));
        }
        if let Some(rescind) = &event.rescind {
            self.delay.admit_rescind(&rescind.offer_id);
        }
    }

    fn release_offers(&mut self) {
        let due = self.delay.take_due(self.harness.now);
        self.inbox.extend(due.deliver);
        let declined = due.decline.into_iter().map(|offer| (offer, false));
        self.calls.extend(declined);
    }

    fn answer_offer(&mut self) {
        if let Some(offer) = self.inbox.pop_front().filter(|it| cpus_of(it) > 0.0) {
            self.delay.begin_accept(&offer);
            self.calls.push_back((offer, true));
        }
    }

    /// The scheduler uses a part of the old offer, and all CPUs of any other.
    fn deliver_call(&mut self) {
        let Some((offer, is_accept)) = self.calls.pop_front() else {
            return;
        };
        let is_old = offer.id == self.old.id;
        let caller = Caller {
            previous_offers: is_old.then(|| offer.clone()).into_iter().collect(),
            ..caller(self.scheduler.session)
        };
        let offer_ids = vec![offer.id.clone()];
        let filters = Some(Filters {
            refuse_seconds: Some(0.0),
        });
        let mut call = Call::default();
        let kind = if is_accept {
            let cpus = if is_old { 1.0 } else { cpus_of(&offer) };
            let name = format!("t{}", self.harness.fresh());
            let tasks = vec![task(&name, &offer, &format!("cpus:{cpus};mem:32"))];
            call.accept = Some(call::Accept {
                offer_ids,
                operations: vec![launch(tasks)],
                filters,
            });
            self.responses.push_back(offer);
            call::Type::Accept
        } else {
            call.decline = Some(call::Decline { offer_ids, filters });
            call::Type::Decline
        };
        let reply = self.harness.call_as(&self.scheduler, caller, kind, call);
        assert_eq!(reply, Reply::Accepted);
    }

    fn deliver_response(&mut self) {
        if let Some(offer) = self.responses.pop_front() {
            self.delay.finish_accept(&offer, self.harness.now);
        }
    }

    /// Takes random steps for less than the delay. Returns the number of launched tasks, and the
    /// updates of the rejected ones.
    fn run(mut self, seed: u64) -> (usize, Vec<TaskStatus>) {
        let mut random = SplitMix64::new(seed);
        for _ in 0..500 {
            match random.next_u64() % 6 {
                0 => self.harness.pass(1),
                1 => self.read_event(),
                2 => self.release_offers(),
                3 => self.answer_offer(),
                4 => self.deliver_call(),
                _ => self.deliver_response(),
            }
        }
        let id = self.scheduler.id.as_str().into();
        let launched = self.harness.registry.framework(&id).unwrap().tasks.size();
        (launched, self.harness.statuses(self.scheduler.session))
    }
}

#[test]
fn scheduler_that_is_one_offer_behind_loses_no_task_in_any_order_of_messages() {
    for seed in 0..200 {
        let outcome = Failover::new(true).run(seed);
        assert_eq!(outcome, (2, Vec::new()), "seed {seed}");
    }
    let loses_a_task = |seed| !Failover::new(false).run(seed).1.is_empty();
    assert!((0..200).any(loses_a_task), "no order needs the delay");
}
