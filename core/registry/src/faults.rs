//! The faults that tests can inject into this crate.

pub(crate) use caprock_model::faults::{every, is};

caprock_model::declare_faults! {
    // Simulated clusters (chaos/sim) detect the following faults.

    /// A member occasionally skips a log entry.
    SkipEntries,
    /// An agent that is gone keeps its certificates.
    KeepCertificates,
}
