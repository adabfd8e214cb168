//! The encryption keys that the replicated state needs, and which members have them. Keys are not
//! in the log, so a member can have every entry and still be unable to lead.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::{MemberId, Members};

/// Identifies a key without revealing it.
pub type KeyId = [u8; 16];

/// What a key encrypts. It prints as the name of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The private key of the CA.
    Ca,
    /// The values of secrets.
    Secrets,
}

/// A key that the replicated state needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Key {
    /// Its ID.
    pub id: KeyId,
    /// What it encrypts.
    pub purpose: Purpose,
    /// Whether its loss would affect anybody. Every cluster has a CA, but many never use it.
    pub has_dependents: bool,
}

/// What one member reports about its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeldKeys {
    /// The keys in its data directory, which other members can fetch.
    pub stored: BTreeSet<KeyId>,
    /// The keys that the operator gave it in a file. They never leave its process.
    pub given: BTreeSet<KeyId>,
    /// Whether it issues no certificates, so that it does not need the key of the CA.
    pub ignores_ca: bool,
    /// Whether it has been trying in vain to fetch a key.
    pub cannot_fetch: bool,
}

/// How a member gets a key that another one has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// It fetches the key by itself.
    Wait,
    /// Its attempts to fetch the key fail.
    RepairLink,
    /// It runs without the key file.
    GiveFile,
    /// It runs with another key file.
    CorrectFile,
}

/// A key that a member lacks and another one has. It prints as a phrase that follows the member's
/// name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissingKey {
    /// What the key encrypts.
    pub purpose: Purpose,
    /// A member that has it.
    pub holder: MemberId,
    /// How the member gets it.
    pub remedy: Remedy,
}

/// A leader's knowledge of the keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    /// The keys that the leader's state needs.
    pub needed: Vec<Key>,
    /// The last report of each member.
    pub held: BTreeMap<MemberId, HeldKeys>,
}

impl HeldKeys {
    fn contains(&self, key: &Key) -> bool {
        self.stored.contains(&key.id) || self.given.contains(&key.id)
    }
}

impl MissingKey {
    /// Returns whether the member gets the key only by a restart with other flags.
    pub fn needs_restart(&self) -> bool {
        matches!(self.remedy, Remedy::GiveFile | Remedy::CorrectFile)
    }
}

impl Keys {
    /// Returns a key that this member lacks and one of the `responding` members has. A key that
    /// none of them has does not count, because no other member would do better, and the cluster
    /// must stay operable after its loss.
    pub(crate) fn missing(&self, id: MemberId, responding: &Members) -> Option<MissingKey> {
        let own = self.held.get(&id)?;
        let missing = |key: &Key| {
            if own.contains(key) || (key.purpose == Purpose::Ca && own.ignores_ca) {
                return None;
            }
            let holders = self.holders(key, responding);
            let (holder, held) = holders.min_by_key(|(_, it)| !it.stored.contains(&key.id))?;
            let remedy = match held.stored.contains(&key.id) {
                false if own.given.is_empty() => Remedy::GiveFile,
                false => Remedy::CorrectFile,
                true if !own.cannot_fetch => Remedy::Wait,
                true if key.has_dependents => Remedy::RepairLink,
                // Without TLS certificates, members behind NAT cannot identify each other.
                true => return None,
            };
            Some(MissingKey {
                purpose: key.purpose,
                holder,
                remedy,
            })
        };
        let all = self.needed.iter().filter_map(missing);
        all.min_by_key(|it| !it.needs_restart())
    }

    /// Returns a key that this member may have and none of the `remaining` members is known to
    /// have. `is_reported` says whether the member's last report can be trusted.
    pub(crate) fn lost_with(
        &self,
        id: MemberId,
        is_reported: bool,
        remaining: &Members,
    ) -> Option<Purpose> {
        let own = self.held.get(&id).filter(|_| is_reported);
        let is_lost = |key: &&Key| {
            key.has_dependents
                && own.is_none_or(|own| own.contains(key))
                && self.holders(key, remaining).next().is_none()
        };
        self.needed.iter().find(is_lost).map(|key| key.purpose)
    }

    /// Returns those of these members that are known to have the key.
    pub(crate) fn holders(
        &self,
        key: &Key,
        among: &Members,
    ) -> impl Iterator<Item = (MemberId, &HeldKeys)> {
        let reports = self.held.iter().map(|(id, held)| (*id, held));
        reports.filter(move |(id, held)| among.contains(id) && held.contains(key))
    }
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ca => "the unlock key of the CA",
            Self::Secrets => "the key of the secrets",
        })
    }
}

impl fmt::Display for MissingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let holder = self.holder;
        write!(f, "lacks {}", self.purpose)?;
        match self.remedy {
            Remedy::Wait => write!(f, " (it is fetching the key from member {holder})"),
            Remedy::RepairLink => write!(
                f,
                " (it cannot fetch the key from member {holder}: fix the cause that its log names)"
            ),
            Remedy::GiveFile => write!(
                f,
                " (restart it with the same --unlock-key-file as member {holder})"
            ),
            Remedy::CorrectFile => write!(
                f,
                " (its --unlock-key-file differs from that of member {holder}: restart it with the \
                 same file or, to change the key, with the old one in --previous-unlock-key-file)"
            ),
        }
    }
}

#[cfg(test)]
mod tests;
