//! What the agent and the process that unpacks or packs a task's trees send to each other.
//!
//! The process reads a [`Work`] from stdin. To unpack, it then reads an [`Incoming`] and the tar
//! stream for each tree. To pack, it prints a [`Packed`] and the tar stream. Each of these types is
//! one line of JSON. After unpacking, it prints a list of patterns for `caprock_trees::sandbox`.
//! An error goes to stderr, and the exit code is then 1.

use std::io::{self, BufRead};
use std::path::{Path, PathBuf};

use caprock_model::ContainerId;
use caprock_model::job_task::InputLinks;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::account::Account;

/// The sandbox of a task, and the user who works in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The sandbox of the task or of its pod. No task can replace this directory.
    pub root: PathBuf,
    /// The way from there to the task's own sandbox.
    pub inner: PathBuf,
    /// `None` means the agent's user.
    pub account: Option<Account>,
    /// Whether the files belong to an image's user, who is unknown here and may be root.
    pub has_image_user: bool,
    /// The absolute paths by which the task may have named its own sandbox.
    pub aliases: Vec<PathBuf>,
    /// See [`caprock_trees::Surroundings`] for these two.
    pub temporary: Vec<PathBuf>,
    pub volumes: Vec<PathBuf>,
}

impl Place {
    /// `member` is the task's container, if `root` is the sandbox of its pod.
    pub fn new(root: PathBuf, member: Option<&ContainerId>, account: Option<Account>) -> Self {
        let inner = member.map(|it| Path::new("containers").join(it.as_str()));
        Self {
            root,
            inner: inner.unwrap_or_default(),
            account,
            has_image_user: false,
            aliases: Vec::new(),
            temporary: Vec::new(),
            volumes: Vec::new(),
        }
    }
}

/// The work of one process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Work {
    pub place: Place,
    pub action: Action,
}

/// What it does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Unpacks trees, and then adds these links.
    Unpack {
        links: InputLinks,
        /// The path at which the task finds its sandbox.
        seen_at: PathBuf,
    },
    /// Packs these paths.
    PackResults(Vec<String>),
    /// Packs the end of `stdout` and `stderr`. Beside each of them, a file with the extension
    /// `offset` has the position of its first byte in the whole log. If a log says that the output
    /// is in a file of the sandbox, the end of that file follows.
    PackLogs,
}

/// Precedes a tree that is unpacked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incoming {
    /// Its directory in the sandbox, which is empty for a workspace.
    pub path: PathBuf,
    pub size: u64,
}

/// Precedes a tree that was packed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Packed {
    /// The paths that do not exist.
    pub missing: Vec<String>,
    /// Describes a link that was left out, because its destination is deleted with the task.
    pub lost_link: Option<String>,
    /// The size of the tar, which the times follow.
    pub size: u64,
    /// Whether none of the paths exists.
    pub is_empty: bool,
    /// The number of entries other than directories.
    pub files: u64,
}

pub fn line_of(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

/// Returns `None` at the end of the input.
pub fn read_line<T: DeserializeOwned>(input: &mut impl BufRead) -> io::Result<Option<T>> {
    let mut line = String::new();
    match input.read_line(&mut line)? {
        0 => Ok(None),
        _ => Ok(Some(serde_json::from_str(&line)?)),
    }
}
