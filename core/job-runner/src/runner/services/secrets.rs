//! Finds the instances of services that still have an earlier value of a secret.
//!
//! A task gets its secrets once, when it starts. A label of each instance names the values that
//! were current at its launch, so any leader can compare them with the present ones.

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::spec::Spec;
use caprock_model::Millis;
use caprock_proto::caprock::registry::SecretRecord;
use caprock_registry::Secrets;

use crate::job::{Job, Live};
use crate::runner::clock::Clock;

/// The cluster's secrets, of which only the versions matter here.
#[derive(Clone, Debug, Default)]
pub(crate) struct SecretVersions(Secrets);

impl SecretVersions {
    pub fn set(&mut self, secrets: &Secrets) {
        self.0 = secrets.clone();
    }

    /// Identifies the present values of a service's secrets.
    pub fn stamps(&self, spec: &Spec) -> Vec<String> {
        if spec.service.is_none() {
            return Vec::new();
        }
        Vec::from_iter(self.used_by(spec).map(|(name, it)| stamp(name, it)))
    }

    /// Counts the instances that have an earlier value, by the name of the secret. Those that an
    /// update is going to replace do not count.
    pub fn outdated<'a>(&'a self, job: &'a Job, clock: &Clock) -> BTreeMap<&'a str, usize> {
        if !job.is_service() || job.pending.is_some() {
            return BTreeMap::new();
        }
        let is_outdated = |task: &Live, name: &str, secret: &SecretRecord| match &*task.secrets {
            // An earlier release has launched the task.
            [] => clock.wall_time(task.launched_at) < Millis(secret.updated_ms),
            stamps => !stamps.contains(&stamp(name, secret)),
        };
        let counts = self.used_by(&job.spec).map(|(name, secret)| {
            let tasks = job.live().filter(|task| task.killed.is_none());
            let tasks = tasks.filter(|task| task.version == job.version);
            (
                name,
                tasks.filter(|it| is_outdated(it, name, secret)).count(),
            )
        });
        counts.filter(|(_, count)| *count > 0).collect()
    }

    /// Describes [`SecretVersions::outdated`] for users.
    pub fn notes(&self, job: &Job, clock: &Clock) -> Vec<String> {
        let note = |(name, count): (&str, usize)| {
            let instances = match count {
                1 => "1 instance still has".to_owned(),
                _ => format!("{count} instances still have"),
            };
            format!(
                "the secret '{name}' has changed, and {instances} an earlier value: run 'caprock \
                 job restart {}'",
                job.spec.qualified_name()
            )
        };
        self.outdated(job, clock).into_iter().map(note).collect()
    }

    /// Returns the existing secrets that a running task keeps. The login for its image is not one.
    fn used_by<'a>(&'a self, spec: &'a Spec) -> impl Iterator<Item = (&'a str, &'a SecretRecord)> {
        let kept = spec.secret_names().filter(|it| it.0 != "image_secret");
        let names: BTreeSet<&str> = kept.map(|(_, name)| name).collect();
        let found =
            move |name: &'a str| Some((name, self.0.get(spec.qualified_secret(name).as_str())?));
        names.into_iter().filter_map(found)
    }
}

/// Identifies a value. Versions start again after a deletion, so the time is a part of it.
fn stamp(name: &str, secret: &SecretRecord) -> String {
    format!("{name}={}-{:x}", secret.version, secret.updated_ms)
}
