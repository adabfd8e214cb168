//! The faults that tests can inject into this crate.

pub(crate) use caprock_model::faults::is;

caprock_model::declare_faults! {
    // Simulated clusters (chaos/sim) detect the following faults.

    /// Jobs in a subrole cannot use the guarantee of their top-level role.
    IgnoreParentGuarantee,
    /// No offer is rescinded for a job.
    NeverRescind,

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
}
