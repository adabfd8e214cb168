//! Deliberate faults, each at the place where a promise is kept: with them the simulators and the
//! tests show that they notice a broken promise. Without the feature `fault-injection`, which no
//! product build has, every one is off for good.
//!
//! [`set`](switch::set) switches a fault on in one thread, the variable `CAPROCK_FAULT` in a whole
//! process, so that real clusters can be broken, too.

#[cfg(feature = "fault-injection")]
mod switch;

macro_rules! faults {
    ($($(#[$attribute:meta])* $name:ident,)*) => {
        /// One fault.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Fault {
            $($(#[$attribute])* $name,)*
        }

        impl Fault {
            /// Every fault.
            pub const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

faults! {
    // Noticed by simulated clusters (chaos/sim).

    /// ACCEPT is answered with success although the log refused the launch.
    LoseLaunches,
    /// Launches are ordered again, and the agent does not remember what it has launched.
    LaunchAgain,
    /// What tasks use is offered as well.
    OfferWhatIsUsed,
    /// What one framework is offered is offered to others too.
    OfferTwice,
    /// The agent obeys leaders of former terms.
    ObeyTheDeposed,
    /// Now and then a member skips an entry of the log.
    SkipEntries,
    /// The agent goes on with updates that were acknowledged.
    RepeatUpdates,
    /// The agent tells each update once only.
    TellOnce,
    /// Reconciliation says that a task is lost that waits for its agent.
    LieInReconciliation,
    /// A framework is removed as soon as it disconnects.
    RemoveAtOnce,
    /// A framework that never comes back is never removed.
    RemoveNever,
    /// Offers are made beyond the limits of quotas.
    IgnoreQuota,
    /// Answers to pings are not counted.
    IgnorePongs,
    /// Updates that the log did not take are not tried again.
    GiveUpUpdates,
    /// KILL is answered twice.
    AnswerTwice,
    /// The end of an executor is not logged.
    IgnoreExits,
    /// An agent that comes back is not ordered what it has missed of operations.
    ForgetOperations,
    /// An agent that is gone keeps its certificates.
    KeepCertificates,
    /// A resumed stream does not receive the events that it missed.
    SkipCatchUp,

    // Noticed by the properties of the allocator (core/allocator).

    /// What was granted stays free for the next one.
    GrantTwice,
    /// What a cycle leaves of an agent is forgotten.
    LoseWhatIsLeft,
    /// Refusals and constraints are not heeded.
    IgnoreRestrictions,
    /// An agent that the first framework does not want is offered to nobody.
    AskOnlyTheFirst,
    /// Limits do not hold.
    IgnoreLimits,
    /// Nothing is kept free for guarantees.
    IgnoreHeadroom,
    /// Nobody comes first because of a guarantee, nor is anything kept free for it.
    ForgetGuarantees,
    /// What somebody has does not count in the order of turns.
    ForgetShares,
    /// What comes back does not leave the accounts.
    MissReleases,
    /// What was given back is not free again.
    ForgetReleases,

    // Noticed by simulated logs (chaos/raft-sim).

    /// A vote is given before it is on disk.
    VoteNotSynced,
    /// Entries are acknowledged before they are on disk.
    AppendNotSynced,
    /// A snapshot says that it has one command more than it has.
    SnapshotShort,
    /// Now and then a committed command is not applied.
    ApplySkipped,
    /// Reads are answered without asking a quorum.
    StaleRead,
    /// The end of the log that a new leader replaced stays on disk.
    TruncateForgotten,
    /// A member that lost its disk is taken in again under its old id.
    WipedAdmitted,
    /// Now and then two commands that are committed together take each other's place.
    CommandsSwapped,
    /// Now and then two proposers are told each other's outcome.
    OutcomesSwapped,
    /// A repeated command is not known as one. For the state machine above the log to make.
    KeysForgotten,
    /// A leader trusts its lease for ever.
    LeaseForever,
    /// A log whose last write was torn is taken for damaged.
    TornRefused,
    /// Entries that a snapshot has are not purged.
    PurgeForgotten,
    /// No member takes a snapshot of the leader's.
    SnapshotRefused,
    /// A damaged log is gone on with.
    DamageAccepted,

    // Noticed by tests of single crates and of real clusters (script/broken-promises).

    /// The log is kept in memory only.
    LogInMemory,
    /// The checksum of a file is not compared.
    ChecksumNotRead,
    /// Nobody looks whose data directory it is.
    AnyDirectory,
    /// An id of a removed member is taken again.
    OldIdsAgain,
    /// Nobody counts who would be left after a change of members.
    QuorumNotCounted,
    /// A gateway ends its streams with the leader's.
    StreamsEndWithLeaders,
    /// A leader stops at once, without handing over.
    StopAtOnce,
    /// A body that cannot be read makes the handler panic.
    PanicOnBadInput,
    /// Reconciliation waits for the agents.
    ReconcileWhenAgentsAreBack,
    /// A new leader forgets drains.
    ForgetDrains,
    /// A mass of missing agents is given up like a single one.
    GiveUpMasses,
    /// An agent that comes back is not told what it missed.
    DropLostOrders,
    /// Agents compare terms and no epochs.
    IgnoreEpochs,
    /// An agent kills what it finds when it starts.
    KillWhatWasRecovered,
}

impl Fault {
    /// The fault of this name; names are those of the variants.
    pub fn named(name: &str) -> Option<Self> {
        let mut all = Self::ALL.iter().copied();
        all.find(|fault| format!("{fault:?}") == name)
    }
}

#[cfg(not(feature = "fault-injection"))]
mod switch {
    use super::Fault;

    /// Never: this build has no faults.
    #[inline]
    pub const fn is(_which: Fault) -> bool {
        false
    }

    /// Never: this build has no faults.
    #[inline]
    pub const fn every(_times: u64, _which: Fault) -> bool {
        false
    }
}

pub use switch::*;
