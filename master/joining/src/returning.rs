//! Lets the machine of an evicted member join again under a new ID.
//!
//! No leader contacts such a member, and its certificate is revoked. It therefore asks whenever it
//! has no leader, and keeps its data until the leader has confirmed the eviction.

use std::collections::BTreeSet;

use anyhow::Context;
use caprock_master_keys::pki::{self, directory_in, names};
use caprock_master_state::config::MasterConfig;
use caprock_master_state::member;
use caprock_pki::{IdentityError, Masters, Request};
use caprock_process::threads;
use caprock_proto::caprock::identity::{FormerMember, JoinQuorumRequest, JoinQuorumResponse};
use caprock_raft_store::offline;

use crate::Joining;
use crate::assignment::{Assignment, Attempt};
use crate::startup::member_token;

/// The leader's answer to an evicted member.
#[derive(Debug)]
pub(crate) struct Return {
    answer: JoinQuorumResponse,
    certificate: Option<caprock_pki::LocalCertificate>,
}

/// Asks the leader for a new ID. Returns `None` if there is no leader, or no eviction.
///
/// # Errors
/// Fails if this member is evicted and may not return, or its files cannot be read.
pub(crate) async fn ask(joining: &Joining) -> anyhow::Result<Option<Return>> {
    let config = &joining.pki.config;
    let stored = threads::compute(true, || directory_in(&config.data_dir).load())?;
    let stored = stored.filter(|_| pki::is_managed(config));
    // The start of the master has reported a token that it needs and cannot read.
    let token = member_token(config).ok().flatten();
    if stored.is_none() && token.is_none() {
        return Ok(None);
    }
    // All members that this one knows may have been replaced, so `--join` comes first.
    let members = joining.pki.store.status().members.into_iter();
    let mut known: BTreeSet<String> = members.map(|it| it.address).collect();
    known.extend(config.quorum.values().cloned());
    known.remove(&config.advertised_address());
    let addresses = Vec::from_iter(config.join_addresses.iter().cloned().chain(known));
    let (masters, key) = match stored {
        Some(own) => (
            Masters::of_authorities(addresses, own.authorities)?,
            Some(Request::again(&own.certificate.key)?),
        ),
        None => {
            let tls = joining.secrets.tls.clone();
            (Masters { addresses, tls }, None)
        }
    };
    let ip = member::own_address(config).published().await.address.ip();
    let key_bytes = key.as_ref().map(|it| it.as_bytes().to_vec());
    let request = JoinQuorumRequest {
        address: config.advertised_address(),
        request: key_bytes.unwrap_or_default().into(),
        names: names::of_master(config, ip)?.into_iter().collect(),
        former: Some(FormerMember {
            member_id: config.id,
            token_id: token.as_ref().map(|it| it.id()).unwrap_or_default(),
            token_secret: token.as_ref().map(|it| it.secret()).unwrap_or_default(),
        }),
        ..JoinQuorumRequest::default()
    };
    let answer = masters.ask_leader(&request, |mut client, request| async move {
        client.join_quorum(request).await
    });
    let mut answer = match answer.await {
        Ok(answer) => answer,
        Err(IdentityError::Unreachable(cause)) => {
            tracing::debug!(cause, "no leader reports an eviction");
            return Ok(None);
        }
        Err(error) => return Err(error.into()),
    };
    let issued = key.zip(answer.issued.take());
    let certificate = issued.map(|(key, issued)| caprock_pki::client::own(&key, issued));
    Ok(Some(Return {
        answer,
        certificate: certificate.transpose()?,
    }))
}

impl Return {
    /// Turns the directory and the configuration of the stopped master into those of the new
    /// member. After a crash before the assignment is stored, the old member asks again.
    pub(crate) fn adopt(self, config: &mut MasterConfig) -> anyhow::Result<()> {
        if let Some(certificate) = &self.certificate {
            directory_in(&config.data_dir).store(certificate)?;
        }
        let assignment = Assignment {
            id: self.answer.member_id,
            address: self.answer.address,
            listen: config.listen,
            voters: self.answer.voters,
        };
        let attempt = Attempt {
            token: String::new(),
            claim: String::new(),
            assignment: Some(assignment),
            evicted: Some(config.id),
            is_new: true,
        };
        attempt.store(&config.data_dir)?;
        resume(&attempt, config).map(drop)
    }
}

/// Applies the ID under which this machine has returned, whatever `--id` says, and deletes the log
/// of the evicted member. Returns false if the directory is not that of such a machine.
pub(crate) fn resume(attempt: &Attempt, config: &mut MasterConfig) -> anyhow::Result<bool> {
    let (Some(old), Some(assignment)) = (attempt.evicted, &attempt.assignment) else {
        return Ok(false);
    };
    // Opening the log reports a directory that cannot be read, or waits for free space.
    match offline::member_of(&config.data_dir) {
        Ok(Some(id)) if id != old && id != assignment.id => return Ok(false),
        Ok(stored) if stored != Some(assignment.id) => offline::discard(&config.data_dir)
            .with_context(|| format!("cannot delete the log of the evicted member {old}"))?,
        Ok(_) | Err(_) => {}
    }
    config.quorum.remove(&old);
    assignment.apply_to(config);
    Ok(true)
}
