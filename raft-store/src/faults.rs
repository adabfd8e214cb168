//! The faults that tests can inject into this crate.

pub(crate) use caprock_model::faults::is;

caprock_model::declare_faults! {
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
    /// A leader's lease outlasts the time for which its followers guarantee not to vote.
    GuaranteeIgnored,
    /// A member follows a leader that contradicts a committed entry.
    ContradictionIgnored,
    /// A timeout limits the duration of a transfer of entries instead of the lack of progress.
    TransferDeadline,
    /// Bulk data is sent as fast as possible, so that heartbeats queue behind it.
    BulkUnpaced,
    /// A member whose state differs keeps running.
    DifferenceIgnored,
    /// A damaged snapshot is not replaced.
    DamagedSnapshotKept,
    /// A leader resumes in its term before the entries that were in flight are applied.
    ResumedEarly,
    /// A proposal of a leadership that has ended enters the log during the next one.
    EndedLeadershipWrites,

    // Unit tests and end-to-end tests (script/chaos/broken-promises) detect the following faults.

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
}
