//! The faults that tests can inject into this crate.

pub(crate) use caprock_model::faults::is;

caprock_model::declare_faults! {
    // Simulated clusters (chaos/sim) detect the following faults.

    /// ACCEPT is answered with success although the log refused the launch.
    LoseLaunches,
    /// Launches are resent, and the agent does not detect the duplicates.
    LaunchAgain,
    /// Resources in use by tasks are also offered.
    OfferWhatIsUsed,
    /// Resources offered to one framework are also offered to others.
    OfferTwice,
    /// Reconciliation reports a task as lost while it is waiting for its agent.
    LieInReconciliation,
    /// A framework is removed as soon as it disconnects.
    RemoveAtOnce,
    /// A framework that never comes back is never removed.
    RemoveNever,
    /// The reconnect grace is 30 seconds, which is less than clients need to notice a silence.
    ShortenGrace,
    /// The numbers of SUBSCRIBE attempts are ignored.
    IgnoreAttempts,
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
    /// A resumed stream does not receive the events that it missed.
    SkipCatchUp,
    /// An agent is offered although it has reported a condition.
    OfferUnhealthy,
    /// Maintenance removes an agent while it still runs tasks of jobs.
    ShutDownAtOnce,
    /// The launch of a job is committed for an agent that has not answered recently.
    LaunchUnasked,
    /// A leader that has resumed in the same term accepts a report from before the gap.
    TrustEarlierReports,

    // Unit tests and end-to-end tests (script/chaos/broken-promises) detect the following faults.

    /// Reconciliation waits for the agents.
    ReconcileWhenAgentsAreBack,
    /// A new leader forgets drains.
    ForgetDrains,
    /// Agents are marked unreachable even when very many are missing at once.
    GiveUpMasses,
    /// A returning agent is not sent the orders that it missed.
    DropLostOrders,
}
