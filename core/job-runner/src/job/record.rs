//! Converts a job, its versions and its runs to their records and back.

use std::sync::Arc;

use caprock_jobs::deployment::Deployments;
use caprock_jobs::record::{
    DependencyRecord, EvictionRecord, ExpiredRecord, FallbackRecord, JobRecord, OutcomeRecord,
    PhaseRecord, ReadinessRecord, RunRecord, SCHEMA, ScheduleRecord, Stored, VersionRecord,
};
use caprock_jobs::timeline::{Ended, Timeline};
use caprock_model::{DurationMs, Millis};

use super::{
    Counted, Dependency, Eviction, Fallback, Job, Outcome, Phase, Readiness, Run, Runs,
    ScheduleLog, Totals, Version,
};

impl Stored for Job {
    type Record = JobRecord;

    fn to_record(&self) -> JobRecord {
        let dependency = |dependency: &Dependency| DependencyRecord {
            job: dependency.job,
            any: dependency.any,
            unless_succeeded: dependency.unless_succeeded,
            readiness: dependency.readiness.map(|readiness| match readiness {
                Readiness::Deployment(number) => ReadinessRecord::Deployment(number),
                Readiness::Instances => ReadinessRecord::Instances,
                Readiness::Started(number) => ReadinessRecord::Started(number),
                Readiness::Reached => ReadinessRecord::Reached,
            }),
        };
        JobRecord {
            schema: SCHEMA,
            id: self.id,
            spec: self.spec.to_record(),
            submitted_at: self.submitted_at.0,
            phase: match self.phase {
                Phase::Blocked => PhaseRecord::Blocked,
                Phase::Active => PhaseRecord::Active,
                Phase::Cancelling => PhaseRecord::Cancelling,
                Phase::Succeeded => PhaseRecord::Succeeded,
                Phase::Failed => PhaseRecord::Failed,
                Phase::Cancelled => PhaseRecord::Cancelled,
            },
            principal: self.principal.clone(),
            on_behalf_of: self.on_behalf_of.clone(),
            key: self.key.clone(),
            after: self.after.iter().map(dependency).collect(),
            started_by: self.started_by,
            scheduled_to: self.scheduled_to.map(|at| at.0),
            version: self.version,
            versions: self.versions,
            former: self.fallback.as_ref().map(|fallback| FallbackRecord {
                spec: fallback.spec.to_record(),
                version: fallback.version,
            }),
            update_failed: self.update_failed.clone(),
            ended_at: self.ended_at.map(|at| at.0),
            reason: self.reason.clone(),
            unneeded: self.is_unneeded,
            earlier_failures: self.earlier_failures,
            action_key: self.action_key.clone(),
            schedule: ScheduleRecord {
                paused: self.schedule.paused,
                skipped: self.schedule.skipped,
                skipped_in_a_row: self.schedule.skipped_in_a_row,
                skip_reason: self.schedule.skip_reason.clone(),
                failed: self.schedule.failed,
                failure: self.schedule.failure.clone(),
                last_run: self.schedule.last_run,
            },
            pending: self.pending.as_ref().map(Stored::to_record),
            number_floor: self.number_floor,
            pins: self.pins.clone(),
            unpromoted: self.unpromoted,
            forced: self.is_forced,
            read_until: self.read_until.map(|at| at.0),
            cleaned: self.is_cleaned,
            on_hold: self.is_on_hold,
            held_by: self.held_by.clone(),
            timeline: self.timeline.to_record(),
            deployments: self.deployments.0.iter().map(Stored::to_record).collect(),
            expired: self.expired.map(|totals| ExpiredRecord {
                succeeded: totals.succeeded,
                failed: totals.failed,
                cancelled: totals.cancelled,
            }),
        }
    }

    fn from_record(record: JobRecord) -> Self {
        let dependency = |record: DependencyRecord| Dependency {
            job: record.job,
            any: record.any,
            unless_succeeded: record.unless_succeeded,
            readiness: record.readiness.map(|readiness| match readiness {
                ReadinessRecord::Deployment(number) => Readiness::Deployment(number),
                ReadinessRecord::Instances => Readiness::Instances,
                ReadinessRecord::Started(number) => Readiness::Started(number),
                ReadinessRecord::Reached => Readiness::Reached,
            }),
        };
        let spec = Arc::from_record(record.spec);
        let mut job = Self {
            id: record.id,
            phase: match record.phase {
                PhaseRecord::Blocked => Phase::Blocked,
                PhaseRecord::Active => Phase::Active,
                PhaseRecord::Cancelling => Phase::Cancelling,
                PhaseRecord::Succeeded => Phase::Succeeded,
                PhaseRecord::Failed => Phase::Failed,
                PhaseRecord::Cancelled => Phase::Cancelled,
            },
            principal: record.principal,
            on_behalf_of: record.on_behalf_of,
            key: record.key,
            after: record.after.into_iter().map(dependency).collect(),
            started_by: record.started_by,
            scheduled_to: record.scheduled_to.map(Millis),
            version: record.version,
            versions: record.versions,
            fallback: record.former.map(|former| Fallback {
                spec: Arc::from_record(former.spec),
                version: former.version,
            }),
            update_failed: record.update_failed,
            ended_at: record.ended_at.map(Millis),
            reason: record.reason,
            is_unneeded: record.unneeded,
            earlier_failures: record.earlier_failures,
            action_key: record.action_key,
            schedule: ScheduleLog {
                paused: record.schedule.paused,
                skipped: record.schedule.skipped,
                skipped_in_a_row: record.schedule.skipped_in_a_row,
                skip_reason: record.schedule.skip_reason,
                failed: record.schedule.failed,
                failure: record.schedule.failure,
                last_run: record.schedule.last_run,
            },
            pending: record.pending.map(Arc::from_record),
            number_floor: record.number_floor,
            pins: record.pins,
            unpromoted: record.unpromoted,
            is_forced: record.forced,
            read_until: record.read_until.map(Millis),
            is_cleaned: record.cleaned,
            is_on_hold: record.on_hold,
            held_by: record.held_by,
            timeline: Timeline::from_record(record.timeline),
            deployments: Deployments(Vec::from_iter(
                record.deployments.into_iter().map(Stored::from_record),
            )),
            expired: record.expired.map(|record| Totals {
                succeeded: record.succeeded,
                failed: record.failed,
                cancelled: record.cancelled,
            }),
            ..Self::new(spec, Millis(record.submitted_at))
        };
        job.runs = Runs::fresh(job.width());
        if record.schema < 2 && job.is_service() {
            migrate_history(&mut job);
        }
        job
    }
}

/// Builds the version history from the versions in the job record, because schema 1 has no version
/// records.
fn migrate_history(job: &mut Job) {
    let fallback = job.fallback.iter();
    let fallback = fallback.map(|fallback| (fallback.version, &fallback.spec, true));
    let current = (job.version, &job.spec, job.fallback.is_none());
    for (number, spec, deployed) in fallback.chain([current]) {
        let version = Version {
            spec: Arc::clone(spec),
            created_at: job.submitted_at,
            author: None,
            deployed,
            failure: String::new(),
        };
        job.history.insert(number, version);
    }
}

impl Stored for Version {
    type Record = VersionRecord;

    fn to_record(&self) -> VersionRecord {
        VersionRecord {
            spec: self.spec.to_record(),
            created_at: self.created_at.0,
            author: self.author.clone(),
            deployed: self.deployed,
            failure: self.failure.clone(),
        }
    }

    fn from_record(record: VersionRecord) -> Self {
        Self {
            spec: Arc::from_record(record.spec),
            created_at: Millis(record.created_at),
            author: record.author,
            deployed: record.deployed,
            failure: record.failure,
        }
    }
}

impl Stored for Run {
    type Record = RunRecord;

    fn to_record(&self) -> RunRecord {
        let mut attempts = self.attempts.iter().map(Ended::to_record);
        RunRecord {
            ended: self.ended,
            failures: self.failures,
            crashes: self.crashes.clone(),
            not_before: self.not_before.map(|at| at.0),
            outcome: self.outcome.map(|outcome| match outcome {
                Outcome::Succeeded => OutcomeRecord::Succeeded,
                Outcome::Failed => OutcomeRecord::Failed,
                Outcome::Cancelled => OutcomeRecord::Cancelled,
            }),
            last: attempts.next_back(),
            earlier: attempts.collect(),
            failed_on: self.failed_on.clone(),
            joined: self.joined,
            worked: self.has_worked,
            cut_off: self.was_cut_off,
            cancelled: self.is_cancelled,
            skipped: self.is_skipped,
            cancelled_by: self.cancelled_by.clone(),
            extension: self.extension.map(|(number, limit)| (number, limit.0)),
            counted: self.counted.as_ref().map(|it| it.up_to),
            uncounted: self.counted.clone().unwrap_or_default().except,
            eviction: self.eviction.as_ref().map(|eviction| EvictionRecord {
                number: eviction.number,
                reason: eviction.reason.clone(),
                for_job: eviction.for_job,
                for_role: eviction.for_role.clone(),
                by_agent: eviction.by_agent,
            }),
        }
    }

    fn from_record(record: RunRecord) -> Self {
        let attempts = record.earlier.into_iter().chain(record.last);
        Self {
            ended: record.ended,
            failures: record.failures,
            crashes: record.crashes,
            not_before: record.not_before.map(Millis),
            outcome: record.outcome.map(|outcome| match outcome {
                OutcomeRecord::Succeeded => Outcome::Succeeded,
                OutcomeRecord::Failed => Outcome::Failed,
                OutcomeRecord::Cancelled => Outcome::Cancelled,
            }),
            attempts: attempts.map(Ended::from_record).collect(),
            cancelled_by: record.cancelled_by,
            extension: (record.extension).map(|(number, limit)| (number, DurationMs(limit))),
            failed_on: record.failed_on,
            joined: record.joined,
            has_worked: record.worked,
            was_cut_off: record.cut_off,
            is_cancelled: record.cancelled,
            is_skipped: record.skipped,
            counted: record.counted.map(|up_to| Counted {
                up_to,
                except: record.uncounted,
            }),
            eviction: record.eviction.map(|eviction| Eviction {
                number: eviction.number,
                reason: eviction.reason,
                for_job: eviction.for_job,
                for_role: eviction.for_role,
                by_agent: eviction.by_agent,
            }),
            ..Self::default()
        }
    }
}
