//! Versions of entries and snapshots. Older formats are upgraded here and newer ones are rejected,
//! so that an outdated member stops instead of diverging. Within a format, a leader writes only
//! what the oldest member supports.

use caprock_proto::caprock::registry::{Entry, entry::Command};

use crate::{FORMAT, Feature, REVISION};

/// An entry that this build cannot apply. The member must stop, because others may have applied it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error("format {found} of the log is newer than {FORMAT}, the newest that this build knows")]
    Newer { found: u32 },
    #[error(
        "the cluster has log revision {found}, but this version supports revisions up to \
         {REVISION}; run a newer version"
    )]
    NewerRevision { found: u32 },
    #[error("the log has an entry without a format")]
    NoFormat,
    #[error("the log has a command that this build does not know")]
    UnknownCommand,
}

/// Checks that this build can read the format. Only one format exists so far; the conversion for a
/// second one belongs here.
pub(crate) fn check_format(format: u32) -> Result<(), Unsupported> {
    match format {
        0 => Err(Unsupported::NoFormat),
        FORMAT => Ok(()),
        found => Err(Unsupported::Newer { found }),
    }
}

/// Checks whether this build can apply the entry as it is.
pub(crate) fn check_entry(entry: &Entry) -> Result<(), Unsupported> {
    check_format(entry.format)?;
    match entry.command {
        Some(Command::RaiseRevision(revision)) => check_revision(revision),
        _ => Ok(()),
    }
}

pub(crate) fn check_revision(found: u32) -> Result<(), Unsupported> {
    match found <= REVISION {
        true => Ok(()),
        false => Err(Unsupported::NewerRevision { found }),
    }
}

/// Removes from an entry what members of this revision do not support, and would therefore apply
/// differently. It has one branch for each [`Feature`](crate::Feature) that can be left out.
///
/// `tests/revisions.rs` fails for an addition that is neither removed here nor reported by
/// [`needed_revision`].
pub fn to_revision(_entry: &mut Entry, _revision: u32) {}

/// Returns the revision that all members need for an entry of the leader's state machine, because
/// [`to_revision`] cannot remove the addition without changing what the entry means. The master
/// does not propose the entry until then. It is 0 if every supported member can apply the entry.
///
/// Jobs, certificates, secrets, teams and users have their own proposers, which check their
/// features themselves.
pub fn needed_revision(entry: &Entry) -> u32 {
    match &entry.command {
        Some(Command::IssueCertificate(issue))
            if issue.certificate.iter().any(|it| !it.login.is_empty()) =>
        {
            Feature::LoginRenewals.revision()
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_current_format_is_read() {
        assert_eq!(check_format(FORMAT), Ok(()));
        assert_eq!(check_format(0), Err(Unsupported::NoFormat));
        assert_eq!(
            check_format(FORMAT + 1),
            Err(Unsupported::Newer { found: FORMAT + 1 })
        );
    }
}
