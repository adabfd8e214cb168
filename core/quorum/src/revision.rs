//! Decides when a leader commits a higher revision of the log.
//!
//! Committing cannot be undone, because older binaries then refuse the data. It therefore needs the
//! consent of every member, and a member withholds it while it is pinned or does not respond. The
//! exception is the [floor](crate::floor), without which this version cannot lead.

/// What a member has reported about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    /// The highest revision that it supports and its pin allows.
    pub allowed: u32,
    /// The highest revision that it supports.
    pub supported: u32,
    /// The revision that it knows to be committed, or 0. Releases up to 0.8.0 do not report it.
    pub committed: u32,
    /// The oldest revision that it writes, or 0. Releases up to 0.9.0 do not report it.
    pub oldest: u32,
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

/// Returns the revision that a leader with the report `own` commits now, if any.
pub fn next(own: Report, peers: &[Peer]) -> Option<u32> {
    let reports = peers.iter().filter_map(|peer| peer.report);
    let allowed = reports.map(|it| it.allowed).fold(own.allowed, u32::min);
    let is_complete = !peers.iter().any(|peer| peer.is_missing);
    (is_complete && allowed > own.committed).then_some(allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: Report = Report {
        allowed: 13,
        supported: 13,
        committed: 11,
        oldest: 11,
    };

    fn peer(allowed: u32, supported: u32) -> Peer {
        Peer {
            report: Some(Report {
                allowed,
                supported,
                ..NEW
            }),
            is_missing: false,
        }
    }

    #[test]
    fn revision_rises_to_the_lowest_that_the_members_allow() {
        assert_eq!(next(NEW, &[]), Some(13));
        assert_eq!(next(NEW, &[peer(13, 13), peer(12, 13)]), Some(12));
        assert_eq!(next(NEW, &[peer(14, 14)]), Some(13));
    }

    #[test]
    fn one_old_pinned_or_missing_member_keeps_the_revision() {
        let missing = Peer {
            is_missing: true,
            ..peer(13, 13)
        };
        for holder in [peer(11, 11), peer(11, 13), missing] {
            assert_eq!(next(NEW, &[peer(13, 13), holder]), None, "{holder:?}");
        }
        assert_eq!(next(Report { allowed: 11, ..NEW }, &[peer(13, 13)]), None);
    }
}
