//! The CAs of the cluster: the first leader creates one, an operator rotates it, and an old one is
//! retired when no certificate depends on it any more.
//!
//! A change replaces the whole list, and is rejected if another one came first. Each is therefore
//! prepared under the lock for writing. The periodic ones wait for it only if they have work.

use std::sync::Arc;
use std::time::SystemTime;

use anyhow::anyhow;
use bytes::Bytes;
use caprock_model::{AgentId, DurationMs, Millis};
use caprock_pki::{Authority, IdentityError, sha256};
use caprock_process::clock;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{
    AuthorityRecord, CertificateRecord, IdentityRole, ReplaceAuthorities,
};
use caprock_raft_store::Purpose;
use caprock_registry::{Registry, login_of};
use tonic::Status;

use super::issue::{propose, refused};
use super::unlock::status_of;
use super::{Keystore, Pki, logins};
use crate::keyring::Holders;

impl Keystore {
    /// Returns the signing CA, with its private key.
    pub(crate) async fn signing(&self, pki: &Pki) -> Result<Arc<Authority>, IdentityError> {
        let registry = pki.published.registry_to_keep();
        let Some(record) = registry.pki().authorities().last() else {
            return Err(IdentityError::Refused(match self.managed {
                true => "the cluster has no CA yet: try again in a moment".to_owned(),
                false => "this master issues no certificates: it runs with --tls off or with \
                          --tls-cert from an external PKI"
                    .to_owned(),
            }));
        };
        if let Some((certificate, authority)) = &self.state.lock().opened
            && *certificate == record.certificate
        {
            return Ok(Arc::clone(authority));
        }
        let authority = Arc::new(self.open(pki, record).await?);
        let certificate = record.certificate.clone();
        self.state.lock().opened = Some((certificate, Arc::clone(&authority)));
        Ok(authority)
    }

    /// Creates the first CA.
    pub(super) async fn make_authority(&self, pki: &Pki) -> Result<(), Status> {
        let _writing = self.keyring.writing.lock().await;
        let mut previous = Vec::new();
        let mut before = None;
        if let Some(forming) = &self.forming {
            let authority = forming.authority().map_err(refused)?;
            previous.push(AuthorityRecord {
                certificate: Bytes::copy_from_slice(authority.certificate()),
                trusted_until_ms: Some(clock::millis(forming.until()).0),
                ..AuthorityRecord::default()
            });
            before = Some(authority);
        }
        self.put_authority(pki, "", previous, before.as_ref())
            .await?;
        tracing::info!("created the cluster's CA");
        Ok(())
    }

    /// Creates a new CA. The current one stays trusted for at most `keep_old`.
    pub(crate) async fn rotate(
        &self,
        pki: &Pki,
        principal: &str,
        keep_old: DurationMs,
    ) -> Result<(), Status> {
        let _writing = self.keyring.writing.lock().await;
        let now = clock::wall();
        let registry = pki.published.registry_to_keep();
        let mut previous = registry.pki().authorities().to_vec();
        for record in &mut previous {
            let until = record.trusted_until_ms.unwrap_or(i64::MAX);
            record.trusted_until_ms = Some(until.min((now + keep_old).0));
            record.sealed_key = Bytes::new();
        }
        previous.retain(|record| record.trusted_until_ms.is_some_and(|until| until > now.0));
        let before = match self.signing(pki).await {
            Ok(before) => Some(before),
            Err(error) => {
                tracing::warn!(%error, "the old CA cannot cross-sign the new one");
                None
            }
        };
        self.put_authority(pki, principal, previous, before.as_deref())
            .await
    }

    async fn put_authority(
        &self,
        pki: &Pki,
        principal: &str,
        previous: Vec<AuthorityRecord>,
        before: Option<&Authority>,
    ) -> Result<(), Status> {
        let registry = pki.published.registry_to_keep();
        let cluster = registry.cluster_id().unwrap_or_default();
        let authority = Authority::new(cluster, before, SystemTime::now()).map_err(refused)?;
        let cross = authority.cross_certificate();
        let unlock = self.next_unlock_key(pki).await;
        let unlock = unlock.map_err(|it| status_of(&it))?;
        let record = AuthorityRecord {
            certificate: Bytes::copy_from_slice(authority.certificate()),
            cross_certificate: cross.map_or_else(Bytes::new, |der| Bytes::copy_from_slice(der)),
            sealed_key: authority.sealed_key(&unlock).map_err(refused)?.into(),
            trusted_until_ms: None,
        };
        let mut authorities = previous;
        authorities.push(record);
        let command = Command::ReplaceAuthorities(ReplaceAuthorities {
            generation: registry.pki().generation(),
            authorities,
        });
        propose(pki, principal, command).await
    }

    /// Seals the CA's private key again after all masters were given `--unlock-key-file`.
    pub(super) async fn seal_outside(&self, pki: &Pki) -> Result<(), Status> {
        let Some(unlock) = self.keyring.external() else {
            return Ok(());
        };
        let needs_sealing = |record: &AuthorityRecord| unlock.open(&record.sealed_key).is_err();
        let signing = pki.published.registry().pki().authorities().last().cloned();
        if !signing.as_ref().is_some_and(needs_sealing) {
            return Ok(());
        }
        let _writing = self.keyring.writing.lock().await;
        let registry = pki.published.registry_to_keep();
        let mut authorities = registry.pki().authorities().to_vec();
        let Some(record) = authorities.last_mut().filter(|it| needs_sealing(it)) else {
            return Ok(());
        };
        let authority = self.open(pki, record).await.map_err(refused)?;
        let shared = pki.keys.replicate(Purpose::Ca, unlock, Holders::AllRunning);
        Box::pin(shared).await.map_err(|it| status_of(&it))?;
        record.sealed_key = authority.sealed_key(unlock).map_err(refused)?.into();
        let command = Command::ReplaceAuthorities(ReplaceAuthorities {
            generation: registry.pki().generation(),
            authorities,
        });
        propose(pki, "", command).await?;
        tracing::info!("re-encrypted the CA's private key with --unlock-key-file");
        Ok(())
    }

    /// Retires old CAs that have passed `--keep-old` or that no certificate depends on.
    pub(super) async fn retire_authorities(&self, pki: &Pki) -> Result<(), Status> {
        if retirement(pki).is_none() {
            return Ok(());
        }
        let _writing = self.keyring.writing.lock().await;
        if let Some(change) = retirement(pki) {
            propose(pki, "", Command::ReplaceAuthorities(change)).await?;
            tracing::info!("retired an old CA");
        }
        Ok(())
    }
}

/// Returns the change that retires CAs, if any is due.
fn retirement(pki: &Pki) -> Option<ReplaceAuthorities> {
    let registry = pki.published.registry_to_keep();
    let logged = registry.pki();
    let all = logged.authorities();
    if all.iter().all(|it| it.trusted_until_ms.is_none()) {
        return None;
    }
    let members = pki.store.status().members;
    let members: Vec<String> = members.iter().map(|it| it.id.to_string()).collect();
    let now = clock::wall();
    let done = all_use_signing_ca(&registry, &members, now);
    let stays = |record: &&AuthorityRecord| {
        let until = record.trusted_until_ms;
        until.is_none_or(|until| until > now.0 && !done)
    };
    let left: Vec<_> = all.iter().filter(stays).cloned().collect();
    (left.len() < all.len()).then(|| ReplaceAuthorities {
        generation: logged.generation(),
        authorities: left,
    })
}

/// Returns whether every member, and every other holder of a valid certificate, has a certificate
/// from the signing CA. Unreachable agents are included, because `--keep-old` exists for them.
fn all_use_signing_ca(registry: &Registry, members: &[String], now: Millis) -> bool {
    let logged = registry.pki();
    let Some(signs) = logged.authorities().last() else {
        return false;
    };
    let signs = sha256(&signs.certificate);
    let is_new = |record: &CertificateRecord| record.authority == signs[..];
    let has_new = |role, id: &str, login: Option<&Bytes>| {
        let own = logged.certificates_of(role, id);
        let mut own = own.filter(|record| login.is_none_or(|it| it == login_of(record)));
        own.any(|record| is_new(record) && !record.unconfirmed)
    };
    // A person's login on one machine must not end because that on another has been renewed.
    let is_replaced = |record: &CertificateRecord| {
        let login = logins::is_renewable(record).then(|| login_of(record));
        has_new(record.role(), &record.id, login)
    };
    let is_alive = |record: &CertificateRecord| match record.role() {
        IdentityRole::Master => members.contains(&record.id),
        IdentityRole::Agent => registry
            .removed_agent(&AgentId::from(record.id.as_str()))
            .is_none(),
        IdentityRole::Gateway | IdentityRole::Operator => true,
        IdentityRole::UnknownRole => false,
    };
    let counts = |record: &CertificateRecord| {
        record.revoked_ms.is_none() && record.ends_ms > now.0 && is_alive(record)
    };
    let mut old = logged.certificates().filter(|it| !is_new(it) && counts(it));
    members
        .iter()
        .all(|id| has_new(IdentityRole::Master, id, None))
        && old.all(|record| is_replaced(record))
}

/// Converts a gRPC status to an `anyhow` error.
pub(super) fn failure(status: &Status) -> anyhow::Error {
    anyhow!(status.message().to_owned())
}
