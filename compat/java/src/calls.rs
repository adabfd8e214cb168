//! Sends calls to the master in order, and retries each until it is answered.

use std::time::Duration;

use caprock_client::scheduler::CallKey;
use caprock_client::{ClientError, Scheduler};
use caprock_model::scheduler_view;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{Filters, OfferId, TaskStatus};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;

use crate::driver::{Request, Shared};

/// The delay between attempts while the event stream is open.
const PAUSE: Duration = Duration::from_millis(100);

/// The current subscription.
#[derive(Debug, Clone, Default)]
pub struct Link {
    /// A counter that increases with each subscription.
    pub number: u64,
    /// The subscribed client, or `None` while there is no stream.
    pub scheduler: Option<Scheduler>,
}

/// Builds a call without arguments.
pub fn of_type(kind: call::Type) -> Call {
    Call {
        r#type: Some(kind.into()),
        ..Call::default()
    }
}

/// Builds a DECLINE call.
pub fn decline(offer_ids: Vec<OfferId>, filters: Option<Filters>) -> Call {
    Call {
        decline: Some(call::Decline { offer_ids, filters }),
        ..of_type(call::Type::Decline)
    }
}

/// Builds the acknowledgement, or `None` for an update from the master, which has no UUID.
pub fn acknowledge(status: &TaskStatus) -> Option<Call> {
    let uuid = status.uuid.clone().filter(|uuid| !uuid.is_empty())?;
    let acknowledge = call::Acknowledge {
        agent_id: status.agent_id.clone()?,
        task_id: status.task_id.clone(),
        uuid,
    };
    Some(Call {
        acknowledge: Some(acknowledge),
        ..of_type(call::Type::Acknowledge)
    })
}

/// Sends the framework's calls until it stops.
pub async fn send_all(
    shared: &Shared,
    mut requests: UnboundedReceiver<Request>,
    mut link: watch::Receiver<Link>,
) {
    while let Some(request) = requests.recv().await {
        match request {
            Request::Call(call) => {
                let launches = scheduler_view::launches(&call, None);
                shared.view().begin(&launches);
                send(shared, *call, &mut link).await;
                // The framework does not see the response, so it expects updates in any case.
                shared.view().confirm(&launches);
            }
            Request::Stop { teardown } => {
                // Without a subscription there is nothing that could be torn down.
                if teardown && link.borrow().number > 0 {
                    send(shared, of_type(call::Type::Teardown), &mut link).await;
                }
                return;
            }
        }
    }
}

async fn send(shared: &Shared, call: Call, link: &mut watch::Receiver<Link>) {
    let key = CallKey::new();
    let mut stale = 0;
    loop {
        let usable = |link: &Link| link.scheduler.is_some() && link.number > stale;
        let Ok(current) = link.wait_for(usable).await.map(|link| link.clone()) else {
            return;
        };
        let Some(scheduler) = &current.scheduler else {
            continue;
        };
        let result = tokio::select! {
            biased;
            result = scheduler.call_once(call.clone(), &key) => result,
            // A silent master would hold up this call and all later ones.
            Ok(_) = link.wait_for(|link| link.number > current.number) => Err(ClientError::Broken {
                address: "the previous master".to_owned(),
                reason: "the stream has moved to another master".to_owned(),
            }),
        };
        let Err(error) = result else {
            // If the stream has closed, an update that rejects a task may have been lost with it.
            // Resend the ACCEPT, so that the leader repeats that update.
            let latest = link.borrow();
            let is_stream_open = latest.scheduler.is_some() && latest.number == current.number;
            if is_stream_open || call.accept.is_none() {
                return;
            }
            stale = current.number;
            continue;
        };
        if error.is_stream_lost() {
            stale = current.number;
        } else if error.is_retryable() && call.message.is_none() {
            tokio::time::sleep(PAUSE).await;
        } else if call.update_framework.is_some() {
            // Abort the driver as libmesos does, because it could not subscribe with these settings
            // either.
            return shared.fail(format!("updateFramework was refused: {error}"));
        } else {
            // MESSAGE calls are not retried, because they may be lost but must not be duplicated.
            tracing::warn!(call = call.r#type().as_str_name(), %error, "a call failed");
            return;
        }
    }
}
