//! Builds the response to each request. Every path is a directory with the same entries, so
//! frameworks can keep their configured path. Nothing can be written.

use std::collections::BTreeMap;

use crate::entry;
use crate::request::{Connect, Operation, Request};
use crate::wire::Writer;

/// ZooKeeper's error codes.
const NO_NODE: i32 = -101;
const NOT_PERMITTED: i32 = -102;
const EXISTS: i32 = -110;
const UNIMPLEMENTED: i32 = -6;

/// The range of session timeouts that a typical server allows.
const TIMEOUT_MS: std::ops::RangeInclusive<i32> = 4_000..=40_000;

/// The ACL permission for reading.
const READ: i32 = 1;

/// The directory as a client sees it on one connection.
#[derive(Debug, Clone)]
pub struct Directory {
    /// The last transaction ID. It differs between servers, so a client that comes from another one
    /// sees a change.
    pub change: u32,
    /// The data of each entry, by its sequence number. Clients take the lowest for the leader.
    pub entries: BTreeMap<u32, String>,
}

impl Directory {
    /// Builds the response to a connect message.
    pub fn connected(&self, connect: &Connect, new_session: i64) -> Vec<u8> {
        // Sessions hold no state here, so any session from another server can be resumed.
        let session = match connect.session {
            0 => new_session,
            known => known,
        };
        let mut password = connect.password.clone();
        password.resize(16, 0);
        let timeout = connect.timeout_ms;
        let answer = Writer::default()
            .int(0)
            .int(timeout.clamp(*TIMEOUT_MS.start(), *TIMEOUT_MS.end()))
            .long(session)
            .buffer(&password);
        if connect.says_read_only {
            answer.bool(false).framed()
        } else {
            answer.framed()
        }
    }

    /// Builds the responses to a request, in order.
    pub fn answer(&self, request: &Request) -> Vec<Vec<u8>> {
        let header = |error: i32| {
            let last_change = i64::from(self.change);
            Writer::default()
                .int(request.number)
                .long(last_change)
                .int(error)
        };
        let answer = match &request.operation {
            Operation::Ping | Operation::Close | Operation::Authenticate => header(0),
            Operation::Exists { path } => match self.find(path) {
                Some(node) => self.stat(header(0), node),
                None => header(NO_NODE),
            },
            Operation::GetData { path } => match self.find(path) {
                Some(node) => self.stat(header(0).buffer(node.data()), node),
                None => header(NO_NODE),
            },
            Operation::GetChildren { path, with_stat } => match self.find(path) {
                Some(node) => {
                    let names = self.children(node);
                    let answer = names
                        .iter()
                        .fold(header(0).int(count(&names)), |answer, name| {
                            answer.buffer(name.as_bytes())
                        });
                    if *with_stat {
                        self.stat(answer, node)
                    } else {
                        answer
                    }
                }
                None => header(NO_NODE),
            },
            Operation::GetAcl { path } => match self.find(path) {
                Some(node) => {
                    let anyone = header(0)
                        .int(1)
                        .int(READ)
                        .buffer(b"world")
                        .buffer(b"anyone");
                    self.stat(anyone, node)
                }
                None => header(NO_NODE),
            },
            Operation::Sync { path } => header(0).buffer(path.as_bytes()),
            Operation::Create { path } => match self.find(path) {
                Some(Node::Directory) if !path.ends_with('_') => header(EXISTS),
                _ => header(NOT_PERMITTED),
            },
            Operation::SetWatches { seen, directories } => {
                let mut answers = vec![header(0).framed()];
                if *seen != i64::from(self.change) {
                    answers.extend(directories.iter().map(|path| children_changed(path)));
                }
                return answers;
            }
            Operation::Other(_) => header(UNIMPLEMENTED),
        };
        vec![answer.framed()]
    }

    fn children(&self, node: Node<'_>) -> Vec<String> {
        match node {
            Node::Directory => self.entries.keys().copied().map(entry::name).collect(),
            Node::Entry(_) => Vec::new(),
        }
    }

    /// Resolves a path. Another server's entry does not exist here.
    fn find(&self, path: &str) -> Option<Node<'_>> {
        let last = path.rsplit('/').next().unwrap_or_default();
        let mut entries = self.entries.iter();
        if let Some((_, data)) = entries.find(|(number, _)| last == entry::name(**number)) {
            Some(Node::Entry(data))
        } else if last.starts_with(entry::LABEL) && last != entry::LABEL {
            None
        } else {
            Some(Node::Directory)
        }
    }

    fn stat(&self, answer: Writer, node: Node<'_>) -> Writer {
        let change = i64::from(self.change);
        answer
            // These are the transaction IDs and times of creation and modification.
            .long(change)
            .long(change)
            .long(0)
            .long(0)
            // These are the versions of the data, the children and the ACL.
            .int(0)
            .int(0)
            .int(0)
            // This is the ephemeral owner's session ID.
            .long(0)
            .int(count(node.data()))
            .int(count(&self.children(node)))
            .long(change)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Node<'a> {
    Directory,
    Entry(&'a str),
}

impl<'a> Node<'a> {
    fn data(self) -> &'a [u8] {
        match self {
            Node::Directory => &[],
            Node::Entry(data) => data.as_bytes(),
        }
    }
}

fn count<T>(items: &[T]) -> i32 {
    i32::try_from(items.len()).expect("the entries are few and short")
}

/// Builds the watch event saying that this directory's children changed.
pub(crate) fn children_changed(path: &str) -> Vec<u8> {
    const OF_A_WATCH: i32 = -1;
    const CHILDREN_CHANGED: i32 = 4;
    const CONNECTED: i32 = 3;
    Writer::default()
        .int(OF_A_WATCH)
        .long(-1)
        .int(0)
        .int(CHILDREN_CHANGED)
        .int(CONNECTED)
        .buffer(path.as_bytes())
        .framed()
}
