//! A term has at most one leader.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use caprock_raft_store::{MemberId, Role};

use crate::event::{Event, What};
use crate::oracles::Oracle;
use crate::oracles::history::History;

#[derive(Default)]
pub(super) struct OneLeader {
    leaders: BTreeMap<u64, MemberId>,
}

impl OneLeader {
    pub(super) fn terms(&self) -> u64 {
        self.leaders.len() as u64
    }
}

impl Oracle for OneLeader {
    fn name(&self) -> &'static str {
        "one leader"
    }

    fn observe(&mut self, event: &Event, _history: &History) -> Result<()> {
        let What::Status { member, view, .. } = &event.what else {
            return Ok(());
        };
        let leader = match view.role {
            Role::Leader => Some(*member),
            Role::Follower | Role::Candidate | Role::Learner | Role::Stopped => view.leader,
        };
        let Some(leader) = leader else {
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
