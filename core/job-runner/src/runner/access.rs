//! Decides who may see and change a job. A job belongs to its team, and in the default team to the
//! user that it runs as.
//!
//! The handler of a request receives only [`Guarded`], never [`Jobs`](super::Jobs):
//!
//! ```text
//!   lookups ──► what the caller may see
//!   edits ──► Request ──► change (definitions before and after) ──► judge ──► Permit ──► Jobs
//! ```

mod administrators;
mod change;
mod drains;
mod edits;
mod forbidden;
mod growth;
mod guarded;
mod host_paths;
mod judge;
mod lookups;
mod retries;

use caprock_jobs::spec::slurm::ENVIRONMENT_PREFIX;
use caprock_registry::Registry;

pub use super::view::Census;
pub use edits::Edit;
pub use forbidden::{Forbidden, Rejection};
pub use guarded::Guarded;
pub use judge::Judge;
pub use lookups::{Forecast, SecretUses, Usage, Visible};

/// Returns whether a principal has stored this environment, and so may start tasks with it.
pub fn owns_environment(registry: &Registry, name: &str, principal: &str) -> bool {
    let record = registry.secret(name);
    name.starts_with(ENVIRONMENT_PREFIX) && record.is_some_and(|it| it.principal == principal)
}
