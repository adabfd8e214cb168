//! Asks a master or an agent which epoch it follows. The question needs no credentials, so a master
//! whose certificate was revoked gets an answer too.

use std::time::Duration;

use bytes::Bytes;
use caprock_master_api::headers::{self, EPOCH};
use caprock_process::pauses;
use caprock_quorum::epochs::{Activity, Claim};
use caprock_tls::{Connector, HttpClient, Mode, Role, Tls};
use futures::future::join_all;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;

/// The path at which a master reports its claim.
pub const MASTER_PATH: &str = "/ready";
/// The path at which an agent reports its claim.
pub(super) const AGENT_PATH: &str = "/health?epoch";

/// How long a recovery or a restore waits for an old member to answer.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3);
/// How long it waits for an election among the old members.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);
const ELECTION_POLL: Duration = Duration::from_millis(250);

/// Returns the claim of the process at this address, if it answers and belongs to this cluster.
pub(super) async fn ask(
    connector: &Connector,
    (address, path): (&str, &str),
    cluster_id: &str,
    timeout: Duration,
) -> Option<Claim> {
    claim_in(&get(connector, address, path, timeout).await?, cluster_id)
}

fn claim_in(response: &Response<Incoming>, cluster_id: &str) -> Option<Claim> {
    let (id, claim) = Claim::from_header(headers::text(response.headers(), &EPOCH)?).ok()?;
    (id == cluster_id).then_some(claim)
}

/// Returns the head of a response. Every failure means that the process gives no testimony.
pub(super) async fn get(
    connector: &Connector,
    address: &str,
    path: &str,
    timeout: Duration,
) -> Option<Response<Incoming>> {
    let request = Request::get(format!("http://{address}{path}"));
    let client = HttpClient::with_pool(connector.clone(), 0, None);
    let response = client.send(request.body(Bytes::new()).ok()?);
    pauses::timeout(timeout, response).await.ok()?.ok()
}

/// What the members from before a recovery or a restore answer.
#[derive(Debug, Default)]
pub struct OldMembers {
    /// The addresses of those that have a leader.
    pub working: Vec<String>,
    /// The addresses of those that run without a leader.
    pub leaderless: Vec<String>,
    /// The newest epoch that one of them has reported, or 0.
    pub newest_epoch: u64,
}

/// Asks the old members whether they have a leader. Members of `own_epoch` are ignored, because
/// they belong to the same restore.
///
/// Their certificates are not verified, since the CA may have changed since a snapshot. An impostor
/// could only cause a refusal, which the operator can override.
///
/// # Errors
/// Fails if TLS cannot be set up.
pub async fn ask_old_members(
    cluster_id: &str,
    addresses: &[String],
    own_epoch: Option<u64>,
) -> anyhow::Result<OldMembers> {
    let connector = &Tls::new(Mode::Allow)?.link(Role::Master);
    let ask = async |address: &String| {
        let response = get(connector, address, MASTER_PATH, COMMAND_TIMEOUT).await?;
        match response.headers().contains_key(EPOCH) {
            true => claim_in(&response, cluster_id).filter(|it| Some(it.epoch) != own_epoch),
            // An older release reports only whether it is ready.
            false => Some(Claim::plain(0, response.status() == StatusCode::OK)),
        }
    };
    // A slow name server must not make running members look silent.
    join_all(addresses.iter().map(|it| caprock_resolver::resolve(it))).await;
    let deadline = tokio::time::Instant::now() + ELECTION_TIMEOUT;
    loop {
        let answers = join_all(addresses.iter().map(&ask)).await;
        let claims = addresses.iter().zip(answers);
        let claims: Vec<_> = claims.filter_map(|(at, it)| Some((at, it?))).collect();
        let any = |activity| claims.iter().any(|(_, it)| it.activity == activity);
        let is_undecided = any(Activity::Electing) && !any(Activity::Led);
        if is_undecided && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(ELECTION_POLL).await;
            continue;
        }
        let mut found = OldMembers::default();
        for (address, claim) in claims {
            found.newest_epoch = found.newest_epoch.max(claim.epoch);
            match claim.activity {
                Activity::Led | Activity::Electing => found.working.push(address.clone()),
                Activity::Down => found.leaderless.push(address.clone()),
            }
        }
        return Ok(found);
    }
}
