//! Requests that change single tasks of a batch job.

use caprock_jobs::JobId;
use caprock_jobs::api::{CancelTasks, ChangedTasks, Retried, Retry};
use caprock_jobs::spec::IndexSet;
use caprock_model::sizes::truncated;

use super::{Request, Target, parse};
use crate::api::{Answer, Body, Json, OptionalBody};
use crate::jobs::actions::Audited;

/// A longer list of indexes is shortened in the audit trail.
const AUDITED_BYTES_MAX: usize = 256;

impl Request {
    pub async fn cancel_tasks(
        self,
        Target { job, precondition }: Target,
        body: Body<CancelTasks>,
    ) -> Answer<Json<ChangedTasks>> {
        let edit = self.edit(precondition);
        let id = self.job_to_change(job).await?;
        let CancelTasks { indexes } = parse("cancel", body)?;
        self.change(move |jobs, now| {
            let indexes = jobs.cancel_tasks(now, id, &indexes, &edit)?;
            let done = Vec::from_iter(audited("partly_cancelled", id, indexes.as_ref()));
            Ok((done, ChangedTasks { id, indexes }))
        })
        .await
    }

    /// Runs tasks again if the caller could submit their job now.
    pub async fn retry(
        self,
        Target { job, precondition }: Target,
        body: OptionalBody<Retry>,
    ) -> Answer<Json<Retried>> {
        let edit = self.edit(precondition);
        let id = self.job_to_change(job).await?;
        let Retry { indexes } = parse("retry", body)?;
        self.change(move |jobs, _| {
            let retried = jobs.retry(id, indexes.as_ref(), &edit)?;
            let mut done = Vec::from_iter(audited("retried", id, retried.indexes.as_ref()));
            let cause = format!(" with job {id}");
            let requeued = retried.requeued.iter();
            done.extend(requeued.map(|job| Audited::job("retried", job.id, &cause)));
            Ok((done, retried))
        })
        .await
    }
}

/// Returns the fact for the audit trail, if the request has changed any task.
fn audited(action: &'static str, id: JobId, indexes: Option<&IndexSet>) -> Option<Audited> {
    let indexes = indexes?.to_string();
    let indexes = truncated(&indexes, AUDITED_BYTES_MAX);
    Some(Audited::job(action, id, &format!(" at index {indexes}")))
}
