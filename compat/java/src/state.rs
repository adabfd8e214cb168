//! Runs the operations of one `ZooKeeperState` in order, on a thread of its own.

use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use caprock_zookeeper::ZkUrl;
use caprock_zookeeper::state::{State, StateError, Variable};
use parking_lot::{Condvar, Mutex};

use crate::threads::catch_panic;

/// A method of Mesos' `State` interface.
#[derive(Debug)]
pub enum Operation {
    Fetch(String),
    Store(Arc<Variable>),
    Expunge(Arc<Variable>),
    Names,
}

/// The result of an operation.
#[derive(Debug)]
pub enum Outcome {
    Variable(Option<Variable>),
    Expunged(bool),
    Names(Vec<String>),
    Failed(anyhow::Error),
}

/// The result of an operation that may still be running.
#[derive(Debug, Default)]
pub struct Future {
    outcome: Mutex<Option<Arc<Outcome>>>,
    completed: Condvar,
}

impl Future {
    /// Returns the outcome, or `None` after the timeout.
    pub fn wait(&self, timeout: Duration) -> Option<Arc<Outcome>> {
        let mut outcome = self.outcome.lock();
        self.completed
            .wait_while_for(&mut outcome, |it| it.is_none(), timeout);
        outcome.clone()
    }

    fn complete(&self, outcome: Outcome) {
        *self.outcome.lock() = Some(Arc::new(outcome));
        self.completed.notify_all();
    }
}

/// The queue of a state's thread, which exits when this is dropped and the queue is empty.
#[derive(Debug)]
pub struct Worker(mpsc::Sender<(Operation, Arc<Future>)>);

impl Worker {
    pub fn start(url: ZkUrl) -> io::Result<Self> {
        let (sender, operations) = mpsc::channel::<(Operation, Arc<Future>)>();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let thread = std::thread::Builder::new().name("caprock-state".to_owned());
        thread.spawn(move || {
            let mut state = State::new(url);
            for (operation, future) in operations {
                let outcome = catch_panic(|| runtime.block_on(run(&mut state, operation)));
                let outcome = outcome.and_then(|it| Ok(it?));
                future.complete(outcome.unwrap_or_else(Outcome::Failed));
            }
        })?;
        Ok(Self(sender))
    }

    /// Queues an operation. Returns `None` if the thread has exited.
    pub fn submit(&self, operation: Operation) -> Option<Arc<Future>> {
        let future = Arc::new(Future::default());
        self.0.send((operation, Arc::clone(&future))).ok()?;
        Some(future)
    }
}

async fn run(state: &mut State, operation: Operation) -> Result<Outcome, StateError> {
    Ok(match operation {
        Operation::Fetch(name) => Outcome::Variable(Some(state.fetch(&name).await?)),
        Operation::Store(variable) => Outcome::Variable(state.store(&variable).await?),
        Operation::Expunge(variable) => Outcome::Expunged(state.expunge(&variable).await?),
        Operation::Names => Outcome::Names(state.names().await?),
    })
}
