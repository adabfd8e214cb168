//! The events of a run, as seen by the oracles and the trace.

use std::collections::BTreeSet;
use std::fmt;

use caprock_raft_store::{LeadershipId, LogIndex, MemberId, Role};
use caprock_registry::Registry;

use crate::call::Operation;

/// An event with its time.
#[derive(Clone, Debug)]
pub struct Event {
    /// Virtual time in milliseconds since the start.
    pub at_ms: u64,
    /// The type and details of the event.
    pub what: What,
}

/// A member's state, as far as it is observed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// The member's current term.
    pub term: u64,
    /// The member's Raft role.
    pub role: Role,
    /// The leader that it follows.
    pub leader: Option<MemberId>,
    /// The last entry that it has applied.
    pub applied: LogIndex,
    /// The last entry that it knows to be committed.
    pub committed: LogIndex,
    /// The end of its log.
    pub last_log: LogIndex,
    /// The last entry in its newest snapshot.
    pub snapshot: LogIndex,
    /// Whether it may serve requests.
    pub ready: bool,
    /// Voters and learners as it knows them.
    pub members: Vec<(MemberId, bool)>,
}

/// The kinds of events.
#[derive(Clone, Debug)]
pub enum What {
    /// A member's process started. `life` is the number of times that it has started.
    Started { member: MemberId, life: u64 },
    /// The member opened its disk and found this log, given as the index and term of each entry.
    Opened {
        member: MemberId,
        log: Vec<(u64, u64)>,
    },
    /// A fault killed the member's process.
    Crashed { member: MemberId, disk: String },
    /// The store refused to start, or stopped by itself.
    Stopped { member: MemberId, reason: String },
    Status {
        member: MemberId,
        life: u64,
        view: View,
    },
    /// A leadership of this member has begun.
    Leads {
        member: MemberId,
        leadership: LeadershipId,
    },
    /// The member keeps its leadership, although it has had no lease for so many lease periods.
    LeadsWithoutLease { member: MemberId, leases: u64 },
    /// The member submits a proposal, whose number is unique.
    Proposed {
        member: MemberId,
        leadership: LeadershipId,
        proposal: u64,
    },
    /// The store has returned the result of a proposal.
    Resolved { proposal: u64, fate: Fate },
    /// A command was applied to a member's registry.
    Applied(Applied),
    /// A member's registry was replaced by that of a snapshot.
    Restored {
        member: MemberId,
        registry: Registry,
    },
    /// A client began an operation. Its key is unique.
    Invoked(Operation),
    /// The client learned the outcome.
    Answered { key: String, answer: Answer },
    /// This member has refused a write although it leads.
    Refused { member: MemberId },
    /// This member is being removed, so it may stop by itself.
    Leaves { member: MemberId },
    /// The operator of a cluster with spares wants these members from now on.
    Intends {
        voters: BTreeSet<MemberId>,
        spares: BTreeSet<MemberId>,
    },
    /// This member lost its disk: it has to be replaced.
    Wiped { member: MemberId },
    /// A leader has found that this member's state differs from that of a majority.
    Differs { member: MemberId },
    /// Committed entries are about to be lost, so the members have two histories from now on.
    Forked,
    /// An action of the fault injector or the operator.
    Note(String),
}

/// The result of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It was applied at this index.
    Applied(u64),
    /// It was refused.
    NotLogged,
    /// It may still be applied.
    Unknown,
}

/// A command that was applied.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The member that applied it.
    pub member: MemberId,
    /// Its index in the log.
    pub index: u64,
    /// The term of the entry.
    pub term: u64,
    /// The number of its proposal. The store's own commands have none.
    pub proposal: Option<u64>,
    /// Its idempotency key.
    pub key: String,
    /// A hash of the command's bytes.
    pub hash: u64,
    /// If it was a duplicate, the index of the original.
    pub first: Option<u64>,
    /// Why it was rejected.
    pub rejection: Option<String>,
    /// The registry after the command was applied. Cloning it is cheap.
    pub registry: Registry,
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// A write is committed. For a duplicate, `first` is the index at which it took effect.
    Written {
        index: u64,
        first: Option<u64>,
        rejection: Option<String>,
    },
    /// A read saw the registry at index `applied`, where the role had this weight.
    Read { applied: u64, weight: Option<f64> },
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (s, ms) = (self.at_ms / 1000, self.at_ms % 1000);
        write!(f, "{s:>3}.{ms:03} {}", self.what)
    }
}

impl fmt::Display for What {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Started { member, life } => write!(f, "m{member} starts, life {life}"),
            Self::Opened { member, log } => match (log.first(), log.last()) {
                (Some((first, _)), Some((last, term))) => {
                    write!(
                        f,
                        "m{member} finds entries {first} to {last}, of term {term}"
                    )
                }
                _ => write!(f, "m{member} finds no entries"),
            },
            Self::Crashed { member, disk } => write!(f, "m{member} crashes, {disk}"),
            Self::Stopped { member, reason } => write!(f, "m{member} stops: {reason}"),
            Self::Status { member, view, .. } => write!(f, "m{member} {view}"),
            Self::Leads { member, leadership } => write!(f, "m{member} begins {leadership:?}"),
            Self::LeadsWithoutLease { member, leases } => {
                write!(f, "m{member} has led without a lease for {leases} periods")
            }
            Self::Proposed {
                member, proposal, ..
            } => write!(f, "m{member} submits #{proposal}"),
            Self::Resolved { proposal, fate } => write!(f, "#{proposal} is {fate:?}"),
            Self::Applied(applied) => write!(f, "{applied}"),
            Self::Restored { member, registry } => {
                write!(f, "m{member} restores a snapshot of {}", registry.applied())
            }
            Self::Invoked(operation) => write!(f, "{} -> {}", operation.key, operation.text),
            Self::Answered { key, answer } => write!(f, "{key} <- {answer}"),
            Self::Refused { member } => write!(f, "m{member} leads, but refuses a write"),
            Self::Leaves { member } => write!(f, "m{member} is to be removed"),
            Self::Intends { voters, spares } => {
                write!(
                    f,
                    "the operator intends the voters {voters:?} and the spares {spares:?}"
                )
            }
            Self::Wiped { member } => write!(f, "m{member} loses its disk"),
            Self::Differs { member } => write!(f, "m{member} is found to differ"),
            Self::Forked => f.write_str("a rollback that no member can detect loses entries"),
            Self::Note(text) => write!(f, "** {text}"),
        }
    }
}

impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} term {}", self.role, self.term)?;
        if let Some(leader) = self.leader {
            write!(f, " of m{leader}")?;
        }
        write!(
            f,
            " log {} committed {} applied {} snapshot {}{} members",
            self.last_log,
            self.committed,
            self.applied,
            self.snapshot,
            if self.ready { " ready" } else { "" }
        )?;
        for (id, voter) in &self.members {
            write!(f, " {}{id}", if *voter { "" } else { "~" })?;
        }
        Ok(())
    }
}

impl fmt::Display for Applied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "m{} applies {} of term {}",
            self.member, self.index, self.term
        )?;
        if let Some(proposal) = self.proposal {
            write!(f, " #{proposal}")?;
        }
        write!(f, " {} {:016x}", self.key, self.hash)?;
        if let Some(first) = self.first {
            write!(f, " again, first at {first}")?;
        }
        match &self.rejection {
            Some(rejection) => write!(f, " rejected: {rejection}"),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Written {
                index,
                first,
                rejection,
            } => {
                write!(f, "written at {index}")?;
                if let Some(first) = first {
                    write!(f, ", first at {first}")?;
                }
                match rejection {
                    Some(rejection) => write!(f, ", rejected: {rejection}"),
                    None => Ok(()),
                }
            }
            Self::Read { applied, weight } => write!(f, "read at {applied}: {weight:?}"),
        }
    }
}
