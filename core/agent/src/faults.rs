//! The faults that tests can inject into this crate.

pub(crate) use caprock_model::faults::is;

caprock_model::declare_faults! {
    // Simulated clusters (chaos/sim) detect the following faults.

    /// A task succeeds before its results are stored.
    SucceedUnsaved,
    /// Launches are resent, and the agent does not detect the duplicates.
    LaunchAgain,
    /// A launch whose record was lost in a reboot is started again.
    RelaunchAfterReboot,
    /// The agent accepts orders from leaders of earlier terms.
    ObeyTheDeposed,
    /// The agent stays attached to a leader that has resumed in the same term.
    IgnoreResumptions,
    /// The agent keeps resending acknowledged updates.
    RepeatUpdates,
    /// The agent never resends an update.
    TellOnce,
    /// An agent evicts a container that has no revocable resources.
    EvictOwners,
    /// An agent that lacks resources evicts all revocable containers.
    EvictAllBorrowers,
    /// An agent does not evict revocable containers when the owners need the resources.
    KeepBorrowers,
    /// A container that has waited for evicted ones is not started when they have exited.
    DelayOwners,
    /// An agent that gets a new ID leaves its reservations and volumes behind.
    ForgetVolumes,
    /// The tasks of a list do not wait for each other.
    StartListsAtOnce,
    /// A list continues after its time is up.
    ProlongLists,
    /// A task that was returned stays in its list.
    KeepReturnedTasks,
    /// The tasks that may have started just before a power loss are returned.
    ReturnAfterReboot,
    /// Of the pending updates of a job's task that has ended, only the last is sent.
    SendOnlyEnds,

    // Unit tests and end-to-end tests (script/chaos/broken-promises) detect the following faults.

    /// Agents compare terms but ignore epochs.
    IgnoreEpochs,
    /// An agent kills its recovered containers at startup.
    KillWhatWasRecovered,
}
