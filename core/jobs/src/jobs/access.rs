//! Decides who may see and change a job. A job belongs to its team, and in the default team to the
//! user that it runs as.
//!
//! The handler of a request receives only [`Guarded`], never [`Jobs`](super::Jobs):
//!
//! ```text
//!   lookups ──► what the caller may see
//!   edits ──► Request ──► change (definitions before and after) ──► judge ──► Permit ──► Jobs
//! ```

mod change;
mod drains;
mod edits;
mod forbidden;
mod guarded;
mod host_paths;
mod judge;
mod lookups;

use caprock_access::Owner;
use caprock_registry::Registry;

use crate::slurm::ENVIRONMENT_PREFIX;
use crate::spec::Spec;
pub use edits::Edit;
pub use forbidden::{Forbidden, Rejection};
pub use guarded::Guarded;
pub use judge::Judge;
pub use lookups::{Forecast, SecretUses, Usage, Visible};

impl Spec {
    /// Returns the team and the user by which the ACLs decide about this job.
    pub fn owner(&self) -> Owner<'_> {
        let (team, user) = (self.team(), self.user.as_str());
        Owner { team, user }
    }
}

/// Returns whether a principal has stored this environment, and so may start tasks with it.
pub fn owns_environment(registry: &Registry, name: &str, principal: &str) -> bool {
    let record = registry.secret(name);
    name.starts_with(ENVIRONMENT_PREFIX) && record.is_some_and(|it| it.principal == principal)
}
