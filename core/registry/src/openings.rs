//! The narrow openings of the cluster. Their rules are in [`caprock_model::opening`].

use std::sync::Arc;

use caprock_model::opening::Openings;
use caprock_proto::caprock::registry::{ChangeOpenings, IdentityRole};

use crate::Registry;
use crate::outcome::{Outcome, Rejection};

/// The log revision that has added the openings.
const FIRST_REVISION: u32 = 12;

impl Registry {
    /// Returns whether this is the state of a release without openings, for which no leader has
    /// committed the floor yet. Its gateways are inherited when one does.
    pub fn predates_openings(&self) -> bool {
        self.revision < FIRST_REVISION
    }

    /// Returns the narrow openings. The pointer changes only when they do.
    pub fn openings(&self) -> &Arc<Openings> {
        &self.openings
    }

    pub(crate) fn change_openings(&mut self, call: &ChangeOpenings) -> Result<Outcome, Rejection> {
        let mut openings = Openings::clone(&self.openings);
        let changed = openings.apply(call);
        changed.map_err(|error| Rejection::Opening(error.0))?;
        self.openings = Arc::new(openings);
        Ok(Outcome::Applied)
    }

    /// Before a cluster has openings, a gateway vouches for every client certificate. The
    /// frameworks that may rely on this must not lose their tasks when that ends.
    pub(crate) fn inherit_gateways(&mut self) {
        let certificates = self.pki.certificates();
        let of_gateways =
            certificates.filter(|it| it.role() == IdentityRole::Gateway && it.revoked_ms.is_none());
        let gateways = of_gateways.map(|it| it.id.clone()).collect();
        let frameworks = self.frameworks().filter(|it| !it.is_job_runner);
        let principals = frameworks.filter_map(|it| it.info.principal.clone());
        let principals = principals.collect();
        Arc::make_mut(&mut self.openings).inherit(gateways, principals);
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::registry::entry::Command;

    use super::*;
    use crate::testing::{Cluster, framework, subscribe};

    fn change(close: bool) -> Command {
        Command::ChangeOpenings(ChangeOpenings {
            source: "10.2.0.5".to_owned(),
            purposes: vec!["frameworks".to_owned()],
            principal: "marathon".to_owned(),
            close,
        })
    }

    #[test]
    fn opening_survives_a_snapshot_until_it_is_closed() {
        let mut cluster = Cluster::new();
        cluster.done(change(false));
        let restored = Registry::restore(cluster.registry.chunks()).unwrap();
        assert!(restored.openings().names("marathon"));
        cluster.done(change(true));
        assert_eq!(cluster.registry.openings().to_record(), None);
        assert_ne!(restored.diff(&cluster.registry), [""; 0]);
        let rejection = cluster.rejected(change(true));
        assert!(matches!(rejection, Rejection::Opening(_)));
    }

    #[test]
    fn only_frameworks_from_before_the_openings_are_inherited() {
        let mut cluster = Cluster::new();
        for principal in ["earlier", "later"] {
            let mut info = framework(principal, &[]);
            info.principal = Some(principal.to_owned());
            cluster.done(subscribe(info));
            cluster.done(Command::RaiseRevision(FIRST_REVISION));
        }
        let restored = Registry::restore(cluster.registry.chunks()).unwrap();
        let principals = Vec::from_iter(restored.openings().earlier_principals());
        assert_eq!(principals, ["earlier"]);
    }
}
