//! The state that a gateway needs to resubscribe a framework: the SUBSCRIBE call as changed by
//! later calls, the outstanding offers, and the scheduler's view.
//!
//! Offers become invalid when their leader is lost, and the unused ones are rescinded immediately.
//! An offer that a call refers to is forwarded with that call. This includes a recently rescinded
//! offer, because the scheduler may have sent the call before it received the RESCIND.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caprock_model::offer_delay::{Due, OfferDelay};
use caprock_model::scheduler_view::{TrackedView, is_baseline};
use caprock_model::{Millis, roles_of};
use caprock_proto::mesos::v1::scheduler::{Call, Event, call, event};
use caprock_proto::mesos::v1::{AgentId, FrameworkId, Offer, OfferId};
use tokio::time::Instant;

/// How long a rescinded offer may still be used by a call that the scheduler sent before it
/// received the RESCIND.
const CROSSING: Duration = Duration::from_secs(10);

/// An offer that the scheduler has, and the ID of the leader's stream that delivered it.
#[derive(Debug, Clone)]
struct HeldOffer {
    offer: Offer,
    stream: Option<Arc<str>>,
}

/// The offers that a call names, taken out of the subscription.
#[derive(Debug, Default)]
pub struct Claim {
    offers: Vec<HeldOffer>,
}

impl Claim {
    /// Returns the agent of the offers.
    pub fn agent(&self) -> Option<&AgentId> {
        self.offers.first().map(|known| &known.offer.agent_id)
    }

    /// Returns the offers that arrived before the leader's stream with this ID began. The term is
    /// not enough to identify them, because a leader that loses and regains its quorum keeps its
    /// term but discards its offers.
    pub fn made_before<'a>(&'a self, stream: &'a str) -> impl Iterator<Item = &'a Offer> {
        let is_older = move |known: &&HeldOffer| known.stream.as_deref() != Some(stream);
        self.offers
            .iter()
            .filter(is_older)
            .map(|known| &known.offer)
    }
}

/// A framework's subscription.
#[derive(Debug)]
pub struct Subscription {
    subscribe: Call,
    pub view: TrackedView,
    is_subscribed: bool,
    /// The ID of the leader's stream, or none while the leader is lost.
    stream: Option<Arc<str>>,
    offers: BTreeMap<String, HeldOffer>,
    /// Offers of lost leaders, and when they were rescinded.
    rescinded: BTreeMap<String, (HeldOffer, Instant)>,
    swept_at: Option<Instant>,
    /// The IDs of the inverse offers that the scheduler has not answered.
    inverse_offers: BTreeSet<String>,
    delay: OfferDelay,
    /// The start of the clock that `delay` uses.
    created_at: Instant,
}

/// How much of an event the scheduler receives immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admitted {
    All,
    /// Some of its offers were removed.
    Part,
    Nothing,
}

/// The effect of an event on its stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// The subscription was accepted.
    Subscribed,
    /// The next leader accepted the subscription. The gateway hides this event from the scheduler.
    Resumed,
    /// An error: the stream ends after this event.
    Error,
    Heartbeat,
    /// State for the gateway's record of the scheduler's tasks. It is not forwarded.
    Baseline,
    /// Any other event, which is forwarded unchanged.
    Ordinary,
}

impl Subscription {
    /// Creates the subscription that this SUBSCRIBE call requests.
    pub fn new(subscribe: Call) -> Self {
        Self {
            subscribe,
            view: TrackedView::default(),
            is_subscribed: false,
            stream: None,
            offers: BTreeMap::new(),
            rescinded: BTreeMap::new(),
            swept_at: None,
            inverse_offers: BTreeSet::new(),
            delay: OfferDelay::default(),
            created_at: Instant::now(),
        }
    }

    /// Notes the ID of the leader's stream that delivers the offers from now on.
    pub fn begin_stream(&mut self, id: &str) {
        self.stream = Some(id.into());
    }

    /// Returns whether the scheduler has received SUBSCRIBED, which must be its first event.
    pub fn is_subscribed(&self) -> bool {
        self.is_subscribed
    }

    /// Returns the call that resubscribes. A framework without an ID is identified by the
    /// idempotency key of its first call.
    pub fn resubscribe(&self) -> Call {
        self.subscribe.clone()
    }

    /// Returns the calls that reconcile the view with a leader that does not accept views.
    pub fn reconciliation(&self) -> Vec<Call> {
        self.view
            .reconciliation(self.subscribe.framework_id.as_ref())
    }

    fn millis(&self, at: Instant) -> Millis {
        let age = at.duration_since(self.created_at).as_millis();
        Millis(age.try_into().unwrap_or(i64::MAX))
    }

    /// Removes the offers that must be delayed from an event of the leader.
    pub fn admit(&mut self, event: &mut Event, now: Instant) -> Admitted {
        if let Some(rescind) = &event.rescind
            && !self.delay.admit_rescind(&rescind.offer_id)
        {
            return Admitted::Nothing;
        }
        let Some(event::Offers { offers }) = &mut event.offers else {
            return Admitted::All;
        };
        let now = self.millis(now);
        let count = offers.len();
        *offers = std::mem::take(offers)
            .into_iter()
            .filter_map(|offer| self.delay.admit(offer, now))
            .collect();
        match offers.len() {
            left if left == count => Admitted::All,
            0 => Admitted::Nothing,
            _ => Admitted::Part,
        }
    }

    /// Returns whether a call may have ended the delay of offers.
    pub fn may_have_due_offers(&self) -> bool {
        self.delay.has_changes()
    }

    /// Removes the offers whose delay has ended, and returns when the next delay expires.
    pub fn take_due_offers(&mut self, now: Instant) -> (Due, Option<Instant>) {
        let due = self.delay.take_due(self.millis(now));
        let instant = |at: Millis| self.created_at + Duration::from_millis(at.0.unsigned_abs());
        (due, self.delay.next_deadline().map(instant))
    }

    /// Takes back delayed offers that the gateway could not decline.
    pub fn note_failed_decline(&mut self, offers: Vec<Offer>) {
        self.delay.note_failed_decline(offers);
    }

    /// Records an event that is sent to the scheduler. Its offers are kept without a copy.
    pub fn note_event(&mut self, event: Arc<Event>) -> EventKind {
        self.view.note_event(&event);
        match event.r#type() {
            event::Type::Subscribed => {
                if let Some(subscribed) = &event.subscribed {
                    self.set_id(&subscribed.framework_id);
                }
                if std::mem::replace(&mut self.is_subscribed, true) {
                    EventKind::Resumed
                } else {
                    EventKind::Subscribed
                }
            }
            event::Type::Offers => {
                let offers = Arc::unwrap_or_clone(event).offers;
                for offer in offers.into_iter().flat_map(|offers| offers.offers) {
                    let (id, stream) = (offer.id.value.clone(), self.stream.clone());
                    self.offers.insert(id, HeldOffer { offer, stream });
                }
                EventKind::Ordinary
            }
            event::Type::Rescind => {
                if let Some(rescind) = &event.rescind {
                    self.offers.remove(&rescind.offer_id.value);
                }
                EventKind::Ordinary
            }
            event::Type::InverseOffers => {
                let offers = event.inverse_offers.iter();
                let offers = offers.flat_map(|offers| &offers.inverse_offers);
                let ids = offers.map(|offer| offer.id.value.clone());
                self.inverse_offers.extend(ids);
                EventKind::Ordinary
            }
            event::Type::RescindInverseOffer => {
                let rescinds = event.rescind_inverse_offer.iter();
                self.forget_inverse_offers(rescinds.map(|rescind| &rescind.inverse_offer_id));
                EventKind::Ordinary
            }
            event::Type::Error => EventKind::Error,
            event::Type::Heartbeat => EventKind::Heartbeat,
            _ if is_baseline(&event) => EventKind::Baseline,
            _ => EventKind::Ordinary,
        }
    }

    fn set_id(&mut self, id: &FrameworkId) {
        self.subscribe.framework_id = Some(id.clone());
        if let Some(subscribe) = &mut self.subscribe.subscribe {
            subscribe.framework_info.id = Some(id.clone());
        }
    }

    /// Returns whether `note_call` has anything to record for this call.
    pub fn is_changed_by(call: &Call) -> bool {
        use call::Type::{
            AcceptInverseOffers, DeclineInverseOffers, Revive, Suppress, UpdateFramework,
        };
        matches!(
            call.r#type(),
            Suppress | Revive | UpdateFramework | AcceptInverseOffers | DeclineInverseOffers
        )
    }

    /// Records a call that the leader accepted.
    pub fn note_call(&mut self, call: &Call) {
        match call.r#type() {
            call::Type::Suppress => {
                let roles = call.suppress.as_ref().map(|suppress| &suppress.roles[..]);
                self.suppress(roles.unwrap_or_default());
            }
            call::Type::Revive => {
                let roles = call.revive.as_ref().map(|revive| &revive.roles[..]);
                self.revive(roles.unwrap_or_default());
            }
            call::Type::UpdateFramework => self.update(call),
            call::Type::AcceptInverseOffers => {
                let answers = call.accept_inverse_offers.iter();
                self.forget_inverse_offers(answers.flat_map(|answer| &answer.inverse_offer_ids));
            }
            call::Type::DeclineInverseOffers => {
                let answers = call.decline_inverse_offers.iter();
                self.forget_inverse_offers(answers.flat_map(|answer| &answer.inverse_offer_ids));
            }
            _ => {}
        }
    }

    fn forget_inverse_offers<'a>(&mut self, ids: impl Iterator<Item = &'a OfferId>) {
        for id in ids {
            self.inverse_offers.remove(&id.value);
        }
    }

    /// Takes the offers that a call names out of the list.
    pub fn claim(&mut self, call: &Call, now: Instant) -> Claim {
        let may_cross = |since: &Instant| now.duration_since(*since) < CROSSING;
        // Expired entries are not removed on every call, because a large cluster leaves thousands.
        if !self.swept_at.as_ref().is_some_and(may_cross) {
            self.rescinded.retain(|_, (_, since)| may_cross(since));
            self.swept_at = Some(now);
        }
        let ids: &[OfferId] = match (&call.accept, &call.decline) {
            (Some(accept), _) => &accept.offer_ids,
            (None, Some(decline)) => &decline.offer_ids,
            (None, None) => &[],
        };
        let mut take = |id: &OfferId| {
            let out = self.offers.remove(&id.value);
            out.or_else(|| {
                let (known, since) = self.rescinded.remove(&id.value)?;
                may_cross(&since).then_some(known)
            })
        };
        let offers: Vec<HeldOffer> = ids.iter().filter_map(&mut take).collect();
        let accept = call.accept.as_ref();
        let is_used = accept.is_some_and(|accept| !accept.operations.is_empty());
        for known in &offers {
            if is_used {
                self.delay.begin_accept(&known.offer);
            } else {
                self.delay.note_decline(&known.offer);
            }
        }
        Claim { offers }
    }

    /// Records that the call that claimed these offers is no longer in flight.
    pub fn finish_claim(&mut self, claim: &Claim, now: Instant) {
        let now = self.millis(now);
        for known in &claim.offers {
            self.delay.finish_accept(&known.offer, now);
        }
    }

    /// Keeps the offer of a lost leader for a call that crosses its RESCIND.
    fn keep_rescinded(&mut self, known: HeldOffer, now: Instant) {
        let until = self.millis(now + CROSSING);
        self.delay.expect_answer(&known.offer, until);
        let id = known.offer.id.value.clone();
        self.rescinded.insert(id, (known, now));
    }

    /// Takes back the offers of a call that was not carried out. Returns a RESCIND for each offer
    /// whose leader is lost.
    pub fn release_claim(&mut self, claim: Claim, now: Instant) -> Vec<Event> {
        self.finish_claim(&claim, now);
        let mut void = Vec::new();
        for known in claim.offers {
            let id = known.offer.id.value.clone();
            if known.stream == self.stream {
                self.offers.insert(id, known);
            } else {
                void.push(rescind(&id));
                self.keep_rescinded(known, now);
            }
        }
        void
    }

    /// Suppresses these roles; all roles of the framework if none is named.
    pub fn suppress(&mut self, roles: &[String]) {
        let Some(subscribe) = &mut self.subscribe.subscribe else {
            return;
        };
        let roles: Vec<String> = match roles {
            [] => roles_of(&subscribe.framework_info)
                .iter()
                .map(|r| r.to_string())
                .collect(),
            named => named.to_vec(),
        };
        for role in roles {
            if !subscribe.suppressed_roles.contains(&role) {
                subscribe.suppressed_roles.push(role);
            }
        }
    }

    fn revive(&mut self, roles: &[String]) {
        let Some(subscribe) = &mut self.subscribe.subscribe else {
            return;
        };
        subscribe
            .suppressed_roles
            .retain(|role| !roles.is_empty() && !roles.contains(role));
    }

    fn update(&mut self, call: &Call) {
        let (Some(subscribe), Some(update)) =
            (&mut self.subscribe.subscribe, &call.update_framework)
        else {
            return;
        };
        subscribe.framework_info = update.framework_info.clone();
        subscribe
            .suppressed_roles
            .clone_from(&update.suppressed_roles);
        subscribe
            .offer_constraints
            .clone_from(&update.offer_constraints);
    }

    /// Returns the events that rescind all offers and inverse offers, after their leader was lost.
    pub fn rescind_all(&mut self, now: Instant) -> Vec<Event> {
        self.stream = None;
        let offers = std::mem::take(&mut self.offers);
        let inverse_offers = std::mem::take(&mut self.inverse_offers);
        let rescinds = offers.keys().map(|id| rescind(id));
        let rescinds = rescinds.chain(inverse_offers.into_iter().map(rescind_inverse));
        let rescinds = rescinds.collect();
        self.delay.lose_leader(self.millis(now));
        for known in offers.into_values() {
            self.keep_rescinded(known, now);
        }
        rescinds
    }
}

fn rescind(offer: &str) -> Event {
    let offer_id = OfferId {
        value: offer.to_owned(),
    };
    Event {
        r#type: Some(event::Type::Rescind as i32),
        rescind: Some(event::Rescind { offer_id }),
        ..Event::default()
    }
}

fn rescind_inverse(value: String) -> Event {
    let inverse_offer_id = OfferId { value };
    Event {
        r#type: Some(event::Type::RescindInverseOffer as i32),
        rescind_inverse_offer: Some(event::RescindInverseOffer { inverse_offer_id }),
        ..Event::default()
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;

    use super::*;

    fn call(json: &str) -> Call {
        Call::from_json(json.as_bytes()).unwrap()
    }

    fn event(json: &str) -> Arc<Event> {
        Event::from_json(json.as_bytes()).unwrap().into()
    }

    fn subscription() -> Subscription {
        let mut subscription = Subscription::new(call(
            r#"{"type":"SUBSCRIBE","subscribe":{"framework_info":{"user":"u","name":"n",
                "roles":["a","b"],"capabilities":[{"type":"MULTI_ROLE"}]}}}"#,
        ));
        assert_eq!(subscription.resubscribe().framework_id, None);
        let subscribed =
            event(r#"{"type":"SUBSCRIBED","subscribed":{"framework_id":{"value":"f"}}}"#);
        assert_eq!(subscription.note_event(subscribed), EventKind::Subscribed);
        subscription
    }

    #[test]
    fn resubscription_uses_the_assigned_framework_id() {
        let again = subscription().resubscribe();
        assert_eq!(again.framework_id.unwrap().value, "f");
        assert_eq!(
            again.subscribe.unwrap().framework_info.id.unwrap().value,
            "f"
        );
    }

    #[test]
    fn second_subscribed_event_counts_as_resumed() {
        let mut subscription = subscription();
        let subscribed =
            event(r#"{"type":"SUBSCRIBED","subscribed":{"framework_id":{"value":"f"}}}"#);
        assert_eq!(subscription.note_event(subscribed), EventKind::Resumed);
    }

    #[test]
    fn resubscription_has_the_current_suppressed_roles() {
        let mut subscription = subscription();
        let suppressed = |s: &Subscription| {
            let again = s.resubscribe().subscribe.unwrap();
            again.suppressed_roles
        };
        subscription.note_call(&call(r#"{"type":"SUPPRESS"}"#));
        assert_eq!(suppressed(&subscription), ["a", "b"]);
        subscription.note_call(&call(r#"{"type":"REVIVE","revive":{"roles":["a"]}}"#));
        assert_eq!(suppressed(&subscription), ["b"]);
        subscription.note_call(&call(r#"{"type":"REVIVE"}"#));
        assert!(suppressed(&subscription).is_empty());
    }

    fn offer(subscription: &mut Subscription, id: &str) {
        subscription.note_event(event(&format!(
            r#"{{"type":"OFFERS","offers":{{"offers":[{{"id":{{"value":"{id}"}},
                "framework_id":{{"value":"f"}},"agent_id":{{"value":"a"}},
                "hostname":"h"}}]}}}}"#
        )));
    }

    fn ids(events: &[Event]) -> Vec<&str> {
        let rescinds = events.iter().filter_map(|event| event.rescind.as_ref());
        rescinds
            .map(|rescind| rescind.offer_id.value.as_str())
            .collect()
    }

    fn accept(id: &str) -> Call {
        let ids = format!(r#"{{"offer_ids":[{{"value":"{id}"}}]}}"#);
        call(&format!(r#"{{"type":"ACCEPT","accept":{ids}}}"#))
    }

    #[test]
    fn only_outstanding_offers_are_rescinded() {
        let mut subscription = subscription();
        let now = Instant::now();
        for id in ["o1", "o2", "o3"] {
            offer(&mut subscription, id);
        }
        subscription.note_event(event(
            r#"{"type":"RESCIND","rescind":{"offer_id":{"value":"o1"}}}"#,
        ));
        let decline = call(r#"{"type":"DECLINE","decline":{"offer_ids":[{"value":"o2"}]}}"#);
        subscription.claim(&decline, now);
        assert_eq!(ids(&subscription.rescind_all(now)), ["o3"]);
        assert!(subscription.rescind_all(now).is_empty());
    }

    #[test]
    fn only_unanswered_inverse_offers_are_rescinded() {
        let mut subscription = subscription();
        for id in ["accepted", "declined", "rescinded", "unanswered"] {
            subscription.note_event(event(&format!(
                r#"{{"type":"INVERSE_OFFERS","inverse_offers":{{"inverse_offers":[{{
                    "id":{{"value":"{id}"}},"framework_id":{{"value":"f"}},
                    "unavailability":{{"start":{{"nanoseconds":1}}}}}}]}}}}"#
            )));
        }
        subscription.note_call(&call(
            r#"{"type":"ACCEPT_INVERSE_OFFERS",
                "accept_inverse_offers":{"inverse_offer_ids":[{"value":"accepted"}]}}"#,
        ));
        subscription.note_call(&call(
            r#"{"type":"DECLINE_INVERSE_OFFERS",
                "decline_inverse_offers":{"inverse_offer_ids":[{"value":"declined"}]}}"#,
        ));
        let rescind = |id: &str| {
            event(&format!(
                r#"{{"type":"RESCIND_INVERSE_OFFER",
                    "rescind_inverse_offer":{{"inverse_offer_id":{{"value":"{id}"}}}}}}"#
            ))
        };
        subscription.note_event(rescind("rescinded"));
        let now = Instant::now();
        assert_eq!(
            subscription.rescind_all(now),
            [(*rescind("unanswered")).clone()]
        );
        assert!(subscription.rescind_all(now).is_empty());
    }

    #[test]
    fn offers_of_previous_leaders_are_forwarded_with_their_call() {
        let mut subscription = subscription();
        let now = Instant::now();
        subscription.begin_stream("s3");
        for id in ["held", "crossing", "late", "unused"] {
            offer(&mut subscription, id);
        }
        let held = subscription.claim(&accept("held"), now);
        assert_eq!(held.made_before("s3").count(), 0);
        assert_eq!(subscription.rescind_all(now).len(), 3);
        subscription.begin_stream("s4");
        let names = |claim: &Claim| -> Vec<String> {
            claim
                .made_before("s4")
                .map(|offer| offer.id.value.clone())
                .collect()
        };
        assert_eq!(names(&held), ["held"]);
        let crossing = subscription.claim(&accept("crossing"), now + CROSSING / 2);
        assert_eq!(names(&crossing), ["crossing"]);
        // A rescinded offer can be claimed only once, and only for a limited time.
        let again = subscription.claim(&accept("crossing"), now);
        assert!(names(&again).is_empty());
        let late = subscription.claim(&accept("late"), now + CROSSING);
        assert!(names(&late).is_empty());
    }

    #[test]
    fn failed_call_releases_its_offers() {
        let mut subscription = subscription();
        let now = Instant::now();
        subscription.begin_stream("s3");
        offer(&mut subscription, "o1");
        let claim = subscription.claim(&accept("o1"), now);
        assert!(subscription.release_claim(claim, now).is_empty());
        let claim = subscription.claim(&accept("o1"), now);
        assert!(subscription.rescind_all(now).is_empty());
        assert_eq!(ids(&subscription.release_claim(claim, now)), ["o1"]);
        assert!(subscription.rescind_all(now).is_empty());
    }
}
