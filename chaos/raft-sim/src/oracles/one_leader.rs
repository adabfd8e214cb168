//! A term has at most one leader.
//!
//! A rollback that no member can detect may erase a vote, so a term that was led before it may get
//! one more leader. `converged` then checks that the different logs do not go unnoticed.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use caprock_raft_store::{MemberId, Role};

use crate::event::{Event, What};
use crate::oracles::Oracle;
use crate::oracles::history::History;

#[derive(Default)]
pub(super) struct OneLeader {
    leaders: BTreeMap<u64, MemberId>,
    /// The leaders before such a rollback. A member that returns late still names them.
    before_fork: BTreeMap<u64, MemberId>,
}

impl OneLeader {
    pub(super) fn terms(&self) -> u64 {
        (self.before_fork.len() + self.leaders.len()) as u64
    }
}

impl Oracle for OneLeader {
    fn name(&self) -> &'static str {
        "one leader"
    }

    fn observe(&mut self, event: &Event, _history: &History) -> Result<()> {
        if let What::Forked = event.what {
            self.before_fork.append(&mut self.leaders);
        }
        let What::Status { member, view, .. } = &event.what else {
            return Ok(());
        };
        let leader = match view.role {
            Role::Leader => Some(*member),
            Role::Follower | Role::Candidate | Role::Learner | Role::Stopped => view.leader,
        };
        let Some(leader) = leader.filter(|id| self.before_fork.get(&view.term) != Some(id)) else {
            return Ok(());
        };
        let known = *self.leaders.entry(view.term).or_insert(leader);
        if known != leader {
            bail!(
                "term {} is led by m{known} and by m{leader}, reports m{member}",
                view.term
            );
        }
        Ok(())
    }
}
