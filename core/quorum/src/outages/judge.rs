//! Derives the length and the cause of an interval from the accounts of the members.

use std::collections::BTreeMap;

use caprock_model::{DurationMs, Millis};

use super::{Account, LONG, Spell};
use crate::{MemberId, Members, is_majority};

/// Accounts are sampled, so the leader's last message may be this much newer.
const SAMPLING_ERROR: DurationMs = DurationMs(500);

/// Why no leader served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// No member knows when a leader last served, as in a new or restored cluster.
    Started,
    Transfer,
    LeaderExited,
    LeaderDisconnected,
    LeaderTimeout,
    /// The leader hung or was paused.
    LeaderStalled,
    /// A majority was missing.
    QuorumRegained,
}

impl Cause {
    /// Returns the value of the event's attribute.
    pub fn name(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Transfer => "transfer",
            Self::LeaderExited => "leader_exited",
            Self::LeaderDisconnected => "leader_disconnected",
            Self::LeaderTimeout => "leader_timeout",
            Self::LeaderStalled => "leader_stalled",
            Self::QuorumRegained => "quorum_regained",
        }
    }
}

/// The record of the previous interval.
#[derive(Clone, Copy, Debug)]
pub struct LastRecord {
    pub index: u64,
    /// Its time comes from another machine's clock, so it is only a last resort.
    pub at: Millis,
}

/// What the leader that ends an interval knows about it.
#[derive(Clone, Debug)]
pub struct Facts {
    pub leader: MemberId,
    pub spell: Spell,
    pub voters: Members,
    pub last_record: Option<LastRecord>,
    /// The newest leader that is known, which may be this one.
    pub previous: Option<MemberId>,
    /// How that leader left, if this member has noticed.
    pub departure: Option<Cause>,
    /// When the leader of the last record last sent a message to this member.
    pub heard_at: Option<Millis>,
    /// How long that leader had hung when it transferred the leadership.
    pub hang: Option<DurationMs>,
    /// The account of this member, and of each one that was asked and has answered.
    pub accounts: BTreeMap<MemberId, Account>,
}

/// An interval without a serving leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outage {
    pub length: Option<DurationMs>,
    pub cause: Cause,
    /// The voters that were down, paused or cut off for a part of it.
    pub missing: Members,
}

impl Facts {
    /// Describes the interval.
    pub fn judge(&self) -> Outage {
        let Some(begin) = self.begin() else {
            return Outage {
                length: None,
                cause: Cause::Started,
                missing: Members::new(),
            };
        };
        let length = self.spell.from.since(begin);
        let (cause, missing) = if self.hang.is_some() {
            (Cause::LeaderStalled, Members::from_iter(self.previous))
        } else if self.departure == Some(Cause::Transfer) && length < LONG {
            (Cause::Transfer, Members::new())
        } else {
            let missing = self.missing(begin);
            (self.cause(length, &missing), missing)
        };
        Outage {
            length: Some(length),
            cause,
            missing,
        }
    }

    /// Returns the accounts that are newer than the last record.
    fn valid_accounts(&self) -> impl Iterator<Item = &Account> {
        let index = self.last_record.map_or(0, |it| it.index);
        let accounts = self.accounts.values();
        accounts.filter(move |it| it.service.is_some_and(|it| it.index >= index))
    }

    /// Returns the account of the leader of the last record, if its process still runs.
    fn account_of_last_leader(&self) -> Option<&Account> {
        self.valid_accounts()
            .find(|it| it.service.is_some_and(|it| it.is_own))
    }

    fn begin(&self) -> Option<Millis> {
        let record = self.last_record?;
        let time = |account: &Account| account.service.map(|it| it.at);
        let obsolete = self.accounts.values().filter_map(time).max();
        let sampled = (self.account_of_last_leader().and_then(time))
            .or_else(|| self.valid_accounts().filter_map(time).max())
            .or_else(|| obsolete.map(|at| at.max(record.at)))
            .or(self.heard_at)?;
        // A message that is much newer has waited in a socket, or came from a leader without a
        // majority.
        let is_exact = |at: &Millis| (sampled..=sampled + SAMPLING_ERROR).contains(at);
        let begin = self.heard_at.filter(is_exact).unwrap_or(sampled);
        let hung_at = self.hang.map(|it| self.heard_at.unwrap_or(begin) - it);
        Some(hung_at.map_or(begin, |at| at.min(begin)))
    }

    fn missing(&self, begin: Millis) -> Members {
        let is_missing = |id: &MemberId| match self.accounts.get(id) {
            Some(account) => account.present_since > begin,
            None => self.spell.needs_accounts || self.previous == Some(*id),
        };
        let missing: Members = self.voters.iter().copied().filter(is_missing).collect();
        // Members that were only cut off have nothing to report, but their leader has missed them.
        let unheard = self
            .account_of_last_leader()
            .map(|it| &it.unheard | &missing);
        let explains = |all: &Members| self.has_quorum(&missing) && !self.has_quorum(all);
        unheard.filter(explains).unwrap_or(missing)
    }

    fn has_quorum(&self, missing: &Members) -> bool {
        let present = &self.voters - missing;
        is_majority(&present, std::slice::from_ref(&self.voters))
    }

    fn cause(&self, length: DurationMs, missing: &Members) -> Cause {
        let is_own_successor = self.previous == Some(self.leader);
        if !self.has_quorum(missing) && (length >= LONG || is_own_successor) {
            Cause::QuorumRegained
        } else if !is_own_successor {
            self.departure.unwrap_or(Cause::LeaderTimeout)
        } else if !missing.contains(&self.leader) {
            Cause::QuorumRegained
        } else if self.account_of_last_leader().is_some() {
            Cause::LeaderStalled
        } else {
            Cause::LeaderExited
        }
    }
}
