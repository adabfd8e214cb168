//! Compares the settings of masters without a vote with the leader's. ACLs and credentials are not
//! in the log, so a master without them would allow everything once it has won an election.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use caprock_master_access::{Access, settings};
use caprock_master_state::config::MemberId;
use caprock_pki::sha256;
use caprock_proto::caprock::identity::Fingerprint;
use caprock_raft_store::VoteGate;
use parking_lot::Mutex;

/// How long a comparison counts. Either master may have reloaded its files since.
const VALIDITY: Duration = Duration::from_secs(5);

/// The flags in which each member differed from this one, with the time of the comparison.
#[derive(Debug, Default)]
pub struct Comparisons(Mutex<BTreeMap<MemberId, (Instant, Vec<String>)>>);

impl Comparisons {
    /// Returns the flags in which a member differs, or `None` without a recent comparison.
    pub fn differing(&self, member: MemberId) -> Option<Vec<String>> {
        let known = self.0.lock();
        let (at, flags) = known.get(&member)?;
        (at.elapsed() < VALIDITY).then(|| flags.clone())
    }

    /// Records a member's fingerprints, and returns the flags in which it differs. Another version
    /// may know further flags, so only those that both report are compared.
    pub(crate) fn compare(
        &self,
        member: MemberId,
        ours: &[Fingerprint],
        theirs: &[Fingerprint],
    ) -> Vec<String> {
        let differs = |our: &&Fingerprint| {
            let their = theirs.iter().find(|it| it.flag == our.flag);
            their.is_some_and(|it| it.hash != our.hash)
        };
        let flags = Vec::from_iter(ours.iter().filter(differs).map(|it| it.flag.clone()));
        self.0
            .lock()
            .insert(member, (Instant::now(), flags.clone()));
        flags
    }
}

impl VoteGate for Comparisons {
    fn objection(&self, member: MemberId) -> Option<String> {
        match self.differing(member) {
            None => Some("has not compared its settings with the leader's yet".to_owned()),
            Some(flags) if flags.is_empty() => None,
            Some(flags) => Some(describe(&flags)),
        }
    }
}

/// Describes a difference and its remedy, as a phrase that follows the member's name.
pub(crate) fn describe(flags: &[String]) -> String {
    format!(
        "differs from the leader in {}, and gets no vote until that is corrected; reload it after \
         changing a file, or restart it after changing a flag",
        flags.join(", ")
    )
}

/// Returns the fingerprints of this master's settings. They are sent to the leader only, and are
/// never stored or shown, because a hash would let its reader guess passwords offline.
pub(crate) fn fingerprints(access: &Access) -> Vec<Fingerprint> {
    let registry = access.published.registry();
    let salt = registry.cluster_id().unwrap_or_default();
    let fingerprint = |(flag, content): (&str, String)| Fingerprint {
        flag: flag.to_owned(),
        hash: sha256(format!("{salt}\0{flag}\0{content}").as_bytes())
            .to_vec()
            .into(),
    };
    settings::canonical(access)
        .into_iter()
        .map(fingerprint)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(settings: &[(&str, &'static str)]) -> Vec<Fingerprint> {
        let fingerprint = |(flag, hash): &(&str, &'static str)| Fingerprint {
            flag: (*flag).to_owned(),
            hash: hash.as_bytes().into(),
        };
        settings.iter().map(fingerprint).collect()
    }

    #[test]
    fn member_may_vote_only_after_a_comparison_without_differences() {
        let comparisons = Comparisons::default();
        let ours = of(&[("--acls", "a"), ("--oidc", "b")]);
        assert!(comparisons.objection(4).is_some());
        let theirs = of(&[("--acls", "x"), ("--oidc", "b"), ("--future", "c")]);
        assert_eq!(comparisons.compare(4, &ours, &theirs), ["--acls"]);
        assert!(comparisons.objection(4).unwrap().contains("--acls"));
        comparisons.compare(4, &ours, &ours);
        assert_eq!(comparisons.objection(4), None);
        assert!(comparisons.objection(5).is_some());
    }
}
