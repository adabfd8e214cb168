//! Injectable faults, each placed where the code upholds a guarantee. Simulators and tests use them
//! to prove that they detect a violation. Without the `fault-injection` feature, which release
//! builds never enable, all faults are permanently off.
//!
//! `set` enables a fault in one thread. The `CAPROCK_FAULT` environment variable
//! enables one in a whole process, so that real clusters can be tested too.

#[cfg(feature = "fault-injection")]
mod switch;

macro_rules! faults {
    ($($(#[$attribute:meta])* $name:ident,)*) => {
        /// A fault that tests can inject.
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
    // Simulated clusters (chaos/sim) detect the following faults.

    /// ACCEPT is answered with success although the log refused the launch.
    LoseLaunches,
    /// Launches are resent, and the agent does not detect the duplicates.
    LaunchAgain,
    /// A launch whose record was lost in a reboot is started again.
    RelaunchAfterReboot,
    /// Resources in use by tasks are also offered.
    OfferWhatIsUsed,
    /// Resources offered to one framework are also offered to others.
    OfferTwice,
    /// The agent accepts orders from leaders of earlier terms.
    ObeyTheDeposed,
    /// A member occasionally skips a log entry.
    SkipEntries,
    /// The agent keeps resending acknowledged updates.
    RepeatUpdates,
    /// The agent never resends an update.
    TellOnce,
    /// Reconciliation reports a task as lost while it is waiting for its agent.
    LieInReconciliation,
    /// A framework is removed as soon as it disconnects.
    RemoveAtOnce,
    /// A framework that never comes back is never removed.
    RemoveNever,
    /// Offers are made beyond the limits of quotas.
    IgnoreQuota,
    /// Answers to pings are not counted.
    IgnorePongs,
    /// Updates that failed to commit are not retried.
    GiveUpUpdates,
    /// KILL is answered twice.
    AnswerTwice,
    /// An executor's exit is not logged.
    IgnoreExits,
    /// A returning agent is not sent the operations that it missed.
    ForgetOperations,
    /// An agent that is gone keeps its certificates.
    KeepCertificates,
    /// A resumed stream does not receive the events that it missed.
    SkipCatchUp,
    /// An instance of a service does not return to the agent that has its volumes.
    ForgetClaims,
    /// The record of an accepted job is not written.
    ForgetJobs,
    /// A repeated submission is accepted as a new one.
    SubmitAgain,
    /// A job starts without waiting for its dependencies.
    IgnoreDependencies,
    /// The first attempt of a batch task is retried although it has succeeded.
    RepeatSuccesses,
    /// A failed batch task counts as successful.
    HideFailures,
    /// An update stops an instance before its replacement starts.
    StopBeforeReplacing,
    /// An update stops all instances at once.
    IgnoreParallel,
    /// An update does not wait for promotion.
    SkipCanaries,
    /// An update is rolled back as soon as it has to wait for an instance.
    RollBackEarly,
    /// The surplus instances of a service keep running.
    KeepSurplus,
    /// The job runner does not tell the leader that it no longer needs the agents that it kept.
    KeepAgents,
    /// The quota of a gang has to cover all that is unused on its agents.
    ChargeWholeAgents,
    /// Jobs in a subrole cannot use the guarantee of their top-level role.
    IgnoreParentGuarantee,
    /// No offer is rescinded for a job.
    NeverRescind,
    /// A gang runs again although all of its tasks have succeeded.
    RepeatGangs,
    /// The job runner waits for the tasks of a claim that the leader has refused.
    IgnoreRefusedClaims,
    /// The usage of a user is not written to the log.
    ForgetUsage,
    /// The fair policy starts jobs in the order of their submission.
    IgnoreUsage,
    /// The last task of a gang is not launched with the others.
    SplitGangs,
    /// Batch tasks are evicted although they are not preemptible.
    EvictAnyone,
    /// Tasks are evicted for a job that does not fit even then.
    EvictInVain,
    /// An agent evicts a container that has no revocable resources.
    EvictOwners,
    /// An agent that lacks resources evicts all revocable containers.
    EvictAllBorrowers,
    /// An agent does not evict revocable containers when the owners need the resources.
    KeepBorrowers,
    /// A container that has waited for evicted ones is not started when they have exited.
    DelayOwners,
    /// Tasks are evicted for a role that has reached its guarantee, from any other role.
    ReclaimBeyondGuarantee,
    /// An agent that gets a new ID leaves its reservations and volumes behind.
    ForgetVolumes,
    /// An agent is offered although it has reported a condition.
    OfferUnhealthy,
    /// Oversized statuses are passed on unchanged.
    KeepHugeStatuses,
    /// New work is accepted although the state has reached its quota.
    IgnoreStateQuota,
    /// Every owner is refused as soon as all together have filled the quota of the state.
    WithholdReserve,
    /// The description of a framework or an agent may have any size.
    KeepHugeInfos,

    // The allocator's property tests (core/allocator) detect the following faults.

    /// Granted resources stay free for the next framework.
    GrantTwice,
    /// An agent's remaining resources are lost after a cycle.
    LoseWhatIsLeft,
    /// Filters and constraints are ignored.
    IgnoreRestrictions,
    /// An agent that the first framework does not want is not offered to the others.
    AskOnlyTheFirst,
    /// Quota limits are ignored.
    IgnoreLimits,
    /// No headroom is kept for guarantees.
    IgnoreHeadroom,
    /// Guarantees are neither served first nor given headroom.
    ForgetGuarantees,
    /// Allocations do not affect the allocation order.
    ForgetShares,
    /// Released resources are still counted as allocated.
    MissReleases,
    /// Released resources do not become free.
    ForgetReleases,
    /// An agent that was not offered because of a quota is not visited again when the quota allows
    /// more.
    SleepThroughQuota,
    /// An agent that every framework refused is not visited again for a new framework.
    SleepThroughDemand,

    // The Raft simulator (chaos/raft-sim) detects the following faults.

    /// A vote is given before it is on disk.
    VoteNotSynced,
    /// Entries are acknowledged before they are on disk.
    AppendNotSynced,
    /// A snapshot claims to contain one more command than it does.
    SnapshotShort,
    /// A committed command is occasionally not applied.
    ApplySkipped,
    /// Reads are answered without asking a quorum.
    StaleRead,
    /// Log entries that a new leader truncated stay on disk.
    TruncateForgotten,
    /// A member that lost its disk is readmitted under its old ID.
    WipedAdmitted,
    /// Two commands that are committed together are occasionally swapped.
    CommandsSwapped,
    /// Two proposers occasionally receive each other's outcome.
    OutcomesSwapped,
    /// A repeated command is not recognised. The state machine above the log implements this fault.
    KeysForgotten,
    /// A leader's lease never expires.
    LeaseForever,
    /// A log whose last write was torn is treated as corrupt.
    TornRefused,
    /// Entries covered by a snapshot are not purged.
    PurgeForgotten,
    /// Members reject the leader's snapshots.
    SnapshotRefused,
    /// A corrupt log is accepted.
    DamageAccepted,
    /// Reads rely on the lease, and so on the leader's clock.
    ReadByLease,
    /// A restarted member campaigns before the lease that it guaranteed has expired.
    CampaignEarly,
    /// A member follows a leader that contradicts a committed entry.
    ContradictionIgnored,
    /// A timeout limits the duration of a transfer of entries instead of the lack of progress.
    TransferDeadline,
    /// Bulk data is sent as fast as possible, so that heartbeats queue behind it.
    BulkUnpaced,
    /// Every member that answers heartbeats counts as usable.
    AnsweringIsUsable,
    /// A leader stays although its entries do not reach the other members.
    StarvingLeaderStays,
    /// A member whose state differs keeps running.
    DifferenceIgnored,
    /// A damaged snapshot is not replaced.
    DamagedSnapshotKept,

    // Unit tests and end-to-end tests (script/broken-promises) detect the following faults.

    /// The log is kept in memory only.
    LogInMemory,
    /// The checksum of a file is not compared.
    ChecksumNotRead,
    /// The owner of a data directory is not checked.
    AnyDirectory,
    /// A removed member's ID is reused.
    OldIdsAgain,
    /// Membership changes are not checked for loss of quorum.
    QuorumNotCounted,
    /// A gateway closes its streams when the leader's streams close.
    StreamsEndWithLeaders,
    /// A leader stops immediately, without transferring leadership.
    StopAtOnce,
    /// A body that cannot be read makes the handler panic.
    PanicOnBadInput,
    /// Reconciliation waits for the agents.
    ReconcileWhenAgentsAreBack,
    /// A new leader forgets drains.
    ForgetDrains,
    /// Agents are marked unreachable even when very many are missing at once.
    GiveUpMasses,
    /// A returning agent is not sent the orders that it missed.
    DropLostOrders,
    /// Agents compare terms but ignore epochs.
    IgnoreEpochs,
    /// An agent kills its recovered containers at startup.
    KillWhatWasRecovered,
}

impl Fault {
    /// Returns the fault with this variant name.
    pub fn named(name: &str) -> Option<Self> {
        let mut all = Self::ALL.iter().copied();
        all.find(|fault| format!("{fault:?}") == name)
    }
}

#[cfg(not(feature = "fault-injection"))]
mod switch {
    use super::Fault;

    /// Returns false, because this build has no fault injection.
    #[inline]
    pub const fn is(_which: Fault) -> bool {
        false
    }

    /// Returns false, because this build has no fault injection.
    #[inline]
    pub const fn every(_times: u64, _which: Fault) -> bool {
        false
    }
}

pub use switch::*;
