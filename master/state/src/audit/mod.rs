//! The audit log. Each Raft entry names its requester and carries the audit records that the
//! registry stores.
//!
//! Reading order: `Requester`, `describe` (the text of the records), `exec_sessions`.

mod describe;
pub mod exec_sessions;
mod teams;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use caprock_auth::proxied;
use caprock_http::account::Account;
use caprock_master_api::headers::{self, CLIENT, FORWARDED_BY};
use caprock_process::clock;
use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{AuditRecord, Entry, Origin};
use caprock_tls::Peer;
use http::Request;

use crate::idempotency::Claim;
use crate::machine::RegistryStore;
pub use caprock_master_api::responses::audit::Kind;
pub use teams::is_deletion_of_team;

/// The prefix of the audit record kinds that hold only events.
pub const KIND_PREFIX: &str = "event/";

/// The maximum length of a text. Clients choose the names, and every member keeps thousands of
/// records.
const TEXT_BYTES_MAX: usize = 512;

tokio::task_local! {
    /// The requester of the current request. It is task-local so that no handler can forget to pass
    /// it on.
    static CURRENT: Arc<Requester>;
}

/// What a token says about the run of a pipeline, or the task, that sends a request.
#[derive(Debug, Clone)]
pub struct Run {
    pub description: String,
    /// The ID of the task's job.
    pub job: Option<u64>,
}

/// The sender of a request.
#[derive(Debug, Default)]
pub struct Requester {
    /// The name in the client's certificate. Handlers that know a principal set it in the entry.
    certified: String,
    origin: Option<Origin>,
    account: Option<Account>,
    claim: Option<Arc<Claim>>,
}

impl Requester {
    /// Identifies the sender of a request to this member. The sender's right to forward requests
    /// for other clients has already been checked.
    pub fn of<B>(request: &Request<B>, member: u64) -> Self {
        let (headers, peer) = (request.headers(), request.extensions().get::<Peer>());
        // gRPC is never forwarded, so its forwarding headers have not been verified.
        let is_http = !caprock_http::accept::is_grpc(headers);
        let forwarder = headers::text(headers, &FORWARDED_BY).filter(|_| is_http);
        let client = forwarder.and(headers::text(headers, &CLIENT)).map(clipped);
        let address = client.or_else(|| Some(peer?.address.to_string()));
        let name = |peer: &Peer| {
            peer.principal()
                .or_else(|| Some(peer.identity()?.id().into()))
        };
        Self {
            certified: peer
                .filter(|_| forwarder.is_none())
                .and_then(name)
                .unwrap_or_default(),
            origin: Some(Origin {
                address: address.unwrap_or_default(),
                through: forwarder.map_or_else(|| format!("member-{member}"), clipped),
                run: String::new(),
            }),
            account: request.extensions().get().cloned(),
            claim: None,
        }
    }

    /// Returns the same sender, with the idempotency key of its request.
    pub fn with_claim(&self, claim: Option<Arc<Claim>>) -> Self {
        Self {
            certified: self.certified.clone(),
            origin: self.origin.clone(),
            account: self.account.clone(),
            claim,
        }
    }

    /// Returns the same sender, with the run that its token names.
    pub fn with_run(&self, run: &Run) -> Self {
        let mut sender = self.with_claim(self.claim.clone());
        sender.origin.get_or_insert_default().run = clipped(&run.description);
        sender
    }

    /// Returns the name that the sender of a gRPC request has authenticated as.
    pub fn authenticated(&self) -> Option<&str> {
        Some(self.certified.as_str()).filter(|name| !name.is_empty())
    }

    pub fn claim(&self) -> Option<&Claim> {
        self.claim.as_deref()
    }

    /// Returns the account of the request's connection. A call in a batch has none.
    pub fn account(&self) -> Option<&Account> {
        self.account.as_ref()
    }

    /// Returns the client's IP address, which is not that of a gateway in between.
    pub fn client(&self) -> IpAddr {
        let address = self
            .origin
            .as_ref()
            .map(|it| it.address.parse::<SocketAddr>());
        match address {
            Some(Ok(address)) => address.ip().to_canonical(),
            Some(Err(_)) | None => Ipv4Addr::UNSPECIFIED.into(),
        }
    }

    /// Names the sender by the principal that it authenticated as, if any.
    pub fn authenticated_as(mut self, principal: Option<String>) -> Self {
        if let Some(principal) = principal {
            self.certified = principal;
        }
        self
    }

    /// Runs a request's handler with this requester as the current one.
    pub fn scope<F: Future>(self, answer: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(Arc::new(self), answer)
    }

    /// Continues this sender's request in another task.
    pub fn resume<F: Future>(self: Arc<Self>, answer: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, answer)
    }

    /// Returns the current request's sender, or an empty one if the master acts on its own.
    pub fn current() -> Arc<Self> {
        CURRENT.try_with(Arc::clone).unwrap_or_default()
    }

    /// Records this sender in an entry.
    pub fn stamp(&self, entry: &mut Entry) {
        entry.origin.clone_from(&self.origin);
        if entry.principal.is_empty() {
            entry.principal.clone_from(&self.certified);
        }
        // The leader builds the entries of these requests, whose responses have no body.
        let is_request = matches!(
            entry.command,
            Some(Command::RequestKill(_) | Command::Import(_) | Command::FinishMigration(_))
        );
        if let Some(claim) = self.claim().filter(|_| is_request) {
            claim.attach(entry, claim.receipt(""));
        }
    }

    /// Describes this sender to an agent, which reports the sessions that it opens.
    pub fn for_agent(&self, principal: Option<&str>) -> proxied::Requester {
        proxied::Requester {
            principal: principal.unwrap_or(&self.certified).to_owned(),
            origin: self.origin.clone().unwrap_or_default(),
        }
    }

    /// Builds the record for a change that has no command.
    pub fn record(&self, principal: Option<&str>, kind: Kind, text: &str) -> AuditRecord {
        record(
            principal.unwrap_or(&self.certified),
            self.origin.clone(),
            kind,
            text,
        )
    }
}

fn record(principal: &str, origin: Option<Origin>, kind: Kind, text: &str) -> AuditRecord {
    AuditRecord {
        time_ms: clock::wall().0,
        principal: clipped(principal),
        origin,
        kind: kind.to_string(),
        text: clipped(text),
        ..AuditRecord::default()
    }
}

pub fn clipped(text: &str) -> String {
    match text.floor_char_boundary(TEXT_BYTES_MAX) {
        end if end < text.len() => format!("{}...", &text[..end]),
        _ => text.to_owned(),
    }
}

/// Encodes an entry with its audit records, omitting anything that some member would not
/// understand.
pub fn encode(store: &RegistryStore, entry: Entry) -> bytes::Bytes {
    encode_annotated(store, entry, |_| {})
}

/// Works like [`encode`], and lets `annotate` add to the entry once it has its audit records.
pub(crate) fn encode_annotated(
    store: &RegistryStore,
    mut entry: Entry,
    annotate: impl FnOnce(&mut Entry),
) -> bytes::Bytes {
    if let Some(command) = &entry.command {
        let team = describe::team_of(command).unwrap_or_default();
        for (kind, text) in describe::changes(command) {
            entry.audit.push(AuditRecord {
                team: team.to_owned(),
                event: teams::details(command),
                ..record(&entry.principal, entry.origin.clone(), kind, &text)
            });
        }
    }
    annotate(&mut entry);
    entry.audit_by_team = true;
    caprock_registry::to_revision(&mut entry, store.common_revision());
    entry.to_protobuf().into()
}
