//! The table of features: what each revision above the oldest supported one has added.
//!
//! A leader uses a feature only when the cluster has its revision. Until then, it writes what the
//! previous release wrote. Applying an entry never depends on the revision: a field of the entry
//! selects any new behaviour, and [`to_revision`](crate::to_revision) removes that field.

/// The newest revision of the log that this build supports.
pub const REVISION: u32 = 13;

/// The floor: the oldest revision that this build writes, which is the newest one of
/// [the previous release](caprock_model::release::PREVIOUS). A leader commits it before it serves.
/// Entries and snapshots of every older revision are still read.
pub const OLDEST_REVISION: u32 = 12;

macro_rules! features {
    ($($revision:literal => { $($(#[$doc:meta])+ $name:ident,)+ })*) => {
        /// An addition to what masters store, or a change in how they apply it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($($(#[$doc])+ $name,)+)*
        }

        impl Feature {
            /// Returns the first revision that has this feature.
            pub const fn revision(self) -> u32 {
                match self {
                    $($(Self::$name)|+ => $revision,)*
                }
            }
        }

        // Every cluster has the features of the oldest revision, so their rows and checks must go.
        $(const _: () = assert!(OLDEST_REVISION < $revision && $revision < REVISION + 1);)*
    };
}

impl Feature {
    /// Returns whether a cluster at this revision may use the feature.
    pub const fn is_in(self, revision: u32) -> bool {
        self.revision() <= revision
    }
}

features! {
    13 => {
        /// The usage totals have the memory that tasks have used on their GPUs.
        GpuMemory,
        /// The store keeps small chunks in packs, and a member holds several trees in one call.
        StorePacks,
        /// The names of objects in a bucket end with a stamp, so that none is used twice.
        StampedObjects,
        /// `store-credentials` may have `instance_role`, `virtual_hosts` and `versioned`.
        BucketOptions,
        /// The certificate that renews a login names that login.
        LoginRenewals,
        /// The membership records that a voter has stopped in order, and offers its vote.
        VoteOffers,
        /// The name of a workspace may have a second digest, that of its content without times.
        WorkspaceTimes,
        /// The record of a tree says whether an update has released it.
        ReplacedTrees,
        /// A result has its number of files, and the checkpoint that it has not replaced.
        FileCounts,
        /// The inputs of a schedule may be schedules, and one with results records its last run.
        FollowedSchedules,
        /// `spare-delay` is a setting of the cluster.
        SpareDelaySetting,
    }
}
