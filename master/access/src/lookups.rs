//! The secrets, teams, frameworks and clients that a caller may see.

use caprock_auth::acl::Action;
use caprock_model::team::{self, Team};
use caprock_proto::caprock::registry::SecretRecord;
use caprock_registry::{Framework, Registry};

use crate::{Caller, owners};

impl Caller {
    /// Returns the secrets that the caller may use or manage. The environments of scripts are not
    /// among them.
    pub fn secrets<'a>(&'a self, registry: &'a Registry) -> impl Iterator<Item = &'a SecretRecord> {
        caprock_master_state::secret_names::named(registry).filter(|it| self.sees_secret(&it.name))
    }

    /// Returns the teams that the caller may see, without the default team.
    pub fn visible_teams(&self) -> impl Iterator<Item = &Team> {
        let teams = self.teams().iter();
        teams.filter(|it| it.name != team::DEFAULT && self.sees_team(it))
    }

    /// Returns whether the caller sees a framework as a whole, such as its metrics. The state also
    /// shows the job runner to those who see only some of its tasks.
    pub fn sees_framework(&self, framework: &Framework) -> bool {
        self.allows_on(Action::ViewFrameworks, owners::of_framework(framework))
    }

    /// Returns whether the caller sees the address and the load of a client with this principal.
    pub fn sees_client(&self, principal: Option<&str>) -> bool {
        (principal.is_some() && principal == self.principal())
            || self.allows(Action::GetEndpoints, Some("/clients"))
    }

    /// Returns whether the caller sees the principal of some frameworks. The state shows it too.
    pub fn sees_framework_principal(&self, principal: &str) -> bool {
        self.sees_client(Some(principal)) || self.sees_everything()
    }
}
