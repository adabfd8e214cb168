//! Tracks the offers that a scheduler holds. They expire when its stream moves, so the scheduler
//! receives a RESCIND for each, as it does from a gateway.

use std::collections::BTreeSet;

use caprock_model::scheduler_view::MOVED;
use caprock_proto::mesos::v1::scheduler::{Call, Event, event};
use parking_lot::Mutex;

use crate::stream::Observer;

#[derive(Debug, Default)]
pub(super) struct OpenOffers(Mutex<BTreeSet<String>>);

impl OpenOffers {
    /// Forgets the offers that a call answers.
    pub fn note_call(&self, call: &Call) {
        let accepted = call.accept.iter().flat_map(|it| &it.offer_ids);
        for id in accepted.chain(call.decline.iter().flat_map(|it| &it.offer_ids)) {
            self.0.lock().remove(&id.value);
        }
    }
}

impl Observer<Event> for OpenOffers {
    fn inspect(&self, event: &mut Event) -> bool {
        if let Some(new) = &event.offers {
            self.0
                .lock()
                .extend(new.offers.iter().map(|it| it.id.value.clone()));
        }
        if let Some(rescind) = &event.rescind {
            self.0.lock().remove(&rescind.offer_id.value);
        }
        // An application that replaces its own stream receives the same message as from Mesos.
        if let Some(error) = event.error.as_mut().filter(|it| it.message == MOVED) {
            "Framework failed over".clone_into(&mut error.message);
        }
        event.error.is_some()
    }

    fn before_successor(&self) -> Option<Event> {
        let offer_id = self.0.lock().pop_first()?.into();
        Some(Event {
            r#type: Some(event::Type::Rescind.into()),
            rescind: Some(event::Rescind { offer_id }),
            ..Event::default()
        })
    }
}
