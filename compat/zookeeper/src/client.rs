//! A minimal client for ZooKeeper or its emulation. It sends requests sequentially over one
//! connection at a time.
//!
//! `zookeeper-client` 0.11 could replace this file, but `deny.toml` rejects its second version of
//! `strum`. It also runs a reactor of its own beside tokio's, and resolves names without
//! `caprock_resolver`. The encoding in [`crate::wire`] would stay, because the server needs it.

use std::io;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::wire::{Malformed, Reader, Writer};
use crate::{ZkUrl, frame};

/// The session timeout that Mesos masters use. Frameworks may be directed to a dead master for this
/// long.
const SESSION_MS: i32 = 10_000;
/// The timeout for a server's response.
const ANSWER_MAX: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_secs(1);

/// ZooKeeper's operation codes.
pub const CREATE: i32 = 1;
pub const DELETE: i32 = 2;
const EXISTS: i32 = 3;
pub const GET_DATA: i32 = 4;
pub const SET_DATA: i32 = 5;
pub const GET_CHILDREN: i32 = 8;
pub const SYNC: i32 = 9;
pub const CLOSE: i32 = -11;
const AUTHENTICATE: i32 = 100;

pub const NO_NODE: i32 = -101;
pub const BAD_VERSION: i32 = -103;
pub const NODE_EXISTS: i32 = -110;

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("{0}")]
    Connection(#[from] io::Error),
    #[error("malformed response: {0}")]
    Answer(#[from] Malformed),
    /// The session has expired, and its ephemeral znodes were deleted.
    #[error("the session has expired")]
    Expired,
    #[error("{what} was refused: {}", reason(*.code))]
    Refused { what: &'static str, code: i32 },
}

impl Failure {
    /// Returns whether a new session may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Connection(_) | Self::Expired => true,
            // These codes mean connection loss, operation timeout, session expired and session
            // moved.
            Self::Refused { code, .. } => matches!(code, -4 | -7 | -112 | -118),
            Self::Answer(_) => false,
        }
    }
}

fn reason(code: i32) -> String {
    match code {
        -102 => "not authorized".to_owned(),
        -114 => "the ACL is invalid without authentication".to_owned(),
        -115 => "wrong user or password".to_owned(),
        NO_NODE => "the parent znode does not exist".to_owned(),
        other => format!("error {other}"),
    }
}

/// A session, which survives lost connections until it times out.
#[derive(Debug, Default)]
pub struct Session {
    id: i64,
    password: Vec<u8>,
}

impl Session {
    /// Returns the ID that the server has assigned.
    pub fn id(&self) -> i64 {
        self.id
    }

    /// Connects to the first server that responds.
    pub async fn connect(&mut self, url: &ZkUrl) -> Result<Connection, Failure> {
        let mut last = Failure::Expired;
        for server in &url.servers {
            match self.connect_to(server, url).await {
                Err(Failure::Connection(error)) => {
                    last = io::Error::new(error.kind(), format!("{server}: {error}")).into();
                }
                result => return result,
            }
        }
        Err(last)
    }

    /// Resumes the session, unless it has expired by the time a server responds.
    pub async fn connect_again(&mut self, url: &ZkUrl) -> Result<Connection, Failure> {
        loop {
            match self.connect(url).await {
                Err(Failure::Connection(_)) => tokio::time::sleep(PAUSE).await,
                result => return result,
            }
        }
    }

    pub async fn connect_to(&mut self, server: &str, url: &ZkUrl) -> Result<Connection, Failure> {
        let stream = caprock_resolver::connect(server, ANSWER_MAX).await?;
        let mut connection = Connection { stream, last: 0 };
        let hello = Writer::default()
            .int(0)
            .long(0)
            .int(SESSION_MS)
            .long(self.id)
            .buffer(&self.password);
        let answer = connection.exchange(hello.bool(false)).await?;
        let mut reader = Reader(&answer);
        let (_version, lasts_ms) = (reader.int()?, reader.int()?);
        let id = reader.long()?;
        if lasts_ms <= 0 {
            return Err(Failure::Expired);
        }
        self.id = id;
        self.password = reader.buffer()?.to_vec();
        if let Some(credential) = &url.credential {
            let user = Writer::default().int(0).buffer(b"digest");
            let user = user.buffer(credential.as_bytes());
            let code = connection.ask(AUTHENTICATE, user).await?;
            accepted("ZooKeeper authentication", code, &[])?;
        }
        Ok(connection)
    }
}

/// An authenticated connection.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    /// Number of the last request.
    last: i32,
}

impl Connection {
    /// Sends a request and returns the response's error code, or 0 for success.
    pub async fn ask(&mut self, operation: i32, fields: Writer) -> Result<i32, Failure> {
        self.get(operation, fields).await.map(|(error, _)| error)
    }

    /// Sends a request and returns the response's error code and body.
    pub async fn get(&mut self, operation: i32, fields: Writer) -> Result<(i32, Vec<u8>), Failure> {
        self.last += 1;
        // Authentication uses a fixed request number.
        let number = match operation {
            AUTHENTICATE => -4,
            _ => self.last,
        };
        let request = Writer::default().int(number).int(operation).then(&fields);
        let answer = self.exchange(request).await?;
        let mut reader = Reader(&answer);
        let (answered, _change) = (reader.int()?, reader.long()?);
        if answered != number {
            return Err(io::Error::other("the response does not match the request").into());
        }
        Ok((reader.int()?, reader.0.to_vec()))
    }

    /// Creates the URL's znode and its parents, unless they exist.
    pub async fn create_directory(&mut self, url: &ZkUrl) -> Result<(), Failure> {
        let ends = url.path.match_indices('/').skip(1).map(|(at, _)| at);
        for end in ends.chain([url.path.len()]) {
            let parent = &url.path[..end];
            let asked = Writer::default().buffer(parent.as_bytes()).bool(false);
            // Check for existence first, which is allowed even without permission to create.
            if self.ask(EXISTS, asked).await? == NO_NODE {
                let code = self.ask(CREATE, new_node(url, parent, b"", 0)).await?;
                accepted("creating a parent znode", code, &[NODE_EXISTS])?;
            }
        }
        Ok(())
    }

    /// Sends a message and reads the response. This client sets no watches, so servers send it
    /// nothing else.
    async fn exchange(&mut self, message: Writer) -> Result<Vec<u8>, Failure> {
        let exchange = async {
            self.stream.write_all(&message.framed()).await?;
            frame::read_response(&mut self.stream).await
        };
        Ok(in_time(exchange).await?)
    }
}

/// Returns the fields of a request that creates a znode.
pub fn new_node(url: &ZkUrl, path: &str, data: &[u8], flags: i32) -> Writer {
    const READ: i32 = 1;
    const ALL: i32 = 31;
    let node = Writer::default().buffer(path.as_bytes()).buffer(data);
    // Anyone can read the znode. With a password, only its owner can change it.
    let node = match url.credential {
        Some(_) => {
            let anyone = node.int(2).int(READ).buffer(b"world").buffer(b"anyone");
            anyone.int(ALL).buffer(b"auth").buffer(b"")
        }
        None => node.int(1).int(ALL).buffer(b"world").buffer(b"anyone"),
    };
    node.int(flags)
}

/// Checks that the code is success or one of the errors in `also`.
pub fn accepted(what: &'static str, code: i32, also: &[i32]) -> Result<(), Failure> {
    if code == 0 || also.contains(&code) {
        return Ok(());
    }
    Err(Failure::Refused { what, code })
}

async fn in_time<T>(awaited: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for a response");
    timeout(ANSWER_MAX, awaited).await.map_err(late)?
}
