//! Finds the settings whose default could cut off an agent or a framework that has tasks. The
//! registry does not record how each of them was admitted, so a doubt counts as use.

use std::collections::BTreeSet;

use caprock_model::Millis;
use caprock_proto::caprock::registry::IdentityRole;

use crate::{Framework, Registry};

impl Registry {
    /// Returns the names of those settings. `now` is the wall-clock time.
    pub fn settings_in_use(&self, now: Millis) -> Vec<&'static str> {
        let is_busy = |it: &Framework| {
            !it.is_job_runner && (!it.tasks.is_empty() || !it.unreachable_tasks.is_empty())
        };
        let frameworks = Vec::from_iter(self.frameworks().filter(|it| is_busy(it)));
        let has_framework = !frameworks.is_empty();
        let has_principal = frameworks.iter().any(|it| it.info.principal.is_some());
        let agents = Vec::from_iter(self.agents().filter(|it| !it.tasks.is_empty()));
        let has_mesos_agent = agents.iter().any(|it| it.is_mesos());
        let valid = self.pki().certificates().filter(|it| {
            it.role() == IdentityRole::Agent && it.revoked_ms.is_none() && it.ends_ms > now.0
        });
        let certified: BTreeSet<&str> = valid.map(|it| it.id.as_str()).collect();
        let lacks_certificate = agents.iter().any(|it| !certified.contains(it.id.as_str()));
        let needs_opening = has_framework || has_mesos_agent || lacks_certificate;
        let settings = [
            ("acls", has_framework),
            ("authenticate-agents", has_mesos_agent),
            ("credentials", has_principal || has_mesos_agent),
            ("oidc", has_principal),
            ("open", needs_opening),
            ("plaintext-mesos-agents", has_mesos_agent),
            ("tls-extra-names", !agents.is_empty()),
        ];
        let used = settings.into_iter().filter(|(_, is_used)| *is_used);
        used.map(|(name, _)| name).collect()
    }
}
