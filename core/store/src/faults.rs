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

    // The simulator of the store alone (chaos/sim/src/store_alone) detects the following faults.

    /// A chunk is read without a check of its digest.
    ServeUnverified,
    /// An upload relies on the files that a master has, without reading them.
    TrustFiles,
    /// A master confirms its files from its ledger, without looking at the disk.
    TrustLedger,
    /// Each chunk is admitted alone, without a promise for its tree.
    AdmitParts,
    /// An upload that has stopped keeps its room from others.
    KeepPromises,
    /// Chunks that nothing needs do not give way.
    KeepSpareChunks,
    /// A tree is committed only if the leader has room for it.
    LeaderMustStore,
    /// The leader vouches for an object that it has only seen in a listing.
    VouchForListedObjects,
    /// An object is written again under a name that was used before.
    ReuseObjectNames,
}
