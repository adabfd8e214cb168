//! `/console/jobs?id=ID&compare=OLD,NEW`: the difference between two versions of a service.
//! With `&rollback=VERSION` instead, or `rollback=last`, what that rollback would change.

use std::sync::Arc;

use caprock_http::reply;
use caprock_job_runner::access::Rejection;
use caprock_jobs::Spec;
use caprock_jobs::record::{Key, Stored, VersionRecord};
use caprock_jobs::view::dry_run::{Change, diff};
use caprock_jobs::view::{Detail, Summary};
use caprock_master_access::owners;
use caprock_registry::Registry;
use http::StatusCode;

use super::{Built, Reader, jobs, not_found};

/// Returns the changes that the request asks for, if any.
pub(super) fn compare(
    reader: &Reader,
    registry: &Registry,
    job: &Summary,
) -> Built<Option<Vec<Change>>> {
    let Some(text) = reader.parameter("compare") else {
        return Ok(None);
    };
    let numbers = text.split_once(',');
    let numbers = numbers.and_then(|(old, new)| old.parse().ok().zip(new.parse().ok()));
    let Some((old, new)) = numbers else {
        let text = format!("compare must be two versions, such as 1,2, not '{text}'");
        return Err(Box::new(reply::bad_request(text)));
    };
    let old = definition(reader, registry, job, old)?;
    let new = definition(reader, registry, job, new)?;
    // The count is no part of a version: scaling changes it in place, and a restored version gets
    // the current one.
    Ok(Some(diff(&old.with_count(new.count), &new)))
}

/// Returns what the rollback in the request, if any, would change. Fails if it would be refused.
pub(super) async fn preview(reader: &Reader, job: &Detail) -> Built<Option<Vec<Change>>> {
    let version = match reader.parameter("rollback") {
        None => return Ok(None),
        Some("last") => None,
        Some(text) => Some(text.parse::<u32>().map_err(|_| {
            reply::bad_request(format!(
                "rollback must be a version or 'last', not '{text}'"
            ))
        })?),
    };
    let id = job.summary.id.to_string();
    let target = jobs::ask(reader, move |jobs, _| -> Result<Spec, Rejection> {
        Ok(jobs.find(&id)?.after_rollback(version)?)
    });
    let refused = |error: Rejection| reply::text(StatusCode::CONFLICT, error.to_string());
    let target = target.await?.map_err(refused)?;
    check_may_restore(reader, &job.summary, &target)?;
    Ok(Some(diff(&job.spec, &target)))
}

/// An old definition may hold a password that was since removed, so `caprock job history` shows no
/// values. They are only for a caller who could also read them by rolling back to that version.
fn check_may_restore(reader: &Reader, job: &Summary, old: &Spec) -> Built<()> {
    let may_restore = reader.may.change_job(owners::of_job(job)) && reader.may.run_job(old.owner());
    if !may_restore || !reader.caller.sees_job(old.owner()) {
        let text = "Only users who may restore a version can see its values";
        return Err(Box::new(reply::text(StatusCode::FORBIDDEN, text)));
    }
    Ok(())
}

fn definition(
    reader: &Reader,
    registry: &Registry,
    job: &Summary,
    version: u32,
) -> Built<Arc<Spec>> {
    let record = registry.job_record(&Key::Version(job.id, version).text());
    let record = record.ok_or_else(|| not_found("version", &version.to_string()))?;
    let record: VersionRecord = serde_json::from_slice(record).map_err(|error| {
        let text = format!("Cannot decode version {version}: {error}");
        Box::new(reply::text(StatusCode::INTERNAL_SERVER_ERROR, text))
    })?;
    let spec = Arc::<Spec>::from_record(record.spec);
    check_may_restore(reader, job, &spec)?;
    Ok(spec)
}
