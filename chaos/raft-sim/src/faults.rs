//! The faults that tests can inject into this crate.

pub(crate) use caprock_model::faults::is;

caprock_model::declare_faults! {
    // The Raft simulator (chaos/raft-sim) detects the following faults.

    /// A repeated command is not recognised. The state machine above the log implements this fault.
    KeysForgotten,
}
