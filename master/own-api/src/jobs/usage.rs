//! `GET /usage`: what the tasks of jobs were allocated and have used.

use std::sync::Arc;

use caprock_http::reply;
use caprock_jobs::usage::{Day, Query, Report};
use caprock_master_access::{Caller, Selection};
use caprock_process::{clock, threads};
use schemars::JsonSchema;
use serde::Deserialize;

use super::JobContext;
use super::http::not_ready;
use crate::api::{self, Answer, Json, State};

#[derive(Deserialize, JsonSchema)]
pub(crate) struct Period {
    /// The first day, as YYYY-MM-DD in UTC.
    from: Option<String>,
    /// The last day. By default, today.
    to: Option<String>,
    /// Any of `day`, `team` and `user`, with commas.
    by: Option<String>,
}

/// Answers with the totals of the teams and users whose jobs the caller may see.
pub(crate) async fn report(
    State(master): State<Arc<JobContext>>,
    caller: Caller,
    selection: Selection,
    api::Query(Period { from, to, by }): api::Query<Period>,
) -> Answer<Json<Report>> {
    let query = Query::parse(
        Day::of(clock::wall()),
        [&from, &to, &by].map(Option::as_deref),
    );
    let query = query.map_err(|error| reply::bad_request(error.to_string()))?;
    let days = query.days.clone();
    let usage = (master.jobs).ask_as(&caller, move |jobs, now| jobs.usage(now, &days), |_| None);
    let usage = usage.await.ok_or_else(not_ready)?;
    Ok(threads::compute(true, || {
        Json::of(&usage.report(&query, |team| selection.lists(team)))
    }))
}
