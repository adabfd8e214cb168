//! Uploads of workspaces. They belong to the owner that a job of the same caller would have.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caprock_auth::acl::Owner;
use caprock_http::body::IDLE_TIMEOUT;
use caprock_http::reply;
use caprock_job_runner::access::Judge;
use caprock_jobs::uploads::{ChunkList, ListedChunk, MissingChunks, StoredTree, UploadQuery};
use caprock_master_access::Selection;
use caprock_master_state::published::Published;
use caprock_master_state::requests::RequestBody;
use caprock_master_store::{Store, StoreError};
use caprock_model::account::{self, Work};
use caprock_model::tree::{Chunk, Digest, Manifest, TreeId};
use caprock_process::{pauses, threads};
use futures::stream::{self, StreamExt};
use http::StatusCode;
use http::header::EXPECT;
use http_body::Body as _;
use http_body_util::BodyExt;
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::sync::Mutex;

use crate::api::{self, Answer, Body, Done, FromRef, Input, Json, Operation, Path, Query};

/// How long the rest of a refused archive is read. A client that is still sending when its
/// connection closes would see a reset, and not the reason.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// A request of a caller that may run jobs for this owner. Its public methods are the handlers.
pub(crate) struct Upload {
    store: Arc<Store>,
    owner: String,
}

impl<S> Input<S> for Upload
where
    Arc<Store>: FromRef<S>,
    Arc<Published>: FromRef<S>,
{
    const HAS_CALLER: bool = true;

    fn extract(state: &S, request: &Arc<api::Request>) -> Answer<Self> {
        let Query(UploadQuery { user }) = Query::extract(state, request)?;
        let published: Arc<Published> = FromRef::from_ref(state);
        let (caller, selection) = (&request.caller, Selection::extract(state, request)?);
        // Such a name would be that of a team.
        if user.contains(':') {
            return Err(Box::new(reply::bad_request("user: a name has no colon")));
        }
        let team = selection.team();
        let usual = caller.teams().get(team).and_then(|it| it.users.first());
        let user = usual.filter(|_| user.is_empty()).unwrap_or(&user).as_str();
        // The submission decides about the user, which an update of a service need not name.
        if !caller.may_change_job(Owner { team, user }) {
            let judge = Judge {
                rights: caller,
                registry: &published.registry(),
                root_submissions: true,
            };
            let forbidden = |why: String| Box::new(reply::text(StatusCode::FORBIDDEN, why));
            (judge.check_owner(Owner { team, user })).map_err(|it| forbidden(it.to_string()))?;
        }
        Ok(Self {
            store: FromRef::from_ref(state),
            owner: account::owner(team, caller.principal(), user).into_owned(),
        })
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        <Query<UploadQuery> as Input<S>>::describe(operation.in_team())
    }
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct ChunkName {
    /// The SHA-256 digest of the body, as 64 hexadecimal digits.
    digest: String,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct TreeName {
    /// `sha256:` and the digest of the manifest that lists these chunks.
    id: String,
}

/// The body of a chunk.
pub(crate) struct Data(Bytes);

impl<S> Input<S> for Data {
    fn extract(_: &S, request: &Arc<api::Request>) -> Answer<Self> {
        Ok(Self(request.body.clone()))
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.binary_body("The chunk, of up to 2 MiB.")
    }
}

/// The body of an archive, which its handler reads as it arrives. It is an extension of the
/// request.
#[derive(Clone, Debug)]
pub struct Unread {
    body: Arc<Mutex<RequestBody>>,
    /// The declared length, or 0.
    length: u64,
    has_begun: Arc<AtomicBool>,
}

impl Unread {
    pub fn new(body: RequestBody) -> Self {
        Self {
            length: body.size_hint().lower(),
            body: Arc::new(Mutex::new(body)),
            has_begun: Arc::default(),
        }
    }

    async fn next(&self) -> Option<io::Result<Bytes>> {
        self.has_begun.store(true, Ordering::Relaxed);
        let mut body = self.body.lock().await;
        let Ok(frame) = pauses::timeout(IDLE_TIMEOUT, body.frame()).await else {
            return Some(Err(io::ErrorKind::TimedOut.into()));
        };
        let data = frame?.map(|frame| frame.into_data().unwrap_or_default());
        Some(data.map_err(io::Error::other))
    }

    async fn drain(&self) {
        let rest = async { while matches!(self.next().await, Some(Ok(_))) {} };
        if tokio::time::timeout(DRAIN_TIMEOUT, rest).await.is_err() {
            tracing::debug!("closing the connection of a refused archive");
        }
    }
}

/// An archive, and whether its client waits for permission to send it.
pub(crate) struct Archive(Unread, bool);

impl<S> Input<S> for Archive {
    fn extract(_: &S, request: &Arc<api::Request>) -> Answer<Self> {
        let unread = request.parts.extensions.get::<Unread>().cloned();
        let unread = unread.ok_or_else(|| reply::status_line(StatusCode::NOT_FOUND))?;
        Ok(Self(unread, request.parts.headers.contains_key(EXPECT)))
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.binary_body("A tar archive of the directory, which may be compressed with gzip.")
    }
}

impl Upload {
    pub async fn find_missing(self, body: Body<ChunkList>) -> Answer<Json<MissingChunks>> {
        let manifest = manifest(&body)?;
        self.store.check_enabled()?;
        self.store.check_workspace(&manifest)?;
        let missing = (self.store).find_missing(&self.owner, &manifest.chunks);
        let missing = Box::pin(missing).await?;
        let missing = missing.iter().map(|it| it.digest.to_string()).collect();
        Ok(Json::of(&MissingChunks {
            missing,
            max_size: self.store.max_workspace_size(),
            keeps_times: self.store.keeps_times(),
        }))
    }

    pub async fn write_chunk(self, Path(name): Path<ChunkName>, Data(data): Data) -> Answer<Done> {
        let digest = name.digest.parse::<Digest>().map_err(StoreError::from)?;
        Box::pin((self.store).write_chunk(&self.owner, digest, data, Work::New)).await?;
        Ok(reply::empty(StatusCode::OK).into())
    }

    pub async fn commit(
        self,
        Path(name): Path<TreeName>,
        body: Body<ChunkList>,
    ) -> Answer<Json<StoredTree>> {
        let id = name.id.parse::<TreeId>().map_err(StoreError::from)?;
        let manifest = manifest(&body)?;
        if manifest.id() != id {
            let text = format!("these chunks are the tree {}, not {id}", manifest.id());
            return Err(Box::new(reply::bad_request(text)));
        }
        let committed = Box::pin(self.store.commit_workspace(&self.owner, manifest));
        Ok(stored(committed.await?))
    }

    pub async fn archive(
        upload: Answer<Self>,
        Archive(unread, waits): Archive,
    ) -> Answer<Json<StoredTree>> {
        let pieces = stream::unfold(unread.clone(), |unread| async move {
            let piece = unread.next().await?;
            Some((piece, unread))
        });
        let refused = match upload {
            Ok(Self { store, owner }) => {
                let body = (unread.length, pieces.boxed());
                match Box::pin(store.store_archive(&owner, body)).await {
                    Ok(tree) => return Ok(stored(tree)),
                    Err(error) => error.reply(),
                }
            }
            Err(refused) => refused,
        };
        if !waits || unread.has_begun.load(Ordering::Relaxed) {
            unread.drain().await;
        }
        Err(refused)
    }
}

fn manifest(body: &Body<ChunkList>) -> Answer<Manifest> {
    let example = r#"{"chunks": [{"digest": "9f86…", "size": 1024}]}"#;
    let is_large = threads::is_large(body.bytes().len());
    let list = threads::compute(is_large, || body.expecting(example))?;
    let chunk = |ListedChunk { digest, size }: ListedChunk| {
        digest
            .parse::<Digest>()
            .map(|digest| Chunk { digest, size })
    };
    let chunks: Result<Vec<Chunk>, _> = list.chunks.into_iter().map(chunk).collect();
    let chunks = chunks.map_err(StoreError::from)?;
    Ok(Manifest { chunks })
}

fn stored((id, size): (impl ToString, u64)) -> Json<StoredTree> {
    let workspace = id.to_string();
    Json::of(&StoredTree { workspace, size })
}
