//! The calls and the subscription that the frameworks of tests and benchmarks share.

use std::time::Duration;

use anyhow::{Context, Error, Result, anyhow};
use caprock_client::{ClientError, EventStream, Scheduler};
use caprock_proto::mesos::v1::offer::{Operation, operation};
use caprock_proto::mesos::v1::scheduler::{Call, Event, call};
use caprock_proto::mesos::v1::{Filters, Offer, OfferId, TaskInfo, TaskStatus};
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
    let is_retryable = |it: &Error| it.downcast_ref().is_some_and(ClientError::is_retryable);
    subscribe_despite(scheduler, is_retryable).await
}

/// Subscribes, and tries again after the errors that `is_tolerated` accepts.
pub(crate) async fn subscribe_despite(
    scheduler: &mut Scheduler,
    is_tolerated: fn(&Error) -> bool,
) -> Result<EventStream<Event>> {
    let mut last_error = anyhow!("timed out");
    let attempts = async {
        loop {
            match attempt(scheduler).await {
                Ok(Some(stream)) => return Ok(stream),
                Ok(None) => {}
                Err(error) if is_tolerated(&error) => last_error = error,
                Err(error) => return Err(error),
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    let stream = timeout(WAIT_TIMEOUT, attempts).await;
    stream.map_err(|_| last_error.context("no master accepted SUBSCRIBE"))?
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

/// Builds a call without a payload.
pub fn of_type(kind: call::Type) -> Call {
    Call {
        r#type: Some(kind.into()),
        ..Call::default()
    }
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
        accept: Some(call::Accept {
            offer_ids: vec![offer.id.clone()],
            operations,
            filters: Some(NO_FILTER),
        }),
        ..of_type(call::Type::Accept)
    }
}

/// Builds the DECLINE of some offers, whose resources are refused for this long.
pub fn decline(offer_ids: Vec<OfferId>, refusal: Duration) -> Call {
    let filters = Some(Filters {
        refuse_seconds: Some(refusal.as_secs_f64()),
    });
    Call {
        decline: Some(call::Decline { offer_ids, filters }),
        ..of_type(call::Type::Decline)
    }
}

/// Builds the ACKNOWLEDGE of an update, if it needs one.
pub fn acknowledge(status: &TaskStatus) -> Option<Call> {
    Some(Call {
        acknowledge: Some(call::Acknowledge {
            uuid: status.uuid.clone()?,
            agent_id: status.agent_id.clone()?,
            task_id: status.task_id.clone(),
        }),
        ..of_type(call::Type::Acknowledge)
    })
}

/// Builds the RECONCILE of some tasks.
pub fn reconcile(task_ids: &[&str]) -> Call {
    let task = |id: &&str| call::reconcile::Task {
        task_id: (*id).into(),
        agent_id: None,
    };
    let tasks = task_ids.iter().map(task).collect();
    Call {
        reconcile: Some(call::Reconcile { tasks }),
        ..of_type(call::Type::Reconcile)
    }
}
