//! The bodies of the requests that upload a workspace, and of their responses.
//!
//! ```text
//!   POST /trees/missing   ChunkList ──► MissingChunks
//!   PUT /chunks/{digest}  the bytes of each missing chunk
//!   PUT /trees/{id}       ChunkList ──► StoredTree
//!
//!   POST /trees           a plain tar ──► StoredTree
//! ```
//!
//! The commit responds with 409 if chunks are missing, as after a failover. The client then starts
//! again with the first request.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Selects the owner of an upload, together with the team and the principal.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UploadQuery {
    /// The `user` of the job that will use the workspace. It matters only for an anonymous caller
    /// in the default team.
    pub user: String,
}

/// The chunks of a tree, in the order of its manifest.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChunkList {
    pub chunks: Vec<ListedChunk>,
}

/// A part of a tree.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListedChunk {
    /// The SHA-256 digest of the chunk, as 64 hexadecimal digits.
    pub digest: String,
    /// The size in bytes.
    pub size: u32,
}

/// The chunks that the client must upload.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MissingChunks {
    /// Their digests, each of them once.
    pub missing: Vec<String>,
    /// The setting `max-workspace-size`, in bytes.
    pub max_size: u64,
    /// Whether workspaces keep the times of their files, and jobs may have a `commit`. Both need
    /// log revision 13.
    pub keeps_times: bool,
}

/// A tree that a majority of the masters holds.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UploadedTree")]
pub struct StoredTree {
    /// The value for the field `workspace` of a job, such as `sha256:9f86…`.
    pub workspace: String,
    /// The size in bytes.
    pub size: u64,
}
