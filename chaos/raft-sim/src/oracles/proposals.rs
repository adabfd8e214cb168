//! A proposal enters the log at most once, in its own term and in order, and gets a true result.
//! `caprock-sim` assumes this as `own_leadership`, `in_order`, `true_success`, `true_refusal` and
//! `answered`.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use caprock_raft_store::{LeadershipId, MemberId};

use crate::event::{Applied, Event, Fate, What};
use crate::oracles::history::History;
use crate::oracles::{End, Oracle};

/// The time for a result in an idle cluster, which exceeds the members' timeout for a proposal.
const RESULT_MS: u64 = 1_500;

struct Proposal {
    member: MemberId,
    leadership: LeadershipId,
    at_ms: u64,
    index: Option<u64>,
    /// A process that exits leaves the fate of its proposals unknown.
    fate: Option<Fate>,
}

#[derive(Default)]
pub(super) struct Proposals {
    all: BTreeMap<u64, Proposal>,
    /// The last proposal in the log of each leadership.
    newest: BTreeMap<LeadershipId, u64>,
    now_ms: u64,
}

impl Proposals {
    fn get(&mut self, number: u64) -> &mut Proposal {
        let proposal = self.all.get_mut(&number);
        proposal.expect("a proposal is recorded before it is submitted")
    }

    fn applied(&mut self, number: u64, applied: &Applied) -> Result<()> {
        let proposal = self.get(number);
        if let Some(first) = proposal.index.replace(applied.index) {
            ensure!(first == applied.index, "{applied}, which is also {first}");
            return Ok(());
        }
        let (leadership, fate) = (proposal.leadership, proposal.fate);
        ensure!(
            fate != Some(Fate::NotLogged),
            "{applied}, which was refused"
        );
        ensure!(
            applied.term == leadership.term,
            "{applied} of {leadership:?}"
        );
        let before = self.newest.insert(leadership, number);
        ensure!(before < Some(number), "{applied} after a later proposal");
        Ok(())
    }

    fn resolved(&mut self, number: u64, fate: Fate, history: &History) -> Result<()> {
        let proposal = self.get(number);
        proposal.fate = Some(fate);
        let is_true = match fate {
            Fate::Applied(index) => {
                proposal.index == Some(index) && history.position(proposal.member) >= index
            }
            Fate::NotLogged => proposal.index.is_none(),
            Fate::Unknown => true,
        };
        let index = proposal.index;
        ensure!(is_true, "proposal {number} is {fate:?}, but at {index:?}");
        Ok(())
    }
}

impl Oracle for Proposals {
    fn name(&self) -> &'static str {
        "proposals get true results"
    }

    fn observe(&mut self, event: &Event, history: &History) -> Result<()> {
        self.now_ms = event.at_ms;
        match event.what {
            What::Proposed {
                member,
                leadership,
                proposal,
            } => {
                let new = Proposal {
                    member,
                    leadership,
                    at_ms: event.at_ms,
                    index: None,
                    fate: None,
                };
                self.all.insert(proposal, new);
            }
            What::Applied(ref applied) => {
                if let Some(number) = applied.proposal {
                    self.applied(number, applied)?;
                }
            }
            What::Resolved { proposal, fate } => self.resolved(proposal, fate, history)?,
            What::Crashed { member, .. } | What::Stopped { member, .. } => {
                for proposal in self.all.values_mut().filter(|it| it.member == member) {
                    proposal.fate.get_or_insert(Fate::Unknown);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, end: &End, _history: &History) -> Result<()> {
        for (number, proposal) in &self.all {
            let runs = end.log_entries.contains_key(&proposal.member);
            if runs && proposal.fate.is_none() && proposal.at_ms + RESULT_MS < self.now_ms {
                bail!("proposal {number} of m{} has no result", proposal.member);
            }
        }
        Ok(())
    }
}
