//! `GET /job-storage`: what fills the store.

use std::cmp::Reverse;
use std::sync::Arc;

use caprock_jobs::view::storage::Storage;
use caprock_master_store::Store;
use schemars::JsonSchema;
use serde::Deserialize;

use super::{Request, not_ready};
use crate::api::{Answer, Json, Query, State};

const JOBS_DEFAULT: usize = 100;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct StorageQuery {
    /// The maximum number of jobs. By default, the 100 largest.
    limit: Option<usize>,
}

impl Request {
    pub async fn storage(
        self,
        State(store): State<Arc<Store>>,
        Query(query): Query<StorageQuery>,
    ) -> Answer<Json<Storage>> {
        let (selection, limit) = (self.selection.clone(), query.limit.unwrap_or(JOBS_DEFAULT));
        let storage = (self.master.jobs).view_as(&self.caller, None, move |jobs| {
            jobs.storage(limit, |team| selection.lists(team))
        });
        let mut storage = storage.await.ok_or_else(not_ready)?;
        let report = store.report();
        storage.used_bytes = report.used;
        storage.limit_bytes = report.limit;
        for owner in &mut storage.owners {
            owner.used_bytes = store.used_by(&owner.owner);
        }
        storage.owners.sort_by_key(|it| Reverse(it.used_bytes));
        Ok(Json::of(&storage))
    }
}
