//! The oracles, one file per property. They see every event in order, and the final state.
//!
//! `caprock-sim` replaces the store with a model, whose assumptions are listed in
//! `chaos/sim/src/quorum.rs`. These oracles check them on the real store:
//!
//! | Assumptions | Oracles |
//! |---|---|
//! | `one_log` | `agreement`, `monotone` |
//! | `durable` | `acknowledged` |
//! | `one_leader` | `one_leader`, `monotone` |
//! | `new_serial`, `new_term_after_restart` | `leaderships` |
//! | `caught_up`, `no_late_entry`, `deposed` | `leaderships` |
//! | `own_leadership`, `in_order`, `true_success`, `true_refusal`, `answered` | `proposals` |
//! | `progress` | `progress`, `liveness`, because clients write only through a leadership |

mod acknowledged;
mod agreement;
mod bounded_log;
mod contiguous_log;
mod converged;
mod differing;
mod exactly_once;
mod history;
mod leaderships;
mod linearizable;
mod liveness;
mod monotone;
mod one_leader;
mod progress;
mod proposals;
mod replaced;
mod rolling;
mod seats;
mod sound;
mod stable_leader;
#[cfg(test)]
mod tests;
mod unexpected_stop;

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, bail};
use caprock_raft_store::MemberId;

use crate::event::{Event, What};
use crate::plan::{Plan, Scenario};
use history::History;

/// The final state, once the cluster is idle.
#[derive(Clone, Debug)]
pub struct End {
    /// The number of log entries on the disk of each running member.
    pub log_entries: BTreeMap<MemberId, u64>,
}

/// Checks one property.
trait Oracle {
    /// Returns the property's name.
    fn name(&self) -> &'static str;

    /// Checks an event.
    fn observe(&mut self, event: &Event, history: &History) -> Result<()>;

    /// Checks the final state.
    fn finish(&mut self, _end: &End, _history: &History) -> Result<()> {
        Ok(())
    }
}

/// The set of all oracles.
pub struct Oracles {
    history: History,
    leaders: one_leader::OneLeader,
    liveness: liveness::Liveness,
    seats: seats::Seats,
    bounded_log: bounded_log::BoundedLog,
    /// Whether committed entries were lost, which leaves only the promises of `converged`.
    is_forked: bool,
    others: Vec<Box<dyn Oracle>>,
}

impl std::fmt::Debug for Oracles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Oracles").finish_non_exhaustive()
    }
}

impl Oracles {
    /// Creates the oracles for a run of this plan.
    pub fn new(plan: &Plan) -> Self {
        let mut oracles = Self {
            history: History::default(),
            leaders: one_leader::OneLeader::default(),
            liveness: liveness::Liveness::default(),
            seats: seats::Seats::new(plan),
            bounded_log: bounded_log::BoundedLog::new(plan),
            is_forked: false,
            others: vec![
                Box::new(agreement::Agreement),
                Box::new(monotone::Monotone::default()),
                Box::new(exactly_once::ExactlyOnce::default()),
                Box::new(acknowledged::Acknowledged::default()),
                Box::new(linearizable::Linearizable::default()),
                Box::new(unexpected_stop::NoUnexpectedStop::default()),
                Box::new(sound::Sound),
                Box::new(contiguous_log::ContiguousLog),
                Box::new(replaced::Replaced::default()),
                Box::new(differing::DifferingStops::default()),
                Box::new(leaderships::Leaderships::default()),
                Box::new(proposals::Proposals::default()),
            ],
        };
        if plan.scenario == Scenario::RollingUpdate {
            oracles.others.push(Box::new(rolling::Rolling::default()));
            let progress = progress::Progress::until(plan.rest_by_ms);
            oracles.others.push(Box::new(progress));
        } else if !plan.has_random_faults() {
            let progress = progress::Progress::until(plan.workload_end_ms);
            oracles.others.push(Box::new(progress));
        }
        if plan.scenario.keeps_its_leader() {
            oracles
                .others
                .push(Box::new(stable_leader::StableLeader::default()));
        }
        oracles
    }

    fn all(&mut self) -> (impl Iterator<Item = &mut dyn Oracle>, &History) {
        let special: [&mut dyn Oracle; 3] =
            [&mut self.leaders, &mut self.liveness, &mut self.seats];
        let others = self.others.iter_mut().map(|oracle| &mut **oracle as _);
        (special.into_iter().chain(others), &self.history)
    }

    /// Checks an event. An error names the violated property.
    pub fn observe(&mut self, event: &Event) -> Result<()> {
        if let What::Forked = event.what {
            self.is_forked = true;
            self.others = vec![Box::new(converged::Converged::default())];
        }
        self.history.note(event);
        self.bounded_log.note(event);
        let (oracles, history) = self.all();
        for oracle in oracles {
            let name = oracle.name();
            let seen = oracle.observe(event, history);
            seen.map_err(|error| anyhow!("{name}: {error}"))?;
        }
        Ok(())
    }

    /// Checks the members that currently claim the leader's lease.
    pub fn leases(&self, holders: &[MemberId]) -> Result<()> {
        if holders.len() > 1 {
            bail!("one lease: {holders:?} all hold the leader's lease");
        }
        Ok(())
    }

    /// Returns why the cluster is not idle yet, if it is not.
    pub fn why_not_idle(&self, up: &[MemberId]) -> Option<String> {
        let history = (!self.is_forked).then_some(&self.history);
        let why_not = self.liveness.why_not_idle(up, history);
        // The lost entries may include those that the operator has made.
        why_not.or_else(|| self.seats.why_not_idle().filter(|_| !self.is_forked))
    }

    /// Returns which log is still too long, if any.
    pub fn why_not_bounded(&self, end: &End) -> Option<String> {
        self.bounded_log.violation(end)
    }

    /// Returns the number of terms that had a leader.
    pub fn terms(&self) -> u64 {
        self.leaders.terms()
    }

    /// Checks the final state.
    pub fn finish(&mut self, end: &End) -> Result<()> {
        let (oracles, history) = self.all();
        for oracle in oracles {
            let name = oracle.name();
            let seen = oracle.finish(end, history);
            seen.map_err(|error| anyhow!("{name}: {error}"))?;
        }
        Ok(())
    }
}
