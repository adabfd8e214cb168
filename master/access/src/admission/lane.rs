//! A fair queue that requests wait in.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use caprock_admission::Client;
use caprock_admission::queue::{Capacity, FairQueue, Turn};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Numbers the requests that wait, in the order of their arrival at each lane.
static NUMBERS: AtomicU64 = AtomicU64::new(0);

type Queue = FairQueue<(u64, oneshot::Sender<Permit>)>;

/// The slots of one kind of request. Clones share them.
#[derive(Debug, Clone)]
pub(super) struct Lane(Arc<Mutex<Queue>>);

/// The right to run a request. Dropping it starts the next one.
#[derive(Debug)]
pub struct Permit {
    lane: Lane,
    turn: Option<Turn>,
}

/// The outcome of joining a queue.
pub(super) enum Joined {
    Running(Permit),
    Waiting(Waiting),
}

/// A request's place in the queue. Dropping it gives the place up.
pub(super) struct Waiting {
    lane: Lane,
    client: Client,
    number: u64,
    permit: oneshot::Receiver<Permit>,
}

impl Waiting {
    /// Returns `None` if the request is rejected.
    pub async fn turn(mut self) -> Option<Permit> {
        (&mut self.permit).await.ok()
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.lane
            .0
            .lock()
            .withdraw(&self.client, self.number, |(number, _)| *number);
    }
}

impl Lane {
    pub fn new(slots: usize, slots_per_client: usize, waiting: usize) -> Self {
        Self(Arc::new(Mutex::new(FairQueue::new(Capacity {
            slots,
            slots_per_client,
            waiting,
        }))))
    }

    pub fn join(&self, client: &Client, cost: usize) -> Joined {
        let mut queue = self.0.lock();
        if let Some(turn) = queue.try_start(client, cost) {
            return Joined::Running(self.permit(turn));
        }
        let (sender, permit) = oneshot::channel();
        let number = NUMBERS.fetch_add(1, Ordering::Relaxed);
        let rejected = queue.push(client, cost, (number, sender));
        drop((queue, rejected));
        Joined::Waiting(Waiting {
            lane: self.clone(),
            client: client.clone(),
            number,
            permit,
        })
    }

    pub fn waiting(&self) -> usize {
        self.0.lock().waiting()
    }

    pub fn waiting_of(&self, client: &Client) -> usize {
        self.0.lock().waiting_of(client)
    }

    fn permit(&self, turn: Turn) -> Permit {
        Permit {
            lane: self.clone(),
            turn: Some(turn),
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut finished = Vec::from_iter(self.turn.take());
        while let Some(turn) = finished.pop() {
            let mut queue = self.lane.0.lock();
            queue.finish(turn);
            let started: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
            drop(queue);
            for (turn, (_, waiter)) in started {
                // The turn of a client that has left ends in this loop, because dropping its permit
                // would recurse once for each such client.
                if let Err(mut unwanted) = waiter.send(self.lane.permit(turn)) {
                    finished.extend(unwanted.turn.take());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_admission::Source;

    use super::*;

    #[test]
    fn requests_whose_clients_left_keep_neither_a_slot_nor_a_place() {
        let lane = Lane::new(1, 1, 4);
        let client = Client {
            principal: None,
            source: Source::Framework("f".into()),
        };
        let first = lane.join(&client, 1);
        (0..40_000).for_each(|_| drop(lane.join(&client, 1)));
        let Joined::Waiting(mut last) = lane.join(&client, 1) else {
            panic!("the only slot is taken");
        };
        assert_eq!(lane.waiting(), 1);
        assert!(last.permit.try_recv().is_err());
        drop(first);
        drop(last.permit.try_recv().unwrap());
        assert!(matches!(lane.join(&client, 1), Joined::Running(_)));
    }
}
