//! Keeps services from taking each other's routes, and publishes the routes in the log.

use std::collections::BTreeMap;

use caprock_jobs::JobId;
use caprock_jobs::record::Key;
use caprock_jobs::routes::Published;
use caprock_jobs::spec::{Route, Spec};
use caprock_model::team::Teams;

use super::Services;
use crate::job::{Job, Phase};
use crate::runner::requests::assignments::check_assignments;
use crate::runner::{Changed, JobTable, Refusal};

impl Services {
    /// Returns the routes of a service as they are stored.
    pub fn routes_of(&self, id: JobId) -> Option<&Published> {
        self.routes.get(&id)
    }

    pub fn load_routes(&mut self, id: JobId, routes: Published) {
        self.routes.insert(id, routes);
    }

    /// Updates the published routes of the jobs whose records have changed.
    pub fn publish_routes(&mut self, jobs: &JobTable, changed: &mut Changed) {
        let keys = changed.range(Key::Job(JobId::MIN)..=Key::Job(JobId::MAX));
        let ids = keys.filter_map(|key| match key {
            Key::Job(id) => Some(*id),
            _ => None,
        });
        for id in ids.collect::<Vec<_>>() {
            let routes = jobs.get(&id).and_then(published_routes);
            if routes.as_ref() != self.routes.get(&id) {
                match routes {
                    Some(routes) => self.routes.insert(id, routes),
                    None => self.routes.remove(&id),
                };
                changed.insert(Key::Routes(id));
            }
        }
    }

    /// Rejects a route that another service has, or that overlaps with a route of another owner:
    /// another team, or in the default team another user. A service holds the routes of every
    /// version that it may still run.
    pub fn check_routes(
        &self,
        jobs: &JobTable,
        teams: &Teams,
        specs: &[Spec],
    ) -> Result<(), Refusal> {
        specs
            .iter()
            .try_for_each(|it| check_assignments(it, teams))?;
        if specs.iter().all(|spec| spec.routes().is_empty()) {
            return Ok(());
        }
        let submitted: BTreeMap<String, &Spec> =
            specs.iter().map(|it| (it.qualified_name(), it)).collect();
        // A change that replaces no instance releases the old routes immediately.
        let is_released = |job: &Job| {
            let new = submitted
                .get(&job.spec.qualified_name())
                .filter(|_| job.fallback.is_none());
            new.is_some_and(|new| new.awaited().next().is_none() && job.spec.has_same_tasks(new))
        };
        let services = self.all(jobs);
        let services = services.filter(|job| job.is_updatable() && !is_released(job));
        let existing = services.flat_map(Job::specs).map(|spec| (&**spec, false));
        let mut held: BTreeMap<_, Vec<(&Route, &Spec)>> = BTreeMap::new();
        for (spec, is_new) in existing.chain(specs.iter().map(|spec| (spec, true))) {
            for route in spec.routes() {
                let others = held.entry((route.tcp, &route.host)).or_default();
                if is_new {
                    // Services that have moved to different teams keep the routes that they had.
                    let before = jobs.spec_replaced_by(spec);
                    let is_kept = before.is_some_and(|it| it.routes().contains(route));
                    let mut rivals = others
                        .iter()
                        .filter(|it| !is_kept || it.1.team() == spec.team());
                    rivals.try_for_each(|other| check_pair((route, spec), *other))?;
                }
                others.push((route, spec));
            }
        }
        Ok(())
    }
}

fn check_pair(
    (route, spec): (&Route, &Spec),
    (held, holder): (&Route, &Spec),
) -> Result<(), Refusal> {
    let is_same_team = spec.team() == holder.team();
    // The caller may not be allowed to see the service of another owner, so it is not named.
    let cause = if is_same_team && spec.name == holder.name {
        return Ok(());
    } else if !is_same_team && route.overlaps(held) {
        "overlaps with a route of another team's service".to_owned()
    } else if spec.team().is_none() && spec.user != holder.user && route.overlaps(held) {
        "overlaps with a route of another user's service".to_owned()
    } else if route.matched() == held.matched() {
        format!("belongs to the service '{}'", holder.name)
    } else {
        return Ok(());
    };
    Err(Refusal::Conflict(format!(
        "job '{}': the route '{route}' {cause}: choose another host, path or port",
        spec.name
    )))
}

pub(crate) fn published_routes(job: &Job) -> Option<Published> {
    let has_routes = job.specs().any(|spec| !spec.routes().is_empty());
    (has_routes && job.phase == Phase::Active).then(|| Published {
        name: job.spec.name.clone(),
        team: job.spec.team().map(str::to_owned),
        former_team: (job.history.values().map(|version| version.spec.team()))
            .rfind(|it| *it != job.spec.team())
            .map(|it| it.unwrap_or(caprock_model::team::DEFAULT).to_owned()),
        user: job.spec.user.clone(),
        version: job.version,
        routes: job.spec.routes().to_vec(),
        previous: job.fallback.as_ref().map(|old| old.spec.routes().to_vec()),
    })
}
