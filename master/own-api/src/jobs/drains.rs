//! `GET /drains`: the drains in progress, and what each is waiting for. A drain affects all teams,
//! so `team` has no effect.

use std::sync::Arc;

use caprock_jobs::view::drains::Drains;
use caprock_master_access::Caller;

use super::JobContext;
use super::http::not_ready;
use crate::api::{Answer, Json, State};

pub(crate) async fn list(
    State(master): State<Arc<JobContext>>,
    caller: Caller,
) -> Answer<Json<Drains>> {
    let drains = (master.jobs).ask_as(&caller, |jobs, _| jobs.drains(), |_| None);
    Ok(Json::of(&drains.await.ok_or_else(not_ready)?))
}
