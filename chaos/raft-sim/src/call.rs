//! The protocol between clients or the operator and members: one request and response per
//! connection.

use std::io;
use std::time::Duration;

use caprock_raft_store::MemberId;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::TcpStream;

/// Where members listen for each other.
pub const PEER_PORT: u16 = 7000;
/// Where members listen for clients.
pub const CLIENT_PORT: u16 = 7001;
/// The timeout after which a client retries.
const TIMEOUT: Duration = Duration::from_millis(1_500);
/// The maximum size of a message.
const MESSAGE_BYTES_MAX: u32 = 4 * 1024 * 1024;

/// An operation that a client retries until it knows the outcome.
#[derive(Clone, Debug)]
pub struct Operation {
    /// A unique key, which is the idempotency key of a write.
    pub key: String,
    /// The request to send.
    pub request: Request,
    /// A description for the trace.
    pub text: String,
    /// The role whose weight a read returns.
    pub role: Option<String>,
}

/// A request to a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Commit this entry of the registry.
    Write(Vec<u8>),
    /// Commit an entry of this size that changes nothing.
    WriteLarge {
        number: u64,
        bytes: u64,
    },
    /// Read the current weight of a role.
    Read {
        role: String,
    },
    /// An operator's request to add a learner.
    AddLearner {
        id: MemberId,
    },
    Promote {
        id: MemberId,
    },
    Remove {
        id: MemberId,
    },
    /// Add a member that the leaders give its part by themselves.
    Enroll {
        id: MemberId,
        purpose: Purpose,
    },
    /// Succeeds if this enrolled member has its part, and the one that it replaces is removed.
    HasJoined {
        id: MemberId,
        replaces: Option<MemberId>,
    },
    /// Succeeds if this member has lost its vote.
    HasNoVote {
        id: MemberId,
    },
    /// Asks the leader who is a member.
    Roster,
    Transfer,
    Snapshot,
}

/// See `caprock_raft_store::Enrollment`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Purpose {
    Voter,
    Spare,
    Replace(MemberId),
}

/// The members as a leader knows them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Roster {
    pub members: Vec<MemberId>,
    pub voters: Vec<MemberId>,
    /// The members that are intended to vote.
    pub seats: Vec<MemberId>,
    /// The former members, whose removal is committed.
    pub removed: Vec<MemberId>,
    /// Those of them that were evicted.
    pub evicted: Vec<MemberId>,
}

/// A member's response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Response {
    Written {
        index: u64,
        first: Option<u64>,
        rejection: Option<String>,
    },
    Read {
        applied: u64,
        weight: Option<f64>,
    },
    Roster(Roster),
    /// The operator's request succeeded.
    Done,
    /// The request was rejected permanently.
    Refused(String),
    /// Retry at the given leader.
    NotLeader(Option<MemberId>),
    /// The outcome is unknown.
    Unknown(String),
}

/// The name of the operator's host.
pub const OPERATOR_HOST: &str = "operator";

/// Returns the name of a client's host.
pub fn client_host(client: u64) -> String {
    format!("client{client}")
}

/// Returns the name of a member's host.
pub fn host(id: MemberId) -> String {
    format!("m{id}")
}

/// Returns a member's address for the other members.
pub fn address(id: MemberId) -> String {
    format!("{}:{PEER_PORT}", host(id))
}

/// Sends a request to a member. After an error, the outcome is unknown.
pub async fn ask(id: MemberId, request: &Request) -> io::Result<Response> {
    let call = async {
        let mut stream = TcpStream::connect((host(id), CLIENT_PORT)).await?;
        send(&mut stream, request).await?;
        receive(&mut stream).await
    };
    match tokio::time::timeout(TIMEOUT, call).await {
        Ok(result) => result,
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// Sends one message.
pub async fn send(stream: &mut TcpStream, message: &impl Serialize) -> io::Result<()> {
    let bytes = serde_json::to_vec(message)?;
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    let mut framed = length.to_be_bytes().to_vec();
    framed.extend(bytes);
    stream.write_all(&framed).await
}

/// Receives one message.
pub async fn receive<T: for<'de> Deserialize<'de>>(stream: &mut TcpStream) -> io::Result<T> {
    let length = stream.read_u32().await?;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::Error::other(format!("a message of {length} bytes")));
    }
    let mut bytes = vec![0; length as usize];
    stream.read_exact(&mut bytes).await?;
    serde_json::from_slice(&bytes).map_err(io::Error::other)
}
