//! What a user should know about a submission that is valid, but may not do what it says.

use std::collections::BTreeSet;

use caprock_jobs::spec::{Awaited, Spec};
use caprock_jobs::{Problem, check};
use caprock_model::team::{self, Teams};

use super::private_locks;
use crate::runner::{JobTable, OwnJobs};

/// The jobs of a sweep repeat one mistake, so a response names only the first ones.
const WARNINGS_MAX: usize = 10;

impl JobTable {
    /// Returns the warnings about each job of a submission that has not been applied yet.
    pub(crate) fn warnings(&self, specs: &[Spec], teams: &Teams) -> Vec<Vec<Problem>> {
        let services = specs.iter().filter(|spec| spec.service.is_some());
        let services: BTreeSet<String> = services.map(Spec::qualified_name).collect();
        let of_job = |spec: &Spec| {
            let mut found = check::warnings(spec);
            found.extend(self.change_of_user(spec));
            found.extend(self.second_writer(spec));
            found.extend(self.wait_for_cancellation(spec, &services));
            let confinement = teams.confinement(spec.team());
            found.extend(private_locks::warning(spec, confinement));
            found
        };
        specs.iter().map(of_job).collect()
    }

    /// Returns the first warnings about a submission as one text.
    pub(crate) fn warning(&self, specs: &[Spec], teams: &Teams) -> Option<String> {
        let all = specs.iter().zip(self.warnings(specs, teams));
        let all = all.flat_map(|(spec, found)| found.into_iter().map(move |it| (&spec.name, it)));
        let texts = all.map(|(name, problem)| format!("job '{name}': {problem}"));
        let texts = Vec::from_iter(texts.take(WARNINGS_MAX));
        (!texts.is_empty()).then(|| texts.join("; "))
    }

    fn change_of_user(&self, spec: &Spec) -> Option<Problem> {
        let old = spec
            .service
            .as_ref()
            .and_then(|_| self.spec_replaced_by(spec))?;
        let (before, after) = (&old.user, &spec.user);
        (before != after && old.is_stateful() && spec.is_stateful()).then(|| Problem {
            field: "user",
            text: format!(
                "it changes from '{before}' to '{after}', who may be unable to use the files in \
                 the volumes: set 'user: {before}' to keep it"
            ),
        })
    }

    fn second_writer(&self, spec: &Spec) -> Option<Problem> {
        let task = self
            .updatable_named(&spec.qualified_name())?
            .silent_writer()?;
        (!spec.waits_for_agents()).then(|| Problem {
            field: if spec.is_single_writer() {
                "lost_after"
            } else {
                "service"
            },
            text: format!(
                "task {} may still run on an agent without contact, and this change lets a second \
                 copy start: make sure that its machine is off",
                task.task
            ),
        })
    }

    fn wait_for_cancellation(&self, spec: &Spec, services: &BTreeSet<String>) -> Option<Problem> {
        let is_service = |name: &str| {
            let existing = self.find_awaited(spec, name, &OwnJobs::default());
            services.contains(&team::resolve(name, spec.team()))
                || existing.is_some_and(|job| job.is_service() && job.is_updatable())
        };
        let (name, _) = spec.awaited().find(|(name, awaited)| {
            matches!(awaited, Awaited::Any | Awaited::Failure) && is_service(name)
        })?;
        Some(Problem {
            field: "after",
            text: format!(
                "'{name}' is a service, so the job waits until that is cancelled: write 'after: \
                 {name}' to wait until it is ready"
            ),
        })
    }
}
