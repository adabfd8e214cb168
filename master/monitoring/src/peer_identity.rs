//! Asks the master at a member's address for its status, and checks that it is that member.

use std::error::Error;
use std::io;
use std::time::Duration;

use caprock_health::Mismatch;
use caprock_proto::caprock::admin::admin_client::AdminClient;
use caprock_proto::caprock::admin::{Member, QuorumStatusRequest, QuorumStatusResponse};
use caprock_tls::{Role, Tls};
use tonic::transport::Endpoint;

/// A master that does not answer within this time counts as unreachable.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Asks a member of the cluster of `ours` for its status. Returns `None` if nothing answers.
pub async fn probe(
    tls: &Tls,
    ours: &QuorumStatusResponse,
    member: &Member,
) -> Option<Result<QuorumStatusResponse, Mismatch>> {
    let asking = Box::pin(async {
        let endpoint = Endpoint::from_shared(format!("http://{}", member.address)).ok()?;
        let channel = tls.link(Role::Master).channel(endpoint);
        let mut client = match channel.await {
            Ok(channel) => AdminClient::new(channel),
            Err(error) => return failed_handshake(&error).map(Err),
        };
        let answer = client.quorum_status(QuorumStatusRequest {}).await.ok()?;
        let answer = answer.into_inner();
        Some(Mismatch::of_member(ours, member.member_id, &answer).map_or(Ok(answer), Err))
    });
    tokio::time::timeout(PROBE_TIMEOUT, asking).await.ok()?
}

/// Finds a TLS failure among the causes of an error. TLS reports these as invalid data.
fn failed_handshake(error: &(dyn Error + 'static)) -> Option<Mismatch> {
    std::iter::successors(Some(error), |&error| error.source())
        .filter_map(|error| error.downcast_ref::<io::Error>())
        .find(|error| error.kind() == io::ErrorKind::InvalidData)
        .map(|error| Mismatch::Handshake(error.to_string()))
}
