//! Tracks the addresses of members. A member is identified by its ID and disk, so its address may
//! change. After a move, the log has the old address until a leader commits the new one.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use crate::MemberId;

/// Addresses of other members that are not in the log yet.
#[derive(Debug, Default)]
pub(crate) struct Addresses(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// The address at which each member has responded.
    confirmed: BTreeMap<MemberId, String>,
    /// The address that each member advertises, not verified yet.
    claimed: BTreeMap<MemberId, String>,
}

impl Addresses {
    /// Returns the address to use for a member whose address in the log is `logged`.
    pub(crate) fn of(&self, member: MemberId, logged: &str) -> String {
        let confirmed = self.0.lock().confirmed.get(&member).cloned();
        confirmed.unwrap_or_else(|| logged.to_owned())
    }

    /// Records the address that a member advertises.
    pub(crate) fn claim(&self, member: MemberId, address: &str) {
        if !address.is_empty() {
            let mut known = self.0.lock();
            known.claimed.insert(member, address.to_owned());
        }
    }

    /// Returns all candidate addresses of the member.
    pub(crate) fn candidates(&self, member: MemberId) -> BTreeSet<String> {
        let known = self.0.lock();
        let both = [known.confirmed.get(&member), known.claimed.get(&member)];
        both.into_iter().flatten().cloned().collect()
    }

    /// Records the addresses at which the member has responded. The address in the log is preferred
    /// if it is one of them, because the advertised address may be a load balancer that routes to
    /// another member next time.
    pub(crate) fn answered(&self, member: MemberId, at: &BTreeSet<String>, logged: Option<&str>) {
        let mut known = self.0.lock();
        let logged = at.iter().find(|address| logged == Some(address));
        let claimed = || {
            let claimed = known.claimed.get(&member);
            claimed.filter(|address| at.contains(*address))
        };
        if let Some(address) = logged.or_else(claimed).or(at.first()).cloned() {
            known.confirmed.insert(member, address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(addresses: &[&str]) -> BTreeSet<String> {
        addresses.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn advertised_address_is_used_once_the_member_responds_there() {
        let addresses = Addresses::default();
        assert_eq!(addresses.of(2, "old:1"), "old:1");
        // A member does not count as responding at another member's address.
        addresses.answered(2, &set(&[]), Some("old:1"));
        assert!(addresses.candidates(2).is_empty());

        addresses.claim(2, "new:1");
        assert_eq!(addresses.of(2, "old:1"), "old:1", "the claim is unverified");
        assert_eq!(addresses.candidates(2), set(&["new:1"]));
        addresses.answered(2, &set(&["old:1", "told:1"]), Some("old:1"));
        assert_eq!(addresses.of(2, "old:1"), "old:1");
        addresses.answered(2, &set(&["new:1", "old:1"]), Some("old:1"));
        assert_eq!(addresses.of(2, "old:1"), "old:1");
        addresses.answered(2, &set(&["new:1", "also:1"]), Some("old:1"));
        assert_eq!(addresses.of(2, "old:1"), "new:1");
        addresses.answered(2, &set(&[]), Some("old:1"));
        assert_eq!(addresses.of(2, "old:1"), "new:1", "silence changes nothing");
        assert_eq!(addresses.of(3, "other:1"), "other:1");
    }
}
