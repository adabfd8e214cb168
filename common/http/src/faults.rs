//! The faults that tests can inject into this crate.

pub(crate) use caprock_model::faults::is;

caprock_model::declare_faults! {
    // Unit tests and end-to-end tests (script/chaos/broken-promises) detect the following faults.

    /// A body that cannot be read makes the handler panic.
    PanicOnBadInput,
}
