//! Revokes the certificates of the members that were removed, and those from before a recovery or
//! a restore, because the disks that hold them are no longer part of the cluster.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_master_state::config::MemberId;
use caprock_master_state::machine::Leading;
use caprock_process::clock;
use caprock_proto::caprock::registry::{CertificateRecord, IdentityRole};

use super::Pki;
use super::authority::failure;
use super::enrollment::revoke;

/// How long the revocation of a removed member is delayed. It stops when the others notify it,
/// which they cannot do once its certificate is revoked.
const TIME_TO_STOP: Duration = Duration::from_secs(10);

/// The cause that is recorded for the certificates of a former member.
pub const CAUSE: &str = "the member was removed";

/// When this process learned of each removal. It may never have seen the member in the quorum: a
/// new master that replaces the leader can be elected before it first looks.
#[derive(Debug, Default)]
pub(super) struct Removals(BTreeMap<MemberId, Instant>);

impl Removals {
    /// Notes a former member, and returns whether it has had the time to stop.
    fn has_had_time(&mut self, member: MemberId, now: Instant) -> bool {
        now.duration_since(*self.0.entry(member).or_insert(now)) > TIME_TO_STOP
    }

    pub(crate) async fn reconcile(&mut self, pki: &Pki) -> anyhow::Result<()> {
        let (members, now) = (pki.store.status().members, Instant::now());
        let former = pki.store.former_members().into_iter();
        let former: Vec<_> = former.map(|id| (id, self.has_had_time(id, now))).collect();
        if !pki.store.leads() {
            return Ok(());
        }
        let registry = pki.published.registry_to_keep();
        let valid = |id: &str| -> Vec<_> {
            let all = registry.pki().certificates_of(IdentityRole::Master, id);
            all.filter(|it| it.revoked_ms.is_none()).cloned().collect()
        };
        let mut due = Vec::new();
        for (member, has_had_time) in former {
            let (id, certificates) = (member.to_string(), valid(&member.to_string()));
            // A member that a recovery has dropped learns of it without a certificate.
            let was_dropped = certificates.iter().all(|it| predates_epoch(pki, it));
            if !certificates.is_empty() && (has_had_time || was_dropped) {
                due.push((id, Bytes::new(), CAUSE));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_that_was_never_seen_in_the_quorum_gets_the_time_to_stop() {
        let (mut removals, start) = (Removals::default(), Instant::now());
        let times = [start, start + TIME_TO_STOP, start + 2 * TIME_TO_STOP];
        let due = times.map(|now| removals.has_had_time(1, now));
        assert_eq!(due, [false, false, true]);
    }
}
