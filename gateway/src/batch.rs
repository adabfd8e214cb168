//! Sends the small calls that arrive at the same time to the leader in one gRPC request, so that
//! they share system calls and wakeups on both sides. All batches share one connection.
//!
//! A batch is only a means of transport. The leader handles each call like a request of its own,
//! and streams each response as soon as it is ready. No call waits for a batch to fill.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use caprock_master_api::batch::{self, BATCH_BYTES_MAX, CALLS_MAX, QUEUED};
use caprock_process::open_files::{self, Rank};
use caprock_proto::caprock::gateway::forwarding_client::ForwardingClient;
use caprock_proto::caprock::gateway::{CallBatch, CallResponse, ForwardedCall};
use caprock_tls::Connector;
use caprock_tls::client::{Error, HttpClient};
use http::Uri;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::{Code, Status};

/// The connection is pinged after this idle time, and closed if the ping takes as long.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// A master that has rejected a batch is tried again after this time, as it may have been upgraded.
const UNSUPPORTED_FOR: Duration = Duration::from_secs(10);

/// A request extension for calls whose response is a status with at most a short text.
#[derive(Debug, Clone, Copy)]
pub struct Batchable;

/// Why a call has no response.
#[derive(Debug, Clone)]
pub enum Failure {
    /// The master does not accept batches from this sender. The call was not processed.
    Unsupported,
    /// The connection could not be opened. The call was not processed.
    Unreachable,
    /// The call may have been processed.
    Broken(String),
}

/// The client of one call.
#[derive(Debug)]
struct Waiter {
    response: oneshot::Sender<Result<CallResponse, Failure>>,
    queued: Option<oneshot::Sender<()>>,
}

/// Collects calls into batches.
#[derive(Debug, Clone)]
pub struct Batcher {
    client: HttpClient,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The calls that have not been sent yet, by the master's address.
    queued: BTreeMap<String, Vec<(ForwardedCall, Waiter)>>,
    /// The master that last rejected a batch, and when.
    unsupported: Option<(String, Instant)>,
}

impl Batcher {
    /// Creates a batcher that connects through `link`.
    pub fn new(link: Connector) -> Self {
        let client = HttpClient::http2(link, PING_TIMEOUT);
        let state = Arc::default();
        Self { client, state }
    }

    /// Sends a call once, with the next batch to this master. `queued` is notified if the master
    /// reports that the call is in its queue.
    pub async fn send(
        &self,
        to: &str,
        call: ForwardedCall,
        queued: Option<oneshot::Sender<()>>,
    ) -> Result<CallResponse, Failure> {
        let (response, responded) = oneshot::channel();
        self.enqueue(to, call, Waiter { response, queued })?;
        let response = responded.await;
        response.unwrap_or_else(|_| Err(Failure::Broken("the batch was cancelled".to_owned())))
    }

    fn enqueue(&self, to: &str, call: ForwardedCall, waiter: Waiter) -> Result<(), Failure> {
        let mut state = self.state.lock();
        if let Some((address, since)) = &state.unsupported
            && address == to
            && since.elapsed() < UNSUPPORTED_FOR
        {
            return Err(Failure::Unsupported);
        }
        if let Some(queued) = state.queued.get_mut(to) {
            queued.push((call, waiter));
        } else {
            state.queued.insert(to.to_owned(), vec![(call, waiter)]);
            tokio::spawn(self.clone().flush(to.to_owned()));
        }
        Ok(())
    }

    async fn flush(self, to: String) {
        // The requests that have already arrived run first, and join this batch.
        tokio::task::yield_now().await;
        let mut queued = self.state.lock().queued.remove(&to).unwrap_or_default();
        queued.retain(|(_, waiter)| !waiter.response.is_closed());
        let mut queued = queued.into_iter().peekable();
        while queued.peek().is_some() {
            let (mut calls, mut waiters, mut bytes) = (Vec::new(), BTreeMap::new(), 0);
            // Filling stops at half of the size limit. One call is much smaller than the other
            // half, so the batch never exceeds the limit.
            while calls.len() < CALLS_MAX
                && bytes < BATCH_BYTES_MAX / 2
                && let Some((call, waiter)) = queued.next()
            {
                bytes += call.encoded_len();
                waiters.insert(batch::index(calls.len()), waiter);
                calls.push(call);
            }
            tokio::spawn(self.clone().deliver(to.clone(), calls, waiters));
        }
    }

    async fn deliver(
        self,
        to: String,
        calls: Vec<ForwardedCall>,
        mut waiters: BTreeMap<u32, Waiter>,
    ) {
        let Err(failure) = self.exchange(&to, calls, &mut waiters).await else {
            return;
        };
        if matches!(failure, Failure::Unsupported) {
            tracing::debug!(address = to, "the leader does not accept batches");
            self.state.lock().unsupported = Some((to, Instant::now()));
        }
        for waiter in waiters.into_values() {
            // This fails only if the client has left.
            drop(waiter.response.send(Err(failure.clone())));
        }
    }

    /// Sends a batch and passes on its responses. It is cancelled once all its clients have left.
    async fn exchange(
        &self,
        to: &str,
        calls: Vec<ForwardedCall>,
        waiters: &mut BTreeMap<u32, Waiter>,
    ) -> Result<(), Failure> {
        // The batch may need a new connection, and the last descriptors are for the Raft log.
        if !open_files::has_room_for(Rank::Client) {
            return Err(Failure::Unreachable);
        }
        let origin = Uri::try_from(format!("http://{to}")).map_err(|_| Failure::Unreachable)?;
        let mut client = ForwardingClient::with_origin(self.client.clone(), origin);
        let mut responses = tokio::select! {
            biased;
            opened = client.forward(CallBatch { calls }) => {
                opened.map_err(|status| failure_to_open(&status))?.into_inner()
            }
            () = all_left(waiters) => return Ok(()),
        };
        loop {
            // After the last response, the end of the stream is still read. Dropping the stream
            // would reset it, and the leader limits the number of resets on a connection.
            let is_awaited = !waiters.is_empty();
            let response = tokio::select! {
                biased;
                response = responses.message() => response,
                () = all_left(waiters), if is_awaited => return Ok(()),
            };
            match response.map_err(|status| Failure::Broken(status.to_string()))? {
                Some(response) if response.status == QUEUED => {
                    let waiter = waiters.get_mut(&response.index);
                    if let Some(queued) = waiter.and_then(|waiter| waiter.queued.take()) {
                        // This fails only if the client has left.
                        let _: Result<(), ()> = queued.send(());
                    }
                }
                Some(response) => {
                    if let Some(waiter) = waiters.remove(&response.index) {
                        // This fails only if the client has left.
                        drop(waiter.response.send(Ok(response)));
                    }
                }
                None if is_awaited => {
                    return Err(Failure::Broken("the batch ended early".to_owned()));
                }
                None => return Ok(()),
            }
        }
    }
}

async fn all_left(waiters: &mut BTreeMap<u32, Waiter>) {
    for waiter in waiters.values_mut() {
        waiter.response.closed().await;
    }
}

fn failure_to_open(status: &Status) -> Failure {
    let mut causes = std::iter::successors(status.source(), |&cause| cause.source());
    match causes.find_map(|cause| cause.downcast_ref::<Error>()) {
        Some(error) if error.is_connect() => {
            tracing::debug!(%error, "cannot connect to the leader");
            Failure::Unreachable
        }
        // The response to a single request reports the reason of the denial to the client.
        None if status.source().is_none() && status.code() == Code::PermissionDenied => {
            Failure::Unsupported
        }
        _ => Failure::Broken(status.to_string()),
    }
}
