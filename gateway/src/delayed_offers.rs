//! Applies [`caprock_model::offer_delay`] to a session: withholds new offers from the scheduler,
//! and later delivers or declines them.

use std::sync::Arc;

use bytes::Bytes;
use caprock_http::outbox::Undelivered;
use caprock_model::offer_delay::Due;
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::scheduler::{Call, Event, call, event};
use caprock_proto::mesos::v1::{Filters, Offer};
use http::request::Parts;
use tokio::time::Instant;

use super::session_table::SharedSession;
use super::subscription::{Admitted, EventKind};
use super::{Gateway, hold};

/// Records an event of the leader, and returns what the scheduler receives of it now.
pub fn admit(
    session: &SharedSession,
    media: MediaType,
    mut record: Bytes,
) -> Option<(EventKind, Bytes)> {
    let Ok(mut event) = caprock_proto::decode::<Event>(media, record.clone()) else {
        // This may be an event of a newer version, which the scheduler may understand.
        return Some((EventKind::Ordinary, record));
    };
    let mut subscription = session.subscription();
    match subscription.admit(&mut event, Instant::now()) {
        Admitted::All => {}
        Admitted::Part => {
            let mut rest = Vec::new();
            caprock_proto::encode(media, &event, &mut rest);
            record = rest.into();
        }
        Admitted::Nothing => return None,
    }
    Some((subscription.note_event(Arc::new(event)), record))
}

/// Delivers and declines the offers whose delay has ended. `parts` is the scheduler's SUBSCRIBE.
pub fn release(
    gateway: &Gateway,
    session: &Arc<SharedSession>,
    parts: &Parts,
    due: Due,
) -> Result<(), Undelivered> {
    if !due.decline.is_empty() {
        let session = Arc::clone(session);
        tokio::spawn(decline(
            gateway.clone(),
            session,
            parts.clone(),
            due.decline,
        ));
    }
    if due.deliver.is_empty() {
        return Ok(());
    }
    let event = Arc::new(Event {
        r#type: Some(event::Type::Offers as i32),
        offers: Some(event::Offers {
            offers: due.deliver,
        }),
        ..Event::default()
    });
    session.subscription().note_event(Arc::clone(&event));
    session.send_event(&event)
}

async fn decline(gateway: Gateway, session: Arc<SharedSession>, parts: Parts, offers: Vec<Offer>) {
    let decline = call::Decline {
        offer_ids: offers.iter().map(|offer| offer.id.clone()).collect(),
        filters: Some(Filters {
            refuse_seconds: Some(0.0),
        }),
    };
    let call = Call {
        r#type: Some(call::Type::Decline as i32),
        framework_id: offers.first().map(|offer| offer.framework_id.clone()),
        decline: Some(decline),
        ..Call::default()
    };
    let status = hold::deliver_own(&gateway, &session, parts, &call).await;
    if !status.is_success() {
        tracing::warn!(%status, "failed to decline outdated offers; delivering them");
        session.update_offers(|it| it.note_failed_decline(offers));
    }
}
