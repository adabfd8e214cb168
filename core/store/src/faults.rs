//! The faults that tests can inject into this crate.

pub(crate) use caprock_model::faults::is;

caprock_model::declare_faults! {
    // Simulated clusters (chaos/sim) detect the following faults.

    /// A tree is recorded as soon as one master has it.
    MinorityHolds,
    /// A master that has confirmed a tree does not wait for its record.
    DropHolds,
    /// Every chunk is admitted.
    IgnoreStoreLimit,
    /// The chunks of an upload that is never committed stay.
    KeepAbandonedChunks,
}
