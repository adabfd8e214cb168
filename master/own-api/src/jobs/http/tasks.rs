//! Requests that change single tasks of a batch job.

use caprock_jobs::JobId;
use caprock_jobs::api::{CancelTasks, ChangedTasks, Retry};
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
            let cancelled = jobs.cancel_tasks(now, id, &indexes, &edit)?;
            Ok(changed("partly_cancelled", id, cancelled))
        })
        .await
    }

    /// Runs tasks again if the caller could submit their job now.
    pub async fn retry(
        self,
        Target { job, precondition }: Target,
        body: OptionalBody<Retry>,
    ) -> Answer<Json<ChangedTasks>> {
        let edit = self.edit(precondition);
        let id = self.job_to_change(job).await?;
        let Retry { indexes } = parse("retry", body)?;
        self.change(move |jobs, _| {
            let retried = jobs.retry(id, indexes.as_ref(), &edit)?;
            Ok(changed("retried", id, retried))
        })
        .await
    }
}

/// Returns the facts for the audit trail, and the response.
fn changed(
    action: &'static str,
    id: JobId,
    indexes: Option<IndexSet>,
) -> (Vec<Audited>, ChangedTasks) {
    let done = indexes.as_ref().map(|indexes| {
        let indexes = indexes.to_string();
        let indexes = truncated(&indexes, AUDITED_BYTES_MAX);
        Audited::job(action, id, &format!(" at index {indexes}"))
    });
    (Vec::from_iter(done), ChangedTasks { id, indexes })
}
