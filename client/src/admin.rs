//! The administrator's gRPC service of each member: quorum status and leadership.

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use caprock_proto::caprock::admin::admin_client::AdminClient;
use caprock_proto::caprock::admin::{
    AddMemberRequest, DigestRequest, DigestResponse, Member, MemberRole, PromoteMemberRequest,
    QuorumStatusRequest, QuorumStatusResponse, RemoveMemberRequest, SaveChunkRequest,
    SaveSnapshotRequest, SnapshotPiece, TransferLeaderRequest, TransferLeaderResponse,
};
use futures::FutureExt;
use futures::future::join_all;
use tonic::Streaming;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};

use crate::failover::Retries;
use crate::http::{Http, expect_status, in_time};
use crate::{ClientError, Failover, Masters, credentials, tls};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for the leader to write a snapshot, and for any member to send a piece of it.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(150);
/// The maximum size of a piece of a snapshot file, which holds a 4 MiB chunk.
const PIECE_BYTES_MAX: usize = 8 * 1024 * 1024;

type Interceptor = fn(tonic::Request<()>) -> Result<tonic::Request<()>, tonic::Status>;
type Client = AdminClient<InterceptedService<Channel, Interceptor>>;

/// A client of individual members rather than of the cluster as a whole.
#[derive(Debug, Clone)]
pub struct Admin {
    masters: Masters,
}

impl Admin {
    /// Creates a client of these members.
    pub fn new(masters: Masters) -> Self {
        Admin { masters }
    }

    /// Returns each member's own status, in the order of the list.
    pub async fn status_of_each(&self) -> Vec<(String, Result<QuorumStatusResponse, ClientError>)> {
        let addresses = self.masters.addresses().to_vec();
        let ask = |address: String| async move { (address.clone(), self.status(&address).await) };
        join_all(addresses.into_iter().map(ask)).await
    }

    /// Returns the leader's address and its status.
    ///
    /// # Errors
    /// Fails if no member knows a leader, or if the leader does not respond.
    pub async fn leader_status(&self) -> Result<(String, QuorumStatusResponse), ClientError> {
        let address = self.leader_address().await?;
        let status = self.status(&address).boxed();
        let status = self.failover().unless_silent(&address, status).await?;
        Ok((address, status))
    }

    /// Creates the connections on demand, because a caller may set its certificates after `new`.
    fn failover(&self) -> Failover {
        Failover::new(self.masters.clone(), Http::default())
    }

    /// Makes one call to the leader. Only the caller knows whether it may be repeated.
    async fn call_leader<T, F>(&self, call: impl FnOnce(Client) -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let (leader, _) = self.leader_status().await?;
        let answer = Box::pin(async {
            let answer = call(connect(&leader).await?).await;
            answer.map_err(|status| refused(&leader, &status))
        });
        let answer = self.failover().unless_silent(&leader, answer).await?;
        Ok(answer.into_inner())
    }

    /// Returns one member's own status.
    pub async fn status(&self, address: &str) -> Result<QuorumStatusResponse, ClientError> {
        let mut client = connect(address).await?;
        match client.quorum_status(QuorumStatusRequest {}).await {
            Ok(response) => {
                let status = response.into_inner();
                if status.serving {
                    crate::epochs::remember(address, &status.cluster_id, status.epoch);
                }
                Ok(status)
            }
            Err(status) => Err(diagnose(address, refused(address, &status)).await),
        }
    }

    /// Returns the digest of one member's registry.
    pub async fn digest(&self, address: &str) -> Result<DigestResponse, ClientError> {
        let mut client = connect(address).await?;
        let answer = client.digest(DigestRequest::default()).await;
        answer
            .map(tonic::Response::into_inner)
            .map_err(|s| refused(address, &s))
    }

    /// Transfers leadership to `to`, or to the most up-to-date member.
    ///
    /// # Errors
    /// Fails if no member knows a leader, or if the transfer fails.
    pub async fn transfer_leader(
        &self,
        to: Option<u64>,
    ) -> Result<TransferLeaderResponse, ClientError> {
        let request = TransferLeaderRequest {
            to_member_id: to.unwrap_or(0),
        };
        let call = |mut client: Client| async move { client.transfer_leader(request).await };
        self.call_leader(call).await
    }

    /// Adds a learner, which has no vote. Returns all members.
    pub async fn add_member(
        &self,
        member_id: u64,
        address: String,
    ) -> Result<Vec<Member>, ClientError> {
        let request = AddMemberRequest { member_id, address };
        let call = |mut client: Client| async move { client.add_member(request).await };
        Ok(self.call_leader(call).await?.members)
    }

    /// Promotes a learner that has caught up. Returns all members.
    ///
    /// # Errors
    /// Fails if the member has not stored the end of the log, unless `force` is set. Try again
    /// later.
    pub async fn promote_member(
        &self,
        member_id: u64,
        force: bool,
    ) -> Result<Vec<Member>, ClientError> {
        let request = PromoteMemberRequest { member_id, force };
        let call = |mut client: Client| async move { client.promote_member(request).await };
        Ok(self.call_leader(call).await?.members)
    }

    /// Removes a member permanently. Returns the remaining members.
    ///
    /// # Errors
    /// Fails if the member is the leader. Without `force`, also fails if the remaining members
    /// would have no quorum.
    pub async fn remove_member(
        &self,
        member_id: u64,
        force: bool,
    ) -> Result<Vec<Member>, ClientError> {
        let request = RemoveMemberRequest { member_id, force };
        let call = |mut client: Client| async move { client.remove_member(request).await };
        Ok(self.call_leader(call).await?.members)
    }

    /// Streams a snapshot file of the registry from the leader. With `stale`, it comes from the
    /// first master that responds.
    pub async fn save_snapshot(&self, stale: bool) -> Result<SnapshotPieces, ClientError> {
        let address = match stale {
            false => self.leader_status().await?.0,
            true => self.first_address().await?,
        };
        let mut client = connect_within(&address, SNAPSHOT_TIMEOUT).await?;
        let request = SaveSnapshotRequest { stale };
        let answer = client.save_snapshot(request).await;
        let pieces = answer.map_err(|s| refused(&address, &s))?.into_inner();
        let address = caprock_resolver::without_ip(&address).into_owned();
        Ok(SnapshotPieces { address, pieces })
    }

    /// Connects to a master for the chunks of the workspaces that its snapshot names.
    ///
    /// # Errors
    /// Fails if the master is unreachable.
    pub async fn saved_chunks(address: &str) -> Result<SavedChunks, ClientError> {
        let client = connect_within(address, SNAPSHOT_TIMEOUT).await?;
        let address = address.to_owned();
        Ok(SavedChunks { address, client })
    }

    async fn first_address(&self) -> Result<String, ClientError> {
        let attempt = |address: String| async move {
            Ok(unless_denied(self.status(&address).await)?.map(|_| address))
        };
        // The user has chosen whose copy to save, so another member is the last resort.
        let given = Failover::new(self.masters.pinned(), Http::default());
        match given.ask(&Retries::default(), attempt).await {
            Ok(found) => found,
            Err(_) => self.failover().ask(&Retries::default(), attempt).await?,
        }
    }

    /// Returns the leader's `host:port`, from the first responding member that knows it. A leader
    /// that does not serve may have been replaced unawares, so it is the last choice.
    ///
    /// # Errors
    /// Fails if no member knows a leader.
    pub async fn leader_address(&self) -> Result<String, ClientError> {
        let doubtful = &OnceLock::new();
        let attempt = |address: String| async move {
            let status = match unless_denied(self.status(&address).await)? {
                Ok(status) => status,
                Err(denial) => return Ok(Err(denial)),
            };
            let is_doubtful = status.role() == MemberRole::Leader && !status.serving;
            match status.leader {
                Some(leader) if is_doubtful => _ = doubtful.get_or_init(|| leader.address),
                Some(leader) => return Ok(Ok(leader.address)),
                None => {}
            }
            Err(ClientError::leaderless(address))
        };
        let found = self.failover().ask(&Retries::default(), attempt).await;
        found.unwrap_or_else(|failures| doubtful.get().cloned().ok_or_else(|| failures.into()))
    }
}

/// A connection through which a backup reads the chunks of workspaces.
#[derive(Debug)]
pub struct SavedChunks {
    address: String,
    client: Client,
}

impl SavedChunks {
    /// Returns a chunk of an owner.
    ///
    /// # Errors
    /// Fails if the master stops, or cannot get the chunk.
    pub async fn get(&self, owner: String, digest: &[u8]) -> Result<Bytes, ClientError> {
        let digest = Bytes::copy_from_slice(digest);
        let mut client = self.client.clone();
        let answer = client.save_chunk(SaveChunkRequest { owner, digest }).await;
        let answer = answer.map_err(|status| refused(&self.address, &status))?;
        Ok(answer.into_inner().bytes)
    }
}

/// The bytes of a snapshot file as they arrive.
#[derive(Debug)]
pub struct SnapshotPieces {
    address: String,
    pieces: Streaming<SnapshotPiece>,
}

impl SnapshotPieces {
    /// Returns the address of the master whose state this is.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the next bytes, or `None` at the end of the file.
    ///
    /// # Errors
    /// Fails if the member stops, times out or cannot read its snapshot.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        let piece = async {
            let piece = self.pieces.message().await;
            piece.map_err(|status| refused(&self.address, &status))
        };
        let piece = in_time(&self.address, SNAPSHOT_TIMEOUT, piece).await?;
        Ok(piece.map(|piece| piece.bytes))
    }
}

/// Makes a member's denial of access final. After any other error, the next member is asked.
fn unless_denied<T>(result: Result<T, ClientError>) -> Result<Result<T, ClientError>, ClientError> {
    match result {
        Err(error @ ClientError::Status { .. }) if error.access_problem().is_some() => {
            Ok(Err(error))
        }
        result => result.map(Ok),
    }
}

/// Finds the cause of an error with a plain HTTP request, because gRPC reports a refused plaintext
/// connection, a rejected client certificate or a proxy for HTTP/1.1 as a transport error.
async fn diagnose(address: &str, error: ClientError) -> ClientError {
    let probe = async {
        let (_, response) = Http::default().get(address, "/version").await?;
        expect_status(address, response, &[http::StatusCode::OK]).await
    };
    match Box::pin(in_time(address, CONNECT_TIMEOUT, probe)).await {
        Err(cause) if cause.access_problem().is_some() => cause,
        // Masters do not send this header.
        Ok(response)
            if error.code().is_none() && response.headers().contains_key(http::header::SERVER) =>
        {
            let reason = "it is a proxy that does not pass gRPC: for this command, give the \
                          addresses of the masters themselves";
            ClientError::BadAnswer {
                address: address.to_owned(),
                reason: reason.to_owned(),
            }
        }
        _ => error,
    }
}

async fn connect(address: &str) -> Result<Client, ClientError> {
    connect_within(address, CALL_TIMEOUT).await
}

async fn connect_within(address: &str, limit: Duration) -> Result<Client, ClientError> {
    let endpoint = Endpoint::from_shared(tls::url(address, ""))
        .map_err(|_| ClientError::BadAddress(address.to_owned()))?
        .timeout(limit);
    let channel = credentials::connector()
        .with_timeout(CONNECT_TIMEOUT)
        .channel(endpoint)
        .await
        .map_err(|e| ClientError::Unreachable {
            tried: address.to_owned(),
            last: std::error::Error::source(&e).map_or_else(|| e.to_string(), ToString::to_string),
        })?;
    let interceptor: Interceptor = |request| Ok(credentials::authenticated(request));
    let client = AdminClient::with_interceptor(channel, interceptor);
    Ok(client.max_decoding_message_size(PIECE_BYTES_MAX))
}

fn refused(address: &str, status: &tonic::Status) -> ClientError {
    // A status has a source only if this process created it, because the connection failed.
    if std::error::Error::source(status).is_some() {
        return ClientError::Broken {
            address: address.to_owned(),
            reason: format!("the master stopped responding ({})", status.message()),
        };
    }
    // Map gRPC codes to HTTP statuses, so that all errors have the same form.
    let http = match status.code() {
        // The outcome of a change is unknown if the leader was deposed meanwhile.
        tonic::Code::Unavailable | tonic::Code::Aborted | tonic::Code::Unknown => 503,
        tonic::Code::FailedPrecondition => 412,
        tonic::Code::InvalidArgument => 400,
        tonic::Code::Unauthenticated => 401,
        tonic::Code::PermissionDenied => 403,
        tonic::Code::DeadlineExceeded => 504,
        _ => 500,
    };
    ClientError::of_response(address.to_owned(), http, None, status.message().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_of_the_leader_during_a_call_is_retryable() {
        let reset = std::io::Error::from(std::io::ErrorKind::ConnectionReset);
        let lost = refused("m:1", &tonic::Status::from_error(Box::new(reset)));
        assert!(matches!(lost, ClientError::Broken { .. }), "{lost}");
        assert!(refused("m:1", &tonic::Status::unknown("deposed")).is_retryable());
        assert!(!refused("m:1", &tonic::Status::internal("a bug")).is_retryable());
    }
}
