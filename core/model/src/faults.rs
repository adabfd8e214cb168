//! Injectable faults, each placed where the code upholds a guarantee. Simulators and tests use them
//! to prove that they detect a violation.
//!
//! Each crate declares its own faults in `faults.rs`, so that a new one recompiles no other crate.
//! They are selected by name, and a fault that spans several crates has the same name in each.
//!
//! In a development build, `set` enables a fault in one thread. Release builds have no faults. The
//! feature `fault-injection` adds them to any build, and lets the environment variable
//! `CAPROCK_FAULT` enable one in a whole process, so that real clusters can be tested too.

mod switch;

pub use switch::set;

/// Whether this build has injectable faults.
pub const ARE_BUILT: bool = cfg!(any(debug_assertions, feature = "fault-injection"));

/// The faults of one crate.
pub trait Injectable: Copy {
    /// The names of all of them.
    const NAMES: &[&str];

    /// Returns the name that selects this fault.
    fn name(self) -> &'static str;
}

/// Declares the enum `Fault` with these variants.
#[macro_export]
macro_rules! declare_faults {
    ($($(#[$attribute:meta])* $name:ident,)*) => {
        /// A fault that tests can inject.
        #[derive(Debug, Clone, Copy)]
        pub enum Fault {
            $($(#[$attribute])* $name,)*
        }

        impl $crate::faults::Injectable for Fault {
            const NAMES: &[&str] = &[$(stringify!($name),)*];

            fn name(self) -> &'static str {
                Self::NAMES[self as usize]
            }
        }
    };
}

/// Returns whether this fault is enabled in this thread, or in the whole process.
#[inline]
pub fn is(which: impl Injectable) -> bool {
    ARE_BUILT && switch::is(which.name())
}

/// Returns true on every `times`-th call while this fault is enabled.
#[inline]
pub fn every(times: u64, which: impl Injectable) -> bool {
    ARE_BUILT && switch::count().is_multiple_of(times) && is(which)
}

declare_faults! {
    // Simulated clusters (chaos/sim) detect the following faults.

    /// Oversized statuses are passed on unchanged.
    KeepHugeStatuses,
    /// New work is accepted although the state has reached its quota.
    IgnoreStateQuota,
    /// Every owner is refused as soon as all together have filled the quota of the state.
    WithholdReserve,
    /// The description of a framework or an agent may have any size.
    KeepHugeInfos,
}
