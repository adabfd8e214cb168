//! Decides whether this member is ready: it is usable (`usable_members`), and its state is current.

use caprock_quorum::epochs::Ruling;
use tokio::time::Instant;

use crate::Leadership;
use crate::node::Node;

/// Why a member is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    /// No leader has sent a message recently.
    #[error("not in contact with a leader")]
    NoLeader,
    /// This member leads, but a majority has not acknowledged it recently.
    #[error("the leader is not in contact with a majority")]
    NoQuorum,
    /// This member leads, but a majority has not stored its recent entries.
    #[error("the leader's entries are not being stored by a majority")]
    NotCommitting,
    /// This member has not stored the leader's entries, or not applied the committed ones.
    #[error("catching up with the log")]
    Behind,
    /// Syncs of the log hang, so this member cannot help to commit entries.
    #[error("writes to the disk do not complete")]
    DiskStalled,
    /// This member must not serve until an operator has chosen between two epochs.
    #[error("waiting, because masters or agents follow another epoch")]
    OtherEpoch,
    /// This member is shutting down.
    #[error("stopping")]
    Stopping,
}

impl Node {
    pub(crate) fn readiness(&self) -> Result<(), NotReady> {
        let leadership = self.published.leadership().clone();
        let recently = self.options.recently();
        match leadership {
            Leadership::Stopped => Err(NotReady::Stopping),
            _ if self.storage.syncs.in_flight() > Some(recently) => Err(NotReady::DiskStalled),
            _ if matches!(self.standing.ruling(), Ruling::Wait(_)) => Err(NotReady::OtherEpoch),
            Leadership::Unknown => Err(NotReady::NoLeader),
            Leadership::Preparing | Leadership::Ready { .. } => Err(NotReady::Behind),
            Leadership::Leading { .. } if !self.has_quorum_lease() => Err(NotReady::NoQuorum),
            Leadership::Leading { .. } => {
                let commits = self.survey().is_some_and(|survey| survey.can_commit());
                commits.then_some(()).ok_or(NotReady::NotCommitting)
            }
            // After a restart the engine names the previous leader before it has heard from it.
            Leadership::Following(_) if !self.lifecycle.is_admitted() => Err(NotReady::NoLeader),
            Leadership::Following(_) if self.contact.is_behind() => Err(NotReady::Behind),
            Leadership::Following(_) => {
                let catch_up = &self.contact.catch_up;
                let is_current = catch_up.is_current(Instant::now(), recently);
                is_current.then_some(()).ok_or(NotReady::Behind)
            }
        }
    }

    pub(crate) fn why_not_usable(&self) -> Option<String> {
        if let Err(reason) = self.readiness() {
            return Some(reason.to_string());
        }
        match self.survey() {
            Some(survey) => survey.key_for_readiness(self.id()).map(|it| it.to_string()),
            None => self.followers.keys.own_verdict(),
        }
    }

    pub(crate) fn current_as_of(&self) -> Option<Instant> {
        let leads = self.published.leadership().leading_term().is_some();
        match leads && self.has_quorum_lease() {
            true => Some(Instant::now()),
            false => self.contact.catch_up.current_as_of(),
        }
    }
}
