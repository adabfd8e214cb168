//! The deliberate faults of the modelled log. Each violates an assumption about the real store, to
//! show that the oracles notice the consequences.

pub(crate) use caprock_model::faults::is;

caprock_model::declare_faults! {
    /// A leader resumes before the entries that were in flight are applied.
    ResumeEarly,
}
