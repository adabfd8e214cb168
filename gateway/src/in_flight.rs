//! Orders a scheduler's pipelined calls on their way to the leader. Acknowledgements are forwarded
//! concurrently. ACCEPT and REVIVE keep their order, but do not block acknowledgements.
//!
//! A launch or a REVIVE waits only until the earlier calls are queued at the same leader, so that
//! they can share a commit. A leader treats the pipelined calls that it receives directly in the
//! same way.

use std::sync::Arc;

use caprock_proto::mesos::v1::offer::operation;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

const CALLS_MAX: u16 = 256;

/// The calls of one scheduler that are in flight.
#[derive(Debug)]
pub struct InFlight {
    places: Arc<Semaphore>,
    calls: Mutex<Vec<Earlier>>,
}

#[derive(Debug)]
struct Earlier {
    /// The task, if the call is an acknowledgement.
    acknowledges: Option<String>,
    /// The stream ID of the leader that has queued the call. The channel is closed when the call is
    /// answered.
    open: watch::Receiver<Option<String>>,
}

/// A call's position in the order. Dropping it lets dependent calls proceed.
#[derive(Debug)]
pub struct Ticket {
    after: Vec<watch::Receiver<Option<String>>>,
    /// Whether the earlier calls must be answered, and not only queued.
    needs_outcomes: bool,
    open: watch::Sender<Option<String>>,
    _place: OwnedSemaphorePermit,
}

impl Default for InFlight {
    fn default() -> Self {
        Self {
            places: Arc::new(Semaphore::new(CALLS_MAX.into())),
            calls: Mutex::default(),
        }
    }
}

impl InFlight {
    /// Returns whether the next call may be read before this one is answered.
    pub fn takes(call: &Call) -> bool {
        use call::Type::{Accept, Acknowledge, Revive};
        matches!(call.r#type(), Acknowledge | Accept | Revive)
    }

    /// Waits until all registered calls are answered.
    pub async fn wait_until_empty(&self) {
        if self.places.available_permits() < CALLS_MAX.into() {
            drop(self.places.acquire_many(CALLS_MAX.into()).await);
        }
    }

    /// Registers a call, and waits if too many are in flight.
    pub async fn enter(&self, call: &Call) -> Ticket {
        let place = Arc::clone(&self.places).acquire_owned().await;
        let acknowledge = call.acknowledge.as_ref();
        let acknowledges = acknowledge
            .filter(|_| call.r#type() == call::Type::Acknowledge)
            .map(|acknowledge| acknowledge.task_id.value.clone());
        let mut calls = self.calls.lock();
        calls.retain(|earlier| earlier.open.has_changed().is_ok());
        let comes_first = |earlier: &&Earlier| match &earlier.acknowledges {
            // A task ID can be reused only after the acknowledgement of its terminal update is
            // committed.
            Some(task) => launches(call, task),
            None => acknowledges.is_none(),
        };
        let after = calls
            .iter()
            .filter(comes_first)
            .map(|earlier| earlier.open.clone())
            .collect();
        let (sender, open) = watch::channel(None);
        calls.push(Earlier { acknowledges, open });
        Ticket {
            after,
            needs_outcomes: call
                .accept
                .iter()
                .flat_map(|accept| &accept.operations)
                .any(|it| it.r#type() != operation::Type::Launch),
            open: sender,
            _place: place.expect("the semaphore is never closed"),
        }
    }
}

impl Ticket {
    /// Waits for the calls that this one must not overtake at the leader that has this stream.
    pub async fn turn(&mut self, stream: &str) {
        let may_overlap = !self.needs_outcomes;
        let is_queued = |at: &Option<String>| may_overlap && at.as_deref() == Some(stream);
        for open in &mut self.after {
            loop {
                let may_go = is_queued(&open.borrow_and_update());
                if may_go || open.changed().await.is_err() {
                    break;
                }
            }
        }
    }

    /// Records the stream of the leader that has queued this call, or that the attempt has ended.
    /// Leaders do not report acknowledgements as queued.
    pub fn note_queued(&self, stream: Option<&str>) {
        self.open.send_replace(stream.map(str::to_owned));
    }
}

fn launches(call: &Call, task: &str) -> bool {
    let mut operations = call.accept.iter().flat_map(|accept| &accept.operations);
    operations.any(|operation| {
        let alone = operation
            .launch
            .iter()
            .flat_map(|launch| &launch.task_infos);
        let grouped = operation
            .launch_group
            .iter()
            .flat_map(|launch| &launch.task_group.tasks);
        alone.chain(grouped).any(|info| info.task_id.value == task)
    })
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;
    use futures::FutureExt;
    use serde_json::json;

    use super::*;

    fn enter(calls: &InFlight, kind: &str, task: &str) -> Ticket {
        let id = json!({"value": task});
        let about = json!({"name": "", "uuid": "", "task_id": id, "agent_id": id});
        let call = match kind {
            "RESERVE" => json!({"type": "ACCEPT", "accept": {"operations": [{"type": kind}]}}),
            "ACCEPT" => {
                let operation = json!({"type": "LAUNCH", "launch": {"task_infos": [about]}});
                json!({"type": kind, "accept": {"operations": [operation]}})
            }
            _ => json!({"type": kind, "acknowledge": about}),
        };
        calls
            .enter(&Call::from_json_value(&call).unwrap())
            .now_or_never()
            .unwrap()
    }

    fn may_go(ticket: &mut Ticket) -> bool {
        ticket.turn("current").now_or_never().is_some()
    }

    #[test]
    fn a_launch_waits_for_the_acknowledgement_of_its_own_task_only() {
        let calls = InFlight::default();
        let acknowledgement = enter(&calls, "ACKNOWLEDGE", "a");
        assert!(may_go(&mut enter(&calls, "ACCEPT", "b")));
        let mut again = enter(&calls, "ACCEPT", "a");
        assert!(!may_go(&mut again));
        drop(acknowledgement);
        assert!(may_go(&mut again));
    }

    #[test]
    fn launch_follows_a_call_that_the_same_leader_has_queued() {
        let calls = InFlight::default();
        let first = enter(&calls, "ACCEPT", "a");
        let mut second = enter(&calls, "ACCEPT", "b");
        for (stream, goes) in [
            (Some("previous"), false),
            (Some("current"), true),
            (None, false),
        ] {
            first.note_queued(stream);
            assert_eq!(may_go(&mut second), goes, "{stream:?}");
        }
    }

    #[test]
    fn other_operations_wait_for_the_outcome_of_earlier_calls() {
        let calls = InFlight::default();
        let launch = enter(&calls, "ACCEPT", "a");
        let mut reserve = enter(&calls, "RESERVE", "");
        launch.note_queued(Some("current"));
        assert!(!may_go(&mut reserve));
        drop(launch);
        assert!(may_go(&mut reserve));
    }

    #[test]
    fn only_acknowledgements_overtake_a_launch() {
        let calls = InFlight::default();
        let launch = enter(&calls, "ACCEPT", "a");
        let mut revive = enter(&calls, "REVIVE", "");
        assert!(may_go(&mut enter(&calls, "ACKNOWLEDGE", "b")));
        assert!(!may_go(&mut revive));
        drop(launch);
        assert!(may_go(&mut revive));
    }
}
