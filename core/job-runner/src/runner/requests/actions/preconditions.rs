//! Compare-and-set: the revision of a job's definition, and the requests that depend on it.
//!
//! A revision is a digest of what users can change, so no code can forget to update it, and every
//! leader computes the same. The version of a service would not do: scaling keeps it, and a
//! rollback returns to an earlier one. The state of tasks is no part of it, so that a restart of an
//! instance does not fail a write.

use caprock_jobs::JobId;
use caprock_jobs::api::{Precondition, Unmet};
use caprock_jobs::record::Stored;
use caprock_jobs::spec::Spec;
use caprock_registry::request_digest;

use crate::job::{Job, Phase};
use crate::runner::{JobTable, Jobs};

/// Checks preconditions against the jobs.
pub(crate) struct Preconditions<'a> {
    jobs: &'a JobTable,
}

impl Jobs {
    pub(crate) fn preconditions(&self) -> Preconditions<'_> {
        Preconditions { jobs: &self.jobs }
    }
}

impl Preconditions<'_> {
    /// Returns the revision of a job, if it exists.
    pub fn revision(&self, id: JobId) -> Option<String> {
        self.jobs.get(&id).map(revision)
    }

    /// Returns the revision of what the submission of a service or a schedule would replace. An
    /// unused name has a revision too, so that one condition covers new and updated jobs.
    pub fn revision_replaced_by(&self, spec: &Spec) -> Option<String> {
        if spec.is_batch() {
            return None;
        }
        let job = self.jobs.updatable_named(&spec.qualified_name());
        Some(job.map_or_else(|| revision_of_unused_name(spec), revision))
    }

    /// Checks the precondition of an action or a cancellation. It holds for the retry of an action
    /// with this idempotency key, whose first attempt has changed the revision.
    ///
    /// # Errors
    /// See [`Unmet`].
    pub fn check_change(&self, id: JobId, wanted: &Precondition, key: &str) -> Result<(), Unmet> {
        match wanted {
            Precondition::None => Ok(()),
            _ if self.has_acted(key) => Ok(()),
            Precondition::Exists => Ok(()),
            Precondition::Absent => Err(Unmet::Exists(id)),
            Precondition::Revision(any) => {
                let holds = self.revision(id).is_some_and(|it| any.contains(&it));
                holds.then_some(()).ok_or(Unmet::Changed(id))
            }
        }
    }

    /// Checks a precondition for each service and schedule of a submission. Batch jobs are always
    /// new, and may accompany them.
    ///
    /// # Errors
    /// See [`Unmet`].
    pub fn check_submission(&self, specs: &[Spec], wanted: &Precondition) -> Result<(), Unmet> {
        if *wanted == Precondition::None {
            return Ok(());
        }
        let is_lasting = |spec: &&Spec| spec.service.is_some() || spec.schedule.is_some();
        let has_only_batch = !specs.iter().any(|spec| is_lasting(&spec));
        let mut checked = specs.iter().filter(|it| has_only_batch || is_lasting(it));
        checked.try_for_each(
            |spec| match self.jobs.updatable_named(&spec.qualified_name()) {
                Some(job) => self.check_change(job.id, wanted, ""),
                None => match wanted {
                    Precondition::Absent => Ok(()),
                    Precondition::Revision(any) if any.contains(&revision_of_unused_name(spec)) => {
                        Ok(())
                    }
                    _ => Err(Unmet::Missing(spec.name.clone())),
                },
            },
        )
    }

    /// Returns whether a job was last submitted with this idempotency key.
    pub fn has_submitted(&self, key: &str) -> bool {
        !key.is_empty() && self.jobs.with_key(key).next().is_some()
    }

    /// Returns whether the last action on a job had this idempotency key.
    pub fn has_acted(&self, key: &str) -> bool {
        self.jobs.with_action_key(key).is_some()
    }
}

fn revision_of_unused_name(spec: &Spec) -> String {
    let digest = request_digest(&[spec.qualified_name().as_bytes()]);
    format!("new-{:x}", digest.slice(..8))
}

fn revision(job: &Job) -> String {
    let is_cancelled = matches!(job.phase, Phase::Cancelling | Phase::Cancelled);
    let flags = [job.schedule.paused, job.awaits_promotion(), is_cancelled];
    // The revision of any other job must stay the one that earlier releases gave to clients.
    let flags = flags.into_iter().chain(job.is_on_hold.then_some(true));
    let digest = request_digest(&[
        &job.spec.encode(),
        &job.pending.as_ref().map(Stored::encode).unwrap_or_default(),
        &job.version.to_be_bytes(),
        &job.versions.to_be_bytes(),
        &Vec::from_iter(flags.map(u8::from)),
    ]);
    format!("{}-{:x}", job.id, digest.slice(..8))
}
