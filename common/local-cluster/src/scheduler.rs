//! The calls and the subscription that all test frameworks share.

use std::time::Duration;

use anyhow::{Context, Result};
use caprock_client::{ClientError, EventStream, Scheduler};
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::scheduler::{Call, Event, call};
use caprock_proto::mesos::v1::{Filters, Offer, TaskInfo};
use tokio::time::{sleep, timeout};

use crate::wait::WAIT_TIMEOUT;

/// Lets the master offer unused resources again immediately.
const NO_FILTER: Filters = Filters {
    refuse_seconds: Some(0.0),
};

/// Subscribes with a single attempt, and gives the scheduler its framework ID.
pub async fn subscribe_once(scheduler: &mut Scheduler) -> Result<EventStream<Event>> {
    let stream = timeout(WAIT_TIMEOUT, attempt(scheduler)).await??;
    stream.context("the stream ended")
}

/// Subscribes like [`subscribe_once`], and tries again while there is no leader.
pub async fn subscribe(scheduler: &mut Scheduler) -> Result<EventStream<Event>> {
    let attempts = async {
        loop {
            match attempt(scheduler).await {
                Ok(Some(stream)) => return Ok(stream),
                Err(error) if !error.downcast_ref().is_some_and(ClientError::is_retryable) => {
                    return Err(error);
                }
                Ok(None) | Err(_) => sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let stream = timeout(WAIT_TIMEOUT, attempts).await;
    stream.context("no master accepted SUBSCRIBE")?
}

/// Returns `None` if the leader was lost before it sent anything.
async fn attempt(scheduler: &mut Scheduler) -> Result<Option<EventStream<Event>>> {
    let mut stream = scheduler.subscribe().await?;
    let Some(first) = stream.next().await? else {
        return Ok(None);
    };
    let subscribed = first.subscribed;
    let subscribed = subscribed.context("the first event is not SUBSCRIBED")?;
    scheduler.set_framework_id(subscribed.framework_id);
    Ok(Some(stream))
}

/// Builds a LAUNCH operation.
pub fn launch(task_infos: Vec<TaskInfo>) -> Operation {
    Operation {
        r#type: Some(operation::Type::Launch.into()),
        launch: Some(operation::Launch { task_infos }),
        ..Operation::default()
    }
}

/// Builds the ACCEPT of one offer, without a filter.
pub fn accept(offer: &Offer, operations: Vec<Operation>) -> Call {
    Call {
        r#type: Some(call::Type::Accept.into()),
        accept: Some(call::Accept {
            offer_ids: vec![offer.id.clone()],
            operations,
            filters: Some(NO_FILTER),
        }),
        ..Call::default()
    }
}

/// Builds the DECLINE of some offers, without a filter.
pub fn decline(offers: &[Offer]) -> Call {
    Call {
        r#type: Some(call::Type::Decline.into()),
        decline: Some(call::Decline {
            offer_ids: offers.iter().map(|offer| offer.id.clone()).collect(),
            filters: Some(NO_FILTER),
        }),
        ..Call::default()
    }
}
