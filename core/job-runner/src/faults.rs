//! The faults that tests can inject into this crate.

pub(crate) use caprock_model::faults::is;

caprock_model::declare_faults! {
    // Simulated clusters (chaos/sim) detect the following faults.

    /// Launches are resent, and the agent does not detect the duplicates.
    LaunchAgain,
    /// An instance of a service does not return to the agent that has its volumes.
    ForgetVolumeBindings,
    /// The record of an accepted job is not written.
    ForgetJobs,
    /// A repeated submission is accepted as a new one.
    SubmitAgain,
    /// A job starts without waiting for its dependencies.
    IgnoreDependencies,
    /// A job starts tasks although its user holds it.
    IgnoreHolds,
    /// A task starts on an agent that its constraints exclude.
    IgnoreConstraints,
    /// The first attempt of a batch task is retried although it has succeeded.
    RepeatSuccesses,
    /// A failed batch task counts as successful.
    HideFailures,
    /// An update stops an instance before its replacement starts.
    StopBeforeReplacing,
    /// The successor of an instance with `stop_first` starts beside it.
    OverlapWriters,
    /// A single writer is replaced when its agent has been silent for the usual time.
    GiveUpWriters,
    /// An update stops all instances at once.
    IgnoreParallel,
    /// An update does not wait for promotion.
    SkipCanaries,
    /// An update is rolled back as soon as it has to wait for an instance.
    RollBackEarly,
    /// The resources of an instance are free for others as soon as its task has ended.
    ForgetPlaces,
    /// An update may exceed the limit of its role, as a drain does.
    UpdateBeyondLimit,
    /// The surplus instances of a service keep running.
    KeepSurplus,
    /// The job runner does not tell the leader that it no longer needs what it has booked.
    KeepAgents,
    /// The quota of a gang has to cover all that is unused on its agents.
    ChargeWholeAgents,
    /// A gang runs again although all of its tasks have succeeded.
    RepeatGangs,
    /// The job runner waits for the tasks of a claim that the leader has refused.
    IgnoreRefusedClaims,
    /// No offer is rescinded for a job, however long it has waited.
    NeverRescind,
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
    /// Tasks are evicted for a role that has reached its guarantee, from any other role.
    ReclaimBeyondGuarantee,
    /// A task succeeds before its results are stored.
    SucceedUnsaved,
    /// Results never expire.
    KeepResults,
    /// Results expire although an unfinished job reads them.
    ExpireReadResults,
    /// A task gets the results of only the first task of each input.
    OmitInputs,
    /// An interrupted attempt replaces its checkpoint with fewer files.
    ReplaceCheckpoints,
    /// The runs of a schedule read the first run of another one instead of the newest.
    ReadFirstRun,
    /// The files of a version give way although an update in progress may return to it.
    ReleaseFallbacks,
    /// A task that its agent has returned counts as an attempt.
    CountReturns,

    // The simulation of backfill (tests/runner/backfill) detects the following faults.

    /// A job starts although it delays one that has booked the room.
    IgnoreBookings,
    /// No job passes a booking, however soon it ends.
    NeverBackfill,
    /// A job starts although it would run into a maintenance window.
    IgnoreMaintenance,
    /// A service grows without the rights of a submission.
    GrowUnchecked,
}
