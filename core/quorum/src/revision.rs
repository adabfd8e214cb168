//! Decides which revision of the log a leader writes, and when it commits a higher one.
//!
//! Committing cannot be undone, because older binaries then refuse the data. It therefore needs the
//! consent of every member, and a member withholds it while it is pinned or does not respond.

/// The revision of 0.6.0, the last release that stores none. Up to this one, the cluster's revision
/// is the lowest that the members report.
pub const LAST_UNCOMMITTED: u32 = 8;

/// The first revision in which the membership may have [intents](crate::seats::Intent).
pub const INTENTS: u32 = 10;

/// What a member has reported about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    /// The highest revision that it supports and its pin allows.
    pub allowed: u32,
    /// The highest revision that it supports.
    pub supported: u32,
}

impl Report {
    /// Reads a message. `supported` is 0 if the sender cannot apply the entry that commits a
    /// revision, whichever revision it claims.
    pub fn received(allowed: u32, supported: u32) -> Self {
        let supported = match supported {
            0 => allowed.min(LAST_UNCOMMITTED),
            stated => stated,
        };
        Self {
            allowed: allowed.min(supported),
            supported,
        }
    }
}

/// What a member knows of another one.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    /// Its last report since this process started.
    pub report: Option<Report>,
    /// Whether it has a copy of the log, and has not responded just now. It may be restarting with
    /// an older binary.
    pub is_missing: bool,
}

/// Returns the revision that a leader writes. `committed` is 0 if the log has none.
pub fn current(committed: u32, own: Report, others: impl Iterator<Item = Report>) -> u32 {
    match committed {
        0 => lowest(own, others).min(LAST_UNCOMMITTED),
        _ => committed,
    }
}

/// Returns the revision that a leader commits now, if any.
pub fn next(committed: u32, own: Report, peers: &[Peer]) -> Option<u32> {
    let allowed = lowest(own, peers.iter().filter_map(|peer| peer.report));
    let is_complete = !peers.iter().any(|peer| peer.is_missing);
    (is_complete && allowed > committed.max(LAST_UNCOMMITTED)).then_some(allowed)
}

fn lowest(own: Report, others: impl Iterator<Item = Report>) -> u32 {
    others.map(|it| it.allowed).fold(own.allowed, u32::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: Report = Report {
        allowed: 10,
        supported: 10,
    };

    fn peer(allowed: u32, supported: u32) -> Peer {
        Peer {
            report: Some(Report::received(allowed, supported)),
            is_missing: false,
        }
    }

    #[test]
    fn revision_rises_to_the_lowest_that_the_members_allow() {
        assert_eq!(next(0, NEW, &[]), Some(10));
        assert_eq!(next(0, NEW, &[peer(10, 10), peer(9, 10)]), Some(9));
        assert_eq!(next(9, NEW, &[peer(10, 10), peer(9, 10)]), None);
        assert_eq!(next(9, NEW, &[peer(11, 11)]), Some(10));
    }

    #[test]
    fn one_old_pinned_or_missing_member_keeps_the_revision() {
        let missing = Peer {
            is_missing: true,
            ..peer(10, 10)
        };
        for holder in [peer(8, 0), peer(9, 0), peer(8, 10), missing] {
            assert_eq!(next(0, NEW, &[peer(10, 10), holder]), None, "{holder:?}");
        }
        assert_eq!(next(0, Report::received(8, 10), &[peer(10, 10)]), None);
    }

    #[test]
    fn reports_count_only_until_a_revision_is_committed() {
        let with = |committed, other| current(committed, NEW, std::iter::once(other));
        assert_eq!(with(0, Report::received(7, 0)), 7);
        assert_eq!(with(0, NEW), LAST_UNCOMMITTED);
        assert_eq!(with(9, Report::received(7, 0)), 9);
        assert_eq!(with(9, NEW), 9);
    }
}
