//! Revokes the certificates of the members that were removed, and those from before a recovery or
//! a restore, because the disks that hold them are no longer part of the cluster.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_process::clock;
use caprock_proto::caprock::registry::{CertificateRecord, IdentityRole};

use super::Pki;
use super::authority::failure;
use super::enrollment::revoke;
use crate::MemberId;
use crate::machine::Leading;

/// How long the revocation of a removed member is delayed. It stops when the others notify it,
/// which they cannot do once its certificate is revoked.
const TIME_TO_STOP: Duration = Duration::from_secs(10);

/// When this process last saw each member in the quorum.
#[derive(Debug, Default)]
pub(super) struct Removals(BTreeMap<MemberId, Instant>);

impl Removals {
    pub(crate) async fn reconcile(&mut self, pki: &Pki) -> anyhow::Result<()> {
        let members = pki.store.status().members;
        let now = Instant::now();
        self.0.extend(members.iter().map(|member| (member.id, now)));
        if !pki.store.leads() {
            return Ok(());
        }
        let registry = pki.published.registry_to_keep();
        let valid = |id: &str| -> Vec<_> {
            let all = registry.pki().certificates_of(IdentityRole::Master, id);
            all.filter(|it| it.revoked_ms.is_none()).cloned().collect()
        };
        let mut due = Vec::new();
        for member in pki.store.former_members() {
            let (id, seen) = (member.to_string(), self.0.get(&member));
            if !valid(&id).is_empty() && seen.is_none_or(|at| at.elapsed() > TIME_TO_STOP) {
                due.push((id, Bytes::new(), "the member was removed"));
            }
        }
        for id in members.iter().map(|member| member.id.to_string()) {
            let (old, new): (Vec<_>, Vec<_>) =
                (valid(&id).into_iter()).partition(|it| predates_epoch(pki, it));
            // An identity whose certificates are all revoked could not get another one.
            let replaced = old.iter().filter(|_| !new.is_empty());
            let cause = "the cluster was recovered or restored";
            due.extend(replaced.map(|it| (id.clone(), it.serial.clone(), cause)));
        }
        for (id, serial, cause) in due {
            let revoked = revoke(pki, IdentityRole::Master, &id, serial, cause).await;
            revoked.map_err(|status| failure(&status))?;
        }
        Ok(())
    }
}

/// Returns whether a certificate was issued before this member's directory was recovered or
/// restored. Another copy of the directory may have it, and another epoch may have revoked it.
pub(super) fn predates_epoch(pki: &Pki, certificate: &CertificateRecord) -> bool {
    // If the clock was set back since, new certificates would look old too.
    let began_ms = pki.store.epoch_began_ms();
    began_ms.is_some_and(|ms| certificate.issued_ms < ms && ms <= clock::wall().0)
}
