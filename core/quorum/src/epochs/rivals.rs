//! Decides between masters that were each recovered as the only member of the same cluster, as
//! happens when a tool runs `caprock quorum recover` on every survivor.
//!
//! The numbers of their epochs cannot decide: they are equal, or differ by the accident of a
//! second. So each master reports where its epoch began, and all but the best one give way.

use std::fmt;
use std::str::FromStr;

use super::{Activity, BadClaim, Claim, Testimony};
use crate::faults::{self, Fault};

/// The end of a log. A newer one is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    pub epoch: u64,
    pub term: u64,
    pub index: u64,
}

/// The data from which a single member has started an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub member: u64,
    /// The log that was recovered, or `None` after a restore from a snapshot file.
    pub log: Option<LogEnd>,
}

impl Testimony {
    /// Returns the member from which `epoch` was recovered and the end of its log, if that was an
    /// older copy of the log that ends at `own`.
    pub fn older_origin(&self, epoch: u64, own: LogEnd) -> Option<(u64, LogEnd)> {
        let masters = self.masters.iter().filter(|it| it.epoch == epoch);
        let best = masters
            .filter(|it| it.origin.is_some())
            .max_by_key(|it| it.rank())?;
        let Origin { member, log } = best.origin?;
        let older = log.filter(|it| it.epoch == own.epoch && *it < own)?;
        Some((member, older))
    }
}

impl Claim {
    /// Returns whether only one of these two masters may continue, and their epochs do not say
    /// which. Once one of two different epochs has served, the ordinary rule applies.
    pub fn is_rival_of(self, other: Self) -> bool {
        let origins = self.origin.zip(other.origin);
        let origins = origins.filter(|_| !faults::is(Fault::RivalsIgnored));
        let are_new = !self.has_served && !other.has_served;
        origins.is_some_and(|(a, b)| a != b) && (self.epoch == other.epoch || are_new)
    }

    /// Orders rivals. One that has served may have accepted changes and launched tasks. Its rival
    /// could not fence those off in the same epoch, so the logs only decide between equals.
    pub(super) fn rank(self) -> impl Ord {
        let is_in_use = (self.activity != Activity::Down, !self.is_unfollowed);
        let log = self.origin.and_then(|it| it.log);
        let tie_break = (self.epoch, self.origin.map(|it| it.member));
        (self.has_served, is_in_use, self.takes_over, log, tie_break)
    }
}

/// Writes `MEMBER`, or `MEMBER.EPOCH.TERM.INDEX`.
impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.member)?;
        match self.log {
            Some(LogEnd { epoch, term, index }) => write!(f, ".{epoch}.{term}.{index}"),
            None => Ok(()),
        }
    }
}

impl FromStr for Origin {
    type Err = BadClaim;

    fn from_str(text: &str) -> Result<Self, BadClaim> {
        let numbers: Result<Vec<u64>, _> = text.split('.').map(str::parse).collect();
        match numbers.as_deref() {
            Ok(&[member]) => Ok(Self { member, log: None }),
            Ok(&[member, epoch, term, index]) => {
                let log = Some(LogEnd { epoch, term, index });
                Ok(Self { member, log })
            }
            _ => Err(BadClaim),
        }
    }
}
