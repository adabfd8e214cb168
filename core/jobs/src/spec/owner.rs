//! The owner of a job, as the access rules see it.

use caprock_access::Owner;

use super::Spec;

impl Spec {
    /// Returns the team and the user by which the ACLs decide about this job.
    pub fn owner(&self) -> Owner<'_> {
        let (team, user) = (self.team(), self.user.as_str());
        Owner { team, user }
    }
}
