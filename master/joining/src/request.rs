//! Exchanges a new master's token for an ID and a certificate.

use std::time::Duration;

use anyhow::{Context, bail};
use caprock_master_keys::pki::{self, directory_in, names};
use caprock_master_state::config::MasterConfig;
use caprock_pki::{IdentityError, JoinToken, Masters, Request};
use caprock_process::invalid_setting::InvalidSetting;
use caprock_process::own_address::Own;
use caprock_proto::caprock::identity::{JoinQuorumRequest, JoinQuorumResponse};
use caprock_raft_store::offline;
use caprock_tls::Tls;

use crate::assignment::{Assignment, Attempt};
use crate::progress::{Progress, Reporter};
use crate::startup::member_token;

/// The delay between attempts.
const RETRY: Duration = Duration::from_secs(1);

/// Asks the leader for a place in the quorum until it answers, and completes the configuration.
///
/// # Errors
/// Fails if the token is missing or refused, or the data directory cannot be written.
pub async fn join(config: &mut MasterConfig, tls: &Tls) -> anyhow::Result<()> {
    let Some(token) = member_token(config).context("the join token")? else {
        let text = "--join needs a token from `caprock token create` with --voter, --spare or \
                    --replace: pass it in --join-token-file";
        bail!(InvalidSetting(text.into()));
    };
    let earlier = Attempt::load(&config.data_dir)?.filter(|it| it.token == token.id());
    let mut attempt = earlier.unwrap_or_else(|| Attempt {
        token: token.id(),
        claim: uuid::Uuid::new_v4().to_string(),
        assignment: None,
        evicted: None,
        is_new: true,
    });
    attempt.store(&config.data_dir)?;
    // A service manager may have started this master under its old ID, on the new disk.
    offline::discard_unadmitted(&config.data_dir)?;

    let key = (pki::is_managed(config) && token.has_authority()).then(Request::new);
    let key = key.transpose()?;
    let mut reporter = Reporter::new(&config.data_dir);
    let answer = loop {
        let request = request(config, &token, &attempt, key.as_ref()).await?;
        let tls = key.is_none().then_some(tls);
        match Masters::join_quorum(&config.join_addresses, &token, tls, &request).await {
            Ok(answer) => break answer,
            Err(IdentityError::Unreachable(cause)) => reporter.report(Progress::Asking(cause)),
            Err(error) => bail!(InvalidSetting(format!("cannot join: {error}"))),
        }
        tokio::time::sleep(RETRY).await;
    };

    let JoinQuorumResponse {
        member_id,
        address,
        voters,
        issued,
    } = answer;
    // The certificate comes first, because a master with an assignment never asks again.
    if let Some((key, issued)) = key.zip(issued) {
        let own = caprock_pki::client::own(&key, issued)?;
        directory_in(&config.data_dir).store(&own)?;
    }
    let assignment = Assignment {
        id: member_id,
        address,
        listen: config.listen,
        voters,
    };
    attempt.assignment = Some(assignment.clone());
    attempt.is_new = true;
    attempt.store(&config.data_dir)?;
    assignment.apply_to(config);
    tracing::info!(member = member_id, "the leader has assigned an ID");
    Ok(())
}

async fn request(
    config: &MasterConfig,
    token: &JoinToken,
    attempt: &Attempt,
    key: Option<&Request>,
) -> anyhow::Result<JoinQuorumRequest> {
    // Other machines may be unable to resolve this one's name, so an IP address is the default.
    let own = Own {
        advertised: config
            .advertise
            .clone()
            .unwrap_or(config.listen.to_string()),
        bound: config.listen,
        masters: config.join_addresses.clone(),
    };
    let published = own.published().await.address;
    Ok(JoinQuorumRequest {
        former: None,
        token_id: token.id(),
        token_secret: token.secret(),
        claim: attempt.claim.clone(),
        address: config.advertise.clone().unwrap_or(published.to_string()),
        is_address_derived: config.advertise.is_none(),
        request: key
            .map(|it| it.as_bytes().to_vec().into())
            .unwrap_or_default(),
        names: names::of_master(config, published.ip())?
            .into_iter()
            .collect(),
    })
}
