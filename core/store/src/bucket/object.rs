//! The name of an object, and the reasons for which it cannot be read.

use caprock_model::tree::Digest;

/// The number of the bucket of the setting `store`. Previous buckets have higher numbers.
pub const CURRENT: usize = 0;

/// The part of a name that no other write has. Later writes have higher stamps, in any bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// A member leads a term in only one process, which counts its writes.
    pub term: u64,
    pub serial: u64,
}

impl Stamp {
    /// The stamp of an object that is named only by its digest.
    pub const NONE: Self = Self { term: 0, serial: 0 };

    /// Returns the last part of an object's name.
    pub fn name(self, digest: Digest) -> String {
        if self == Self::NONE {
            digest.to_string()
        } else {
            format!("{digest}.{}-{}", self.term, self.serial)
        }
    }

    /// Reads what [`Self::name`] has written, and nothing else.
    pub fn parse(name: &str) -> Option<(Digest, Self)> {
        let (digest, suffix) = name.split_once('.').unwrap_or((name, "0-0"));
        let (term, serial) = suffix.split_once('-')?;
        let stamp = Self {
            term: term.parse().ok()?,
            serial: serial.parse().ok()?,
        };
        let digest = digest.parse().ok()?;
        (stamp.name(digest) == name).then_some((digest, stamp))
    }
}

/// A copy of a chunk in a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Object {
    pub bucket: usize,
    pub epoch: u64,
    pub stamp: Stamp,
    pub size: u32,
}

impl Object {
    pub(super) fn has_name_of(self, other: Self) -> bool {
        (self.bucket, self.epoch, self.stamp) == (other.bucket, other.epoch, other.stamp)
    }

    /// Orders the objects of a chunk, as seen from an epoch. The stamp comes before the bucket,
    /// because a bucket that is used a second time may still have a condemned object.
    pub(super) fn rank(self, epoch: u64) -> (bool, u64, Stamp, bool) {
        let is_current = self.bucket == CURRENT;
        (self.epoch == epoch, self.epoch, self.stamp, is_current)
    }
}

/// Why an object could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    Missing,
    /// Its content does not match its digest.
    Damaged,
    /// It is in a storage class from which it must first be restored.
    Archived,
    /// The request failed for a reason that may not concern the object.
    Unreachable,
}

impl Flaw {
    /// Returns whether the object counts as lost, because another attempt would fail too.
    pub fn is_final(self) -> bool {
        self != Self::Unreachable
    }
}
