//! Serves `caprock.store.Store`. An agent reads only the trees that its own unfinished tasks
//! receive, and writes only for the owners of such tasks.
//!
//! A follower serves chunks itself. It checks every other call, and repeats it at the leader under
//! its own certificate.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use caprock_master_access::{check_agent, check_registration};
use caprock_master_state::machine::Leading;
use caprock_model::AgentId;
use caprock_model::account::Work;
use caprock_model::job_task::{Inputs, Tally, Transfers};
use caprock_model::secrets::HasSecrets;
use caprock_model::tree::{Chunk, Manifest, TreeId};
use caprock_proto::caprock::store::store_client::StoreClient;
use caprock_proto::caprock::store::{
    ChunkData, CommitResultRequest, CommitResultResponse, FindMissingRequest, FindMissingResponse,
    Input, InputAlias, ListInputsRequest, ListInputsResponse, ReadChunkRequest, TaskName,
    WriteChunkRequest, WriteChunkResponse, store_server,
};
use caprock_registry::Registry;
use caprock_tls::{Identity, Peer, Role};
use parking_lot::Mutex;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::digest;
use crate::admission::Asker;
use crate::commit::HOLD_TIMEOUT;
use crate::peers::{CHUNK_TIMEOUT, within};
use crate::{Store, StoreError};

/// Marks a call that a follower has passed on, so that it is not passed on again. It marks the
/// response too, so that the agent looks for the leader.
const PASSED_ON: &str = "caprock-passed-on";
/// The number of tasks whose inputs a master remembers.
const REMEMBERED_TASKS_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct Service {
    store: Arc<Store>,
    /// The inputs that the leader has last named, by task ID.
    inputs: Mutex<BTreeMap<String, Arc<BTreeSet<TreeId>>>>,
}

/// Returns what a task of a job transfers, while it is unfinished and on that agent.
fn transfers_of(registry: &Registry, name: &TaskName) -> Option<Transfers> {
    let agent = registry.agent(&AgentId::from(name.agent_id.as_str()))?;
    let mut tasks = registry.job_tasks_on(agent);
    let (framework, id) = tasks.find(|(_, id)| id.as_str() == name.task_id)?;
    let task = registry.task(framework, id).filter(|it| !it.has_ended())?;
    let references = task.info.without_resources().secret_names();
    references.iter().find_map(|it| Transfers::named(it))
}

fn response_of(Inputs { trees, links }: Inputs) -> ListInputsResponse {
    let input = |(path, tree): (String, TreeId)| Input {
        path,
        tree: Bytes::copy_from_slice(tree.0.as_bytes()),
    };
    let alias = |(name, directory)| InputAlias { name, directory };
    ListInputsResponse {
        inputs: trees.into_iter().map(input).collect(),
        single_tasks: links.single_tasks,
        aliases: links.aliases.into_iter().map(alias).collect(),
    }
}

fn passed_on<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    (request.metadata_mut()).insert(PASSED_ON, MetadataValue::from_static("1"));
    request
}

fn from_leader<T>(message: T) -> Response<T> {
    let mut response = Response::new(message);
    (response.metadata_mut()).insert(PASSED_ON, MetadataValue::from_static("1"));
    response
}

impl Service {
    pub fn new(store: Arc<Store>) -> Self {
        let inputs = Mutex::default();
        Self { store, inputs }
    }

    /// Checks that the caller may speak for the agent of a task.
    fn admit<T>(&self, request: &Request<T>, task: Option<&TaskName>) -> Result<TaskName, Status> {
        let task = task.cloned().unwrap_or_default();
        let (access, peer) = (&self.store.access, request.extensions().get::<Peer>());
        if peer.and_then(Peer::identity).map(Identity::role) != Some(Role::Master) {
            check_registration(access, peer)?;
            check_agent(access, peer, &task.agent_id)?;
        }
        Ok(task)
    }

    /// Returns what a task may transfer. An agent gives up a result after a final refusal, so
    /// only a current registry can say that the task has ended.
    async fn transfers(&self, task: &TaskName) -> Result<Transfers, Status> {
        if let Some(transfers) = transfers_of(&self.store.published.registry_to_keep(), task) {
            return Ok(transfers);
        }
        let registry = Box::pin(self.store.current_registry()).await?;
        transfers_of(&registry, task).ok_or_else(|| {
            // The tasks of an unreachable agent return with it.
            let agent = registry.agent(&AgentId::from(task.agent_id.as_str()));
            if !agent.is_some_and(|it| it.is_reachable()) {
                return Status::permission_denied("the agent is unknown or unreachable");
            }
            Status::failed_precondition("the masters no longer list the task as running here")
        })
    }

    /// Returns the leader, or `None` if this master is the leader.
    fn leader<T>(&self, request: &Request<T>) -> Result<Option<StoreClient<Channel>>, StoreError> {
        if self.store.raft.leads() {
            return Ok(None);
        }
        let leader = self.store.peers.leader();
        let leader = leader.filter(|_| !request.metadata().contains_key(PASSED_ON));
        leader.map(Some).ok_or_else(StoreError::not_leader)
    }

    async fn inputs_of(
        &self,
        task: TaskName,
        leader: Option<StoreClient<Channel>>,
    ) -> Result<ListInputsResponse, Status> {
        let response = if let Some(mut leader) = leader {
            let request = passed_on(ListInputsRequest {
                task: Some(task.clone()),
            });
            within(CHUNK_TIMEOUT, leader.list_inputs(request)).await?
        } else {
            let listed = (self.store.jobs).inputs_of(task.agent_id.clone(), task.task_id.clone());
            let listed = Box::pin(listed).await.ok_or_else(StoreError::not_leader)?;
            response_of(listed.map_err(StoreError::from)?)
        };
        let trees = response
            .inputs
            .iter()
            .map(|input| digest(&input.tree).map(TreeId));
        let trees = trees.collect::<Result<BTreeSet<_>, _>>()?;
        let mut remembered = self.inputs.lock();
        // The tasks of a job usually have the same inputs, which a large array makes many.
        let equal = remembered.values().find(|it| ***it == trees).cloned();
        let trees = equal.unwrap_or_else(|| Arc::new(trees));
        if remembered.len() >= REMEMBERED_TASKS_MAX {
            remembered.pop_first();
        }
        remembered.insert(task.task_id, trees);
        Ok(response)
    }

    /// Notes that a result waits, if a disk or the replicated state had no room after all.
    fn note_room(&self, task: &str, outcome: Result<(), StoreError>) -> Result<(), StoreError> {
        if let Err(StoreError::Full(_)) = outcome {
            self.store.waiting.note(task, true);
        }
        outcome
    }

    fn is_known_input(&self, task: &TaskName, tree: TreeId) -> bool {
        let remembered = self.inputs.lock();
        (remembered.get(&task.task_id)).is_some_and(|trees| trees.contains(&tree))
    }
}

#[tonic::async_trait]
impl store_server::Store for Service {
    async fn list_inputs(
        &self,
        request: Request<ListInputsRequest>,
    ) -> Result<Response<ListInputsResponse>, Status> {
        let task = self.admit(&request, request.get_ref().task.as_ref())?;
        self.transfers(&task).await?;
        let response = self.inputs_of(task, self.leader(&request)?).await?;
        Ok(Response::new(response))
    }

    async fn read_chunk(
        &self,
        request: Request<ReadChunkRequest>,
    ) -> Result<Response<ChunkData>, Status> {
        let message = request.get_ref();
        let task = self.admit(&request, message.task.as_ref())?;
        let transfers = self.transfers(&task).await?;
        let (tree, wanted) = (TreeId(digest(&message.tree)?), digest(&message.digest)?);
        if transfers.workspace != Some(tree) && !self.is_known_input(&task, tree) {
            let inputs = self.inputs_of(task, self.leader(&request)?).await?.inputs;
            if !inputs.iter().any(|input| input.tree == message.tree) {
                let text = format!("the tree {tree} is not an input of the task");
                return Err(Status::permission_denied(text));
            }
        }
        let owner = &transfers.owner;
        if wanted != tree.0 {
            let manifest = self.store.manifest(owner, tree).await?;
            if !manifest.chunks.iter().any(|chunk| chunk.digest == wanted) {
                let text = format!("the tree {tree} has no chunk {wanted}");
                return Err(Status::invalid_argument(text));
            }
        }
        let data = self.store.read_chunk(owner, wanted).await?;
        Ok(Response::new(ChunkData { data }))
    }

    async fn find_missing(
        &self,
        request: Request<FindMissingRequest>,
    ) -> Result<Response<FindMissingResponse>, Status> {
        let task = self.admit(&request, request.get_ref().task.as_ref())?;
        let transfers = self.transfers(&task).await?;
        if let Some(mut leader) = self.leader(&request)? {
            let call = leader.find_missing(passed_on(request.into_inner()));
            return within(2 * CHUNK_TIMEOUT, call).await.map(from_leader);
        }
        let mut chunks = Vec::new();
        for chunk in &request.get_ref().chunks {
            let (digest, size) = (digest(&chunk.digest)?, chunk.size);
            chunks.push(Chunk { digest, size });
        }
        let asker = Asker::task(&transfers.owner, &task.task_id);
        let missing = Box::pin(self.store.begin_upload(asker, &chunks)).await?;
        let digests = missing
            .iter()
            .map(|it| Bytes::copy_from_slice(&it.digest.0));
        let digests = digests.collect();
        Ok(Response::new(FindMissingResponse { digests }))
    }

    async fn write_chunk(
        &self,
        request: Request<WriteChunkRequest>,
    ) -> Result<Response<WriteChunkResponse>, Status> {
        let task = self.admit(&request, request.get_ref().task.as_ref())?;
        let transfers = self.transfers(&task).await?;
        if let Some(mut leader) = self.leader(&request)? {
            let call = leader.write_chunk(passed_on(request.into_inner()));
            return within(2 * CHUNK_TIMEOUT, call).await.map(from_leader);
        }
        let chunk = request.into_inner();
        let (owner, digest) = (&transfers.owner, digest(&chunk.digest)?);
        let written = (self.store).write_chunk(owner, digest, chunk.data, Work::Accepted);
        self.note_room(&task.task_id, Box::pin(written).await)?;
        Ok(Response::new(WriteChunkResponse {}))
    }

    async fn commit_result(
        &self,
        request: Request<CommitResultRequest>,
    ) -> Result<Response<CommitResultResponse>, Status> {
        let task = self.admit(&request, request.get_ref().task.as_ref())?;
        let transfers = self.transfers(&task).await?;
        if let Some(mut leader) = self.leader(&request)? {
            let call = leader.commit_result(passed_on(request.into_inner()));
            return within(HOLD_TIMEOUT, call).await.map(from_leader);
        }
        let result = request.into_inner();
        let decode = |bytes: &[u8]| Manifest::decode(bytes).map_err(StoreError::from);
        let files = result.files_manifest.as_deref().map(decode).transpose()?;
        let logs = decode(&result.logs_manifest)?;
        let tally = result.tally.map(|it| Tally {
            files: it.files,
            has_succeeded: it.has_succeeded,
        });
        let (name, task_id) = ((transfers.owner.as_str(), task.clone()), task.task_id);
        let committed = (self.store).commit_result(name, (files, logs), result.chunks, tally);
        self.note_room(&task_id, Box::pin(committed).await)?;
        Ok(Response::new(CommitResultResponse {}))
    }
}
