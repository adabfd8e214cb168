//! The arithmetic of revocable resources, which agents, the leader and the job runner share.
//!
//! *Oversubscribed* amounts exist in addition to an agent's total. *Idle* amounts are the unused
//! part of the total. They exist in both forms at once, so each use of the regular form reduces the
//! revocable one.

use caprock_proto::caprock::session;

use crate::{Amount, Quantities, Resource, Resources, Scalar};

/// The maximum number of oversubscribed resources of one agent.
pub const NAMES_MAX: usize = 16;
/// The maximum oversubscribed amount of one resource, which keeps the sums of a cluster in range.
pub const AMOUNT_MAX: f64 = 1e9;

/// The sources of an agent's revocable resources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lending {
    /// The amounts beyond the agent's total.
    pub oversubscribed: Quantities,
    /// Whether the agent lends its unused resources.
    pub lends_idle: bool,
}

impl Lending {
    /// Returns the revocable resources, used or not, of an agent with these unused resources.
    pub fn revocable(&self, unused: &Resources) -> Resources {
        match self.lends_idle {
            true => as_revocable(&(lendable(unused) + &self.oversubscribed)),
            false => as_revocable(&self.oversubscribed),
        }
    }

    /// Converts the sources to the form in which an agent reports them.
    pub fn to_proto(&self) -> session::Lending {
        let amounts = self
            .oversubscribed
            .iter()
            .map(|(name, amount)| session::Amount {
                name: name.to_string(),
                value: amount.to_f64(),
            });
        session::Lending {
            oversubscribed: amounts.collect(),
            lends_idle: self.lends_idle,
        }
    }
}

impl From<&session::Lending> for Lending {
    /// Reads an agent's report, without the amounts that are out of range.
    fn from(report: &session::Lending) -> Self {
        let amounts = report.oversubscribed.iter().take(NAMES_MAX);
        let valid = amounts.filter(|it| (0.0..=AMOUNT_MAX).contains(&it.value));
        let valid = valid.map(|it| (it.name.as_str().into(), Scalar::from_f64(it.value)));
        Self {
            oversubscribed: valid.collect(),
            lends_idle: report.lends_idle,
        }
    }
}

/// Returns whether a resource can be lent while it is unused. Volumes and additional disks cannot,
/// because they may hold data, and ports are not interchangeable.
pub fn is_lendable(entry: &Resource) -> bool {
    !entry.is_revocable() && entry.scalar().is_some() && entry.disk().is_none()
}

/// Returns the amounts that can be lent while these resources are unused.
pub fn lendable(resources: &Resources) -> Quantities {
    resources.filter(is_lendable).quantities()
}

/// Returns amounts as unreserved revocable resources.
pub fn as_revocable(amounts: &Quantities) -> Resources {
    let plain = amounts.iter();
    let plain = plain.map(|(name, amount)| Resource::plain(name.clone(), Amount::Scalar(amount)));
    plain.map(Resource::into_revocable).collect()
}
