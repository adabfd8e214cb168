//! Bounds the queues between the driver and the agents in bytes.
//!
//! An agent that sends large messages waits until the driver has taken earlier ones. Launches refer
//! to the registry while they are queued, so only the messages of schedulers need a budget. They
//! are delivered on a best-effort basis, and are dropped when it is used up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use caprock_leader::SharedOrder;
use caprock_model::sizes::LARGE_BYTES;
use caprock_proto::caprock::session::{FromMaster, Hello, Order, from_agent, from_master, order};
use caprock_proto::mesos::v1::FrameworkInfo;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::agents::Stamp;

/// A number of bytes that queued messages share.
#[derive(Debug, Clone)]
struct Budget {
    free: Arc<Semaphore>,
    limit: usize,
}

impl Budget {
    fn new(limit: usize) -> Self {
        let free = Arc::new(Semaphore::new(limit));
        Self { free, limit }
    }

    /// A message that exceeds the budget takes all of it, so that it can still be delivered.
    fn cost(&self, size: usize) -> u32 {
        u32::try_from(size.min(self.limit)).unwrap_or(u32::MAX)
    }

    fn try_take(&self, size: usize) -> Option<OwnedSemaphorePermit> {
        let free = Arc::clone(&self.free);
        free.try_acquire_many_owned(self.cost(size)).ok()
    }
}

/// The budgets that all agents share.
#[derive(Debug, Clone)]
pub(crate) struct AgentBudgets {
    incoming: Budget,
    outgoing: Budget,
    dropped: Arc<AtomicU64>,
}

impl AgentBudgets {
    pub fn new(queue_bytes: usize) -> Self {
        Self {
            incoming: Budget::new(queue_bytes),
            // One stalled agent can hold only half of this.
            outgoing: Budget::new(2 * queue_bytes),
            dropped: Arc::default(),
        }
    }

    /// Waits until a large message from an agent may be queued.
    pub async fn receive(&self, message: &from_agent::Message) -> Option<OwnedSemaphorePermit> {
        let size = Some(message.encoded_len()).filter(|size| *size > LARGE_BYTES)?;
        let free = Arc::clone(&self.incoming.free);
        free.acquire_many_owned(self.incoming.cost(size)).await.ok()
    }

    pub fn for_stream(&self) -> StreamBudget {
        StreamBudget {
            own: Budget::new(self.incoming.limit),
            shared: self.outgoing.clone(),
            dropped: Arc::clone(&self.dropped),
        }
    }

    /// Returns the number of messages to executors that were dropped.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

/// The budget for the messages to one agent.
#[derive(Debug)]
pub struct StreamBudget {
    own: Budget,
    shared: Budget,
    dropped: Arc<AtomicU64>,
}

impl StreamBudget {
    /// Prepares a message for the queue, or returns `None` if it must be dropped.
    pub(crate) fn charge(&self, stamp: Stamp, content: Content) -> Option<Box<Queued>> {
        let permits = match content.relayed_bytes() {
            None => None,
            Some(size) => {
                // Otherwise one oversized message could take the whole shared budget.
                let size = size.min(self.own.limit);
                let permits = self.own.try_take(size).zip(self.shared.try_take(size));
                if permits.is_none() {
                    self.dropped.fetch_add(1, Ordering::Relaxed);
                }
                Some(permits?)
            }
        };
        Some(Box::new(Queued {
            stamp,
            content,
            _permits: permits,
        }))
    }
}

/// What the driver sends to an agent.
#[derive(Debug)]
pub(crate) enum Content {
    Message(Box<from_master::Message>),
    Order(Box<SharedOrder>),
}

impl From<from_master::Message> for Content {
    fn from(message: from_master::Message) -> Self {
        Self::Message(Box::new(message))
    }
}

impl Content {
    /// Returns the size of a scheduler's message to its executor.
    fn relayed_bytes(&self) -> Option<usize> {
        let Self::Message(message) = self else {
            return None;
        };
        match &**message {
            from_master::Message::Order(Order {
                order: Some(order::Order::FrameworkMessage(message)),
            }) => Some(message.data.len()),
            _ => None,
        }
    }
}

/// A message in an agent's queue. Dropping it frees its part of the budgets.
#[derive(Debug)]
pub struct Queued {
    stamp: Stamp,
    content: Content,
    _permits: Option<(OwnedSemaphorePermit, OwnedSemaphorePermit)>,
}

/// Builds the messages of one stream as it is written.
#[derive(Debug)]
pub struct Expander {
    remembers_framework: bool,
    previous: Option<Arc<FrameworkInfo>>,
}

impl Expander {
    /// Creates the expander for the agent that sent this `Hello`.
    pub fn new(hello: &Hello) -> Self {
        Self {
            remembers_framework: hello.remembers_framework,
            previous: None,
        }
    }

    /// Builds the next message.
    pub fn expand(&mut self, queued: Queued) -> FromMaster {
        let message = match queued.content {
            Content::Message(message) => *message,
            Content::Order(order) if self.remembers_framework => {
                order.to_message_after(&mut self.previous)
            }
            Content::Order(order) => order.to_message(),
        };
        FromMaster {
            epoch: queued.stamp.epoch,
            term: queued.stamp.term,
            leader_id: queued.stamp.leader_id,
            serial: queued.stamp.serial,
            message: Some(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::session::{ExecutorMessage, FrameworkMessage, Ping};
    use futures::FutureExt;

    use super::*;

    const LIMIT: usize = 1 << 20;
    const STAMP: Stamp = Stamp {
        epoch: 1,
        term: 1,
        leader_id: 1,
        serial: 1,
    };

    fn message(size: usize) -> Content {
        let order = Some(order::Order::FrameworkMessage(FrameworkMessage {
            data: vec![0; size].into(),
            ..FrameworkMessage::default()
        }));
        from_master::Message::Order(Order { order }).into()
    }

    #[test]
    fn stalled_agent_loses_only_its_own_executor_messages() {
        let budgets = AgentBudgets::new(LIMIT);
        let [stalled, other, third] = [(); 3].map(|()| budgets.for_stream());
        let held = stalled.charge(STAMP, message(LIMIT)).unwrap();
        assert!(stalled.charge(STAMP, message(1)).is_none());
        let ping = from_master::Message::Ping(Ping::default());
        assert!(stalled.charge(STAMP, ping.into()).is_some());
        let _oversized = other.charge(STAMP, message(2 * LIMIT)).unwrap();
        assert!(third.charge(STAMP, message(1)).is_none());
        assert_eq!(budgets.dropped(), 2);
        drop(held);
        assert!(stalled.charge(STAMP, message(LIMIT)).is_some());
    }

    #[tokio::test]
    async fn large_messages_from_agents_wait_and_small_ones_pass() {
        let budgets = AgentBudgets::new(LIMIT);
        let receive = |size| {
            let message = from_agent::Message::ExecutorMessage(ExecutorMessage {
                data: vec![0; size].into(),
                ..ExecutorMessage::default()
            });
            budgets.receive(&message).now_or_never()
        };
        let held = receive(2 * LIMIT).unwrap();
        assert!(receive(LARGE_BYTES).is_none() && receive(100).is_some());
        drop(held);
        assert!(receive(LARGE_BYTES).is_some());
    }
}
