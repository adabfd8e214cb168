//! What a master or a gateway knows about the leader.

use crate::MemberId;

/// The leader of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leader {
    /// The leader's member ID.
    pub member_id: MemberId,
    /// The leader's `host:port` address.
    pub address: String,
}

/// Identifies a leadership of this process. A later one is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeadershipId {
    /// The term in which this member was elected.
    pub term: u64,
    /// Distinguishes the leaderships within one term, as in [`Leadership::Ready`].
    pub serial: u64,
}

/// This member's view of the cluster's leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Leadership {
    /// No leader is known.
    #[default]
    Unknown,
    /// Another member is the leader.
    Following(Leader),
    /// This member was elected, and is applying the entries of earlier leaderships.
    Preparing,
    /// This member has caught up, and no proposal of an earlier leadership can still be applied. It
    /// becomes the leader once the application calls `Store::serve`.
    Ready {
        /// The term in which it was elected.
        term: u64,
        /// Distinguishes leaderships of this process within one term. A leader that loses and
        /// regains its quorum leads the same term twice.
        serial: u64,
    },
    /// This member is the leader.
    Leading {
        /// This member's ID and address.
        leader: Leader,
        /// The term, as in `Ready`.
        term: u64,
        /// The serial number, as in `Ready`.
        serial: u64,
    },
    /// This member is stopping: it neither leads nor follows.
    Stopped,
}

impl Leadership {
    /// Returns the serving leader, which may be this member.
    pub fn leader(&self) -> Option<&Leader> {
        match self {
            Self::Following(leader) | Self::Leading { leader, .. } => Some(leader),
            Self::Unknown | Self::Preparing | Self::Ready { .. } | Self::Stopped => None,
        }
    }

    /// Returns the term that this member leads.
    pub fn leading_term(&self) -> Option<u64> {
        match self {
            Self::Leading { term, .. } => Some(*term),
            _ => None,
        }
    }

    /// Returns whether this member was elected and does not serve yet.
    pub fn is_preparing(&self) -> bool {
        matches!(self, Self::Preparing | Self::Ready { .. })
    }

    /// Returns the leadership that this member serves.
    pub fn serving(&self) -> Option<LeadershipId> {
        self.own().filter(|_| !self.is_preparing())
    }

    /// Returns this member's leadership, once it has caught up.
    pub fn own(&self) -> Option<LeadershipId> {
        match *self {
            Self::Ready { term, serial } | Self::Leading { term, serial, .. } => {
                Some(LeadershipId { term, serial })
            }
            _ => None,
        }
    }
}
