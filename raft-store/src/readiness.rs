//! Decides whether this member is ready, and how many more failures the cluster tolerates.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use crate::node::Node;
use crate::{Leadership, MemberId, ReplicationState};

/// A follower is caught up if it has applied everything that was committed this long ago, or four
/// leases ago if that is longer. A busy follower is always a few entries behind.
const STALENESS_MAX: Duration = Duration::from_secs(2);
const LEASES: u32 = 4;
/// A voter that is further behind cannot replace a failed one without stalling writes.
const LAG_ENTRIES_MAX: u64 = 1_000;

/// Why a member is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    /// No leader has sent a message recently.
    #[error("not in contact with a leader")]
    NoLeader,
    /// This member leads, but a majority has not acknowledged it recently.
    #[error("the leader is not in contact with a majority")]
    NoQuorum,
    /// This member has not applied what the leader has committed.
    #[error("catching up with the log")]
    Behind,
    /// Syncs of the log hang, so this member cannot help to commit entries.
    #[error("writes to the disk do not complete")]
    DiskStalled,
    /// This member is shutting down.
    #[error("stopping")]
    Stopping,
}

impl Node {
    fn staleness_max(&self) -> Duration {
        STALENESS_MAX.max(Duration::from_millis(self.options.lease_ms()) * LEASES)
    }

    pub(crate) fn readiness(&self) -> Result<(), NotReady> {
        let leadership = self.leadership.borrow().clone();
        match leadership {
            Leadership::Stopped => Err(NotReady::Stopping),
            _ if self.syncs.p99() > self.staleness_max() => Err(NotReady::DiskStalled),
            Leadership::Unknown => Err(NotReady::NoLeader),
            Leadership::Preparing | Leadership::Ready { .. } => Err(NotReady::Behind),
            Leadership::Leading { .. } if self.has_quorum_lease() => Ok(()),
            Leadership::Leading { .. } => Err(NotReady::NoQuorum),
            // After a restart the engine names the previous leader before it has heard from it.
            Leadership::Following(_) if !self.admitted.load(Ordering::Acquire) => {
                Err(NotReady::NoLeader)
            }
            Leadership::Following(_) => {
                let catch_up = &self.contact.catch_up;
                let is_current = catch_up.is_current(Instant::now(), self.staleness_max());
                is_current.then_some(()).ok_or(NotReady::Behind)
            }
        }
    }

    pub(crate) fn current_as_of(&self) -> Option<Instant> {
        let leads = self.leadership.borrow().leading_term().is_some();
        match leads && self.has_quorum_lease() {
            true => Some(Instant::now()),
            false => self.contact.catch_up.current_as_of(),
        }
    }

    pub(crate) fn stalled_members(&self) -> BTreeSet<MemberId> {
        let reports = self.replicas.reports().into_iter();
        let stalled = reports.filter(|(_, report)| report.state == ReplicationState::Stalled);
        stalled.map(|(id, _)| id).collect()
    }

    pub(crate) fn failure_tolerance(&self) -> Option<u32> {
        let status = self.current_status();
        if !status.has_quorum_lease {
            return None;
        }
        let contacts = self.contacts();
        let answers = |id: MemberId| {
            let silence = contacts.get(&id);
            id == self.id() || silence.is_some_and(|silence| *silence <= self.staleness_max())
        };
        let healthy = status.members.iter().filter(|member| {
            let is_close = member.lag_entries.is_some_and(|lag| lag <= LAG_ENTRIES_MAX);
            answers(member.id) && is_close && !self.rollback.is_reported(member.id)
        });
        let healthy: BTreeSet<MemberId> = healthy.map(|member| member.id).collect();
        let healthy = &healthy - &self.stalled_members();
        let membership = self.metrics().membership_config;
        let voters = membership.membership().get_joint_config();
        Some(tolerance(voters, &healthy))
    }
}

/// Returns how many healthy members can fail. During a membership change there are two sets of
/// voters, and each needs a majority.
fn tolerance(voters: &[BTreeSet<MemberId>], healthy: &BTreeSet<MemberId>) -> u32 {
    let spare = |set: &BTreeSet<MemberId>| {
        let majority = set.len() / 2 + 1;
        set.intersection(healthy).count().saturating_sub(majority)
    };
    let spare = voters.iter().map(spare).min().unwrap_or(0);
    u32::try_from(spare).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tolerance_counts_healthy_voters_above_each_majority() {
        let up_to = |last: MemberId| (1..=last).collect::<BTreeSet<_>>();
        assert_eq!(tolerance(&[up_to(1)], &up_to(1)), 0);
        assert_eq!(tolerance(&[up_to(3)], &up_to(3)), 1);
        assert_eq!(tolerance(&[up_to(3)], &BTreeSet::from([1, 2, 4])), 0);
        assert_eq!(tolerance(&[up_to(4)], &up_to(4)), 1);
        assert_eq!(tolerance(&[up_to(5)], &up_to(5)), 2);
        assert_eq!(tolerance(&[up_to(3), up_to(4)], &up_to(3)), 0);
    }
}
