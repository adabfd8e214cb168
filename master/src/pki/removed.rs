//! Revokes the certificates of members that were removed. Every member tracks removals,
//! because the leader may fail before the revocation is due.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caprock_proto::caprock::registry::IdentityRole;

use super::Pki;
use super::authority::failure;
use super::enrollment::revoke;
use crate::MemberId;
use crate::machine::Leading;

/// How long revocation is delayed. A removed member stops when the others notify it, which they
/// cannot do once its certificate is revoked.
const TIME_TO_STOP: Duration = Duration::from_secs(10);

/// All members seen by this process, and when each was removed.
#[derive(Debug, Default)]
pub(super) struct Removals(BTreeMap<MemberId, Option<Instant>>);

impl Removals {
    pub(crate) async fn reconcile(&mut self, pki: &Pki) -> anyhow::Result<()> {
        for since in self.0.values_mut() {
            since.get_or_insert_with(Instant::now);
        }
        let members = pki.store.status().members;
        self.0
            .extend(members.iter().map(|member| (member.id, None)));
        let registry = pki.published.registry_to_keep();
        for (member, since) in &self.0 {
            let id = member.to_string();
            let is_valid = registry
                .pki()
                .certificates_of(IdentityRole::Master, &id)
                .any(|it| it.revoked_ms.is_none());
            if is_valid && pki.store.leads() && since.is_some_and(|at| at.elapsed() > TIME_TO_STOP)
            {
                let cause = "the member was removed";
                let revoked = revoke(pki, IdentityRole::Master, &id, Bytes::new(), cause).await;
                revoked.map_err(|status| failure(&status))?;
            }
        }
        Ok(())
    }
}
