//! Calls the store of whichever master answers. Each call tries every master at most once.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_model::job_task::{InputLinks, Inputs, Tally};
use caprock_model::tree::{Chunk, Digest, Manifest, TreeId};
use caprock_pki::MasterList;
use caprock_process::pauses;
use caprock_proto::caprock::session::FromMaster;
use caprock_proto::caprock::store::store_client::StoreClient;
use caprock_proto::caprock::store::{self as proto, TaskName};
use caprock_tls::Connector;
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::succession::Succession;
use crate::master_link;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Keepalives detect a dead master much sooner, so this allows for a slow network.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// A commit may have to copy a whole result to other masters.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(600);
const MESSAGE_MAX_BYTES: usize = 9 << 20;
/// The list of a task's inputs can have the results of a job of the largest size.
const RESPONSE_MAX_BYTES: usize = 16 << 20;
/// Marks a response that a follower has fetched from the leader.
const PASSED_ON: &str = "caprock-passed-on";
/// The leader may be out of reach, so the search for it pauses after a master has failed.
const SEARCH_PAUSE: Duration = Duration::from_secs(60);

type Client = StoreClient<Channel>;

/// The connections to the masters. They are opened on demand, and are not those of the sessions,
/// whose messages must not wait behind chunks.
#[derive(Debug)]
pub struct Masters {
    list: MasterList,
    connector: Connector,
    channels: Mutex<BTreeMap<String, Channel>>,
    /// The position of the master to ask first. It starts at random, which spreads the agents.
    reader: AtomicUsize,
    /// The same for uploads. It moves on until it is the leader, which saves each call a hop.
    writer: AtomicUsize,
    failed_at: Mutex<Option<Instant>>,
    succession: watch::Sender<Succession>,
}

impl Masters {
    pub(super) fn new(list: MasterList, connector: Connector) -> Self {
        Self {
            list,
            connector,
            channels: Mutex::default(),
            reader: AtomicUsize::new(rand::random::<u16>().into()),
            writer: AtomicUsize::default(),
            failed_at: Mutex::default(),
            succession: watch::Sender::default(),
        }
    }

    /// Notes a message that a master has sent in its session, which may show a new leader.
    pub fn note(&self, address: &str, message: &FromMaster) {
        self.succession
            .send_if_modified(|it| it.note(address, message));
    }

    /// Returns when the master at this address loses the leadership.
    async fn deposition(&self, address: &str) {
        let mut succession = self.succession.subscribe();
        while succession.changed().await.is_ok() && !succession.borrow().is_deposed(address) {}
    }

    /// Returns the task's inputs, each with its directory in the sandbox.
    pub(super) async fn list_inputs(&self, task: &TaskName) -> Result<Inputs, Status> {
        let task = Some(task.clone());
        let request = proto::ListInputsRequest { task };
        let call = |mut client: Client, request: proto::ListInputsRequest| async move {
            client.list_inputs(request).await
        };
        let response = self.ask(&self.reader, CALL_TIMEOUT, request, call).await?;
        let read = |it: proto::Input| Ok((it.path, TreeId(digest_of(&it.tree)?)));
        let trees: Result<_, Status> = response.inputs.into_iter().map(read).collect();
        let aliases = response.aliases.into_iter();
        Ok(Inputs {
            trees: trees?,
            links: InputLinks {
                single_tasks: response.single_tasks,
                aliases: aliases.map(|it| (it.name, it.directory)).collect(),
            },
        })
    }

    /// Returns a chunk, and verifies it.
    pub(super) async fn read_chunk(
        &self,
        task: &TaskName,
        tree: TreeId,
        digest: Digest,
    ) -> Result<Bytes, Status> {
        let request = proto::ReadChunkRequest {
            task: Some(task.clone()),
            tree: bytes_of(tree.0),
            digest: bytes_of(digest),
        };
        let call = move |mut client: Client, request: proto::ReadChunkRequest| async move {
            let data = client.read_chunk(request).await?.into_inner().data;
            let hash = move || (caprock_trees::digest(&data) == digest).then_some(data);
            match tokio::task::spawn_blocking(hash).await {
                Ok(Some(data)) => Ok(Response::new(data)),
                _ => Err(Status::data_loss("a chunk does not match its digest")),
            }
        };
        self.ask(&self.reader, CALL_TIMEOUT, request, call).await
    }

    /// Returns which of these chunks the masters lack.
    pub async fn find_missing(
        &self,
        task: &TaskName,
        chunks: &[Chunk],
    ) -> Result<Vec<Digest>, Status> {
        let encode = |chunk: &Chunk| proto::Chunk {
            digest: bytes_of(chunk.digest),
            size: chunk.size,
        };
        let request = proto::FindMissingRequest {
            task: Some(task.clone()),
            chunks: chunks.iter().map(encode).collect(),
        };
        let call = |mut client: Client, request: proto::FindMissingRequest| async move {
            client.find_missing(request).await
        };
        let digests = self
            .ask(&self.writer, CALL_TIMEOUT, request, call)
            .await?
            .digests;
        digests.iter().map(|it| digest_of(it)).collect()
    }

    pub async fn write_chunk(
        &self,
        task: TaskName,
        digest: Digest,
        data: Bytes,
    ) -> Result<(), Status> {
        let request = proto::WriteChunkRequest {
            task: Some(task),
            digest: bytes_of(digest),
            data,
        };
        let call = |mut client: Client, request: proto::WriteChunkRequest| async move {
            client.write_chunk(request).await
        };
        self.ask(&self.writer, CALL_TIMEOUT, request, call)
            .await
            .map(drop)
    }

    /// Returns once the result is durable. `chunks` have not been written before.
    pub async fn commit(
        &self,
        task: &TaskName,
        (files, logs): (Option<&Manifest>, &Manifest),
        chunks: Vec<Bytes>,
        tally: Tally,
    ) -> Result<(), Status> {
        let request = proto::CommitResultRequest {
            task: Some(task.clone()),
            files_manifest: files.map(|it| it.encode().into()),
            logs_manifest: logs.encode().into(),
            chunks,
            tally: Some(proto::Tally {
                files: tally.files,
                has_succeeded: tally.has_succeeded,
            }),
        };
        let call = |mut client: Client, request: proto::CommitResultRequest| async move {
            client.commit_result(request).await
        };
        self.ask(&self.writer, COMMIT_TIMEOUT, request, call)
            .await
            .map(drop)
    }

    /// Returns the first answer or refusal, and UNAVAILABLE if no master gives one.
    async fn ask<Request: Clone, T, F>(
        &self,
        preferred: &AtomicUsize,
        timeout: Duration,
        request: Request,
        call: impl Fn(Client, Request) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let known = self.list.addresses();
        let (connector, addresses) = self.connector.clone().with_addresses(&known);
        let first = preferred.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        let positions = (first..first + addresses.len()).map(|it| it % addresses.len());
        let mut positions = Vec::from_iter(positions);
        positions.sort_by_cached_key(|it| self.succession.borrow().is_deposed(&addresses[*it]));
        for position in positions {
            let address = &addresses[position];
            let answer = match self.client(address, connector.clone()).await {
                Some(client) => tokio::select! {
                    answer = pauses::timeout(timeout, call(client, request.clone())) => answer,
                    () = self.deposition(address) => Ok(Err(Status::unavailable("is deposed"))),
                },
                None => Ok(Err(Status::unavailable("cannot connect"))),
            };
            match answer.unwrap_or_else(|_| Err(Status::unavailable("no answer"))) {
                Err(status) if !is_refusal(&status) => {
                    // A new connection also presents a certificate that was renewed meanwhile.
                    self.channels.lock().remove(address);
                    *self.failed_at.lock() = Some(Instant::now());
                    failures.push(format!("{address}: {}", status.message()));
                }
                answer => {
                    let is_follower = |it: &Response<T>| it.metadata().contains_key(PASSED_ON);
                    let moves_on = answer.as_ref().is_ok_and(is_follower)
                        && (self.failed_at.lock()).is_none_or(|it| it.elapsed() > SEARCH_PAUSE);
                    let position = (position + usize::from(moves_on)) % addresses.len();
                    preferred.store(position, Ordering::Relaxed);
                    return answer.map(Response::into_inner);
                }
            }
        }
        failures.sort();
        Err(Status::unavailable(failures.join("; ")))
    }

    async fn client(&self, address: &str, connector: Connector) -> Option<Client> {
        let open = self.channels.lock().get(address).cloned();
        let channel = match open {
            Some(channel) => channel,
            None => {
                let endpoint = master_link::endpoint(address).ok()?;
                let connecting = connector.with_timeout(CONNECT_TIMEOUT).channel(endpoint);
                let channel = connecting.await.ok()?;
                let address = address.to_owned();
                self.channels.lock().insert(address, channel.clone());
                channel
            }
        };
        let client = StoreClient::new(channel).max_decoding_message_size(RESPONSE_MAX_BYTES);
        Some(client.max_encoding_message_size(MESSAGE_MAX_BYTES))
    }
}

/// Returns whether every other master would give the same answer.
fn is_refusal(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::ResourceExhausted
            | Code::FailedPrecondition
            | Code::Aborted
            | Code::InvalidArgument
            | Code::NotFound
    )
}

fn bytes_of(digest: Digest) -> Bytes {
    Bytes::copy_from_slice(digest.as_bytes())
}

fn digest_of(bytes: &[u8]) -> Result<Digest, Status> {
    Digest::try_from(bytes).map_err(|error| Status::internal(error.to_string()))
}
