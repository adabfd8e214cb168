//! The leaders carry out what the operator intends, and nothing else. A spare is never an
//! additional voter, so its loss cannot stop a cluster that worked without it. In the end, the
//! intended voters vote and nobody is missing.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use caprock_raft_store::{MemberId, Role};

use crate::event::{Event, View, What};
use crate::oracles::Oracle;
use crate::oracles::history::History;
use crate::plan::{Plan, Scenario};

type Members = BTreeSet<MemberId>;

/// It takes the intent from the operator, not from the log.
#[derive(Default)]
pub(super) struct Seats {
    voters: Members,
    spares: Members,
    /// The largest number of voters that the operator has intended at one time.
    most_voters: usize,
    /// Members that are being removed, by the operator or by the script of a scenario.
    leaving: Members,
    /// The number of voters, if it must never change because members are only evicted or replaced.
    size: Option<u64>,
    /// The last view of the leader of the newest term.
    led: View,
}

impl Oracle for Seats {
    fn name(&self) -> &'static str {
        "votes follow the intent"
    }

    fn observe(&mut self, event: &Event, _history: &History) -> Result<()> {
        match &event.what {
            What::Intends { voters, spares } => {
                self.voters.clone_from(voters);
                self.spares.clone_from(spares);
                self.most_voters = self.most_voters.max(voters.len());
            }
            What::Leaves { member } => {
                self.leaving.insert(*member);
            }
            What::Status { view, .. }
                if view.role == Role::Leader && view.term >= self.led.term =>
            {
                self.check(view)?;
                self.led = view.clone();
            }
            _ => {}
        }
        Ok(())
    }
}

impl Seats {
    pub(super) fn new(plan: &Plan) -> Self {
        // That scenario judges an additional voter by its consequence, a cluster that stops.
        let is_unlimited = plan.scenario == Scenario::LostSpare;
        Self {
            most_voters: if is_unlimited { usize::MAX } else { 0 },
            size: plan.is_group.then_some(plan.members),
            ..Self::default()
        }
    }

    fn check(&self, view: &View) -> Result<()> {
        let count = view.members.iter().filter(|(_, votes)| *votes).count() as u64;
        ensure!(
            self.size.is_none_or(|size| size == count),
            "the number of voters has changed: {view}"
        );
        let voters = self.known_voters(view);
        for id in voters.difference(&self.known_voters(&self.led)) {
            ensure!(
                !self.spares.contains(id) || voters.len() <= self.most_voters,
                "the spare m{id} is an additional voter: {view}"
            );
        }
        Ok(())
    }

    /// Returns the voters, without one that the script of a scenario has added.
    fn known_voters(&self, view: &View) -> Members {
        let voters = view.members.iter().filter(|(_, votes)| *votes);
        let is_known = |id: &MemberId| self.voters.contains(id) || self.spares.contains(id);
        voters.map(|(id, _)| *id).filter(is_known).collect()
    }

    /// Returns how the leader's membership still differs from the intent.
    pub(super) fn why_not_idle(&self) -> Option<String> {
        let members: Members = self.led.members.iter().map(|(id, _)| *id).collect();
        let voters = self.known_voters(&self.led);
        if let Some(id) = (&(&self.spares - &self.leaving) - &members).first() {
            return Some(format!("the spare m{id} is not a member: {}", self.led));
        }
        if let Some(id) = (&(&self.voters - &self.leaving) - &voters).first() {
            return Some(format!(
                "the intended voter m{id} has no vote: {}",
                self.led
            ));
        }
        // After a removal, a spare may keep the number of voters odd.
        let count = self.led.members.iter().filter(|(_, votes)| *votes).count();
        let may_stay = !self.leaving.is_empty() && !count.is_multiple_of(2);
        let spare = voters.intersection(&self.spares).next()?;
        (!may_stay).then(|| format!("the spare m{spare} still votes: {}", self.led))
    }
}
