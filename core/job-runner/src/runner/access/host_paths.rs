//! Lets the members of a team without root mount the directories that agents list.
//!
//! Such an agent has an attribute for each directory, and the job gets a constraint on it. The job
//! therefore never runs on an agent that has not listed the directory, whichever master places it.
//! Paths below the directory are excluded: a member could replace one with a link, and mounting it
//! would bypass the permissions of the directories above it.

use std::path::Path;

use caprock_jobs::spec::Spec;
use caprock_model::attribute;

use super::{Forbidden, Judge};
use crate::runner::Jobs;

fn constraint_for(path: &str) -> Option<String> {
    let listed = attribute::of_host_path(path)?;
    Some(format!(
        "{} == {}",
        listed.name,
        attribute::text_of(&listed)?
    ))
}

fn is_listed(jobs: &Jobs, path: &str) -> bool {
    attribute::of_host_path(path).is_some_and(|listed| {
        jobs.hosts
            .iter()
            .any(|it| it.stock.info.attributes.contains(&listed))
    })
}

impl Judge<'_> {
    /// Returns the job's host paths, unless the caller may mount any path.
    fn restricted_paths<'s>(&self, spec: &'s Spec) -> Vec<&'s str> {
        let paths = spec.volumes.iter().filter_map(|it| it.host_path.as_deref());
        paths
            .filter(|_| !self.rights.may_reach_host(spec.owner()))
            .collect()
    }

    /// Adds the constraints without which the caller may not use the job's host paths.
    pub fn constrain_host_paths(&self, spec: &mut Spec) {
        let needed = self
            .restricted_paths(spec)
            .into_iter()
            .filter_map(constraint_for);
        for constraint in Vec::from_iter(needed) {
            if !spec.constraints.contains(&constraint) {
                spec.constraints.push(constraint);
            }
        }
    }

    pub(super) fn check_host_paths(&self, jobs: &Jobs, spec: &Spec) -> Result<(), Forbidden> {
        // A new leader does not know the agents yet. The constraint alone is safe.
        let is_allowed = |path: &str| {
            constraint_for(path).is_some_and(|it| spec.constraints.contains(&it))
                && (is_listed(jobs, path) || !jobs.hosts.are_known)
        };
        let Some(path) = self
            .restricted_paths(spec)
            .into_iter()
            .find(|it| !is_allowed(it))
        else {
            return Ok(());
        };
        // The limit keeps a long path from costing a pass over the agents for each component.
        let above = Path::new(path).ancestors().skip(1).take(8);
        Err(
            match above
                .filter_map(Path::to_str)
                .find(|it| is_listed(jobs, it))
            {
                Some(listed) => Forbidden::BelowHostPath(listed.to_owned()),
                None => Forbidden::HostPath,
            },
        )
    }
}
