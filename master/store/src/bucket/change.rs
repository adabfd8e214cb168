//! Checks a change of the settings `store` and `store-credentials` before it is committed.
//!
//! A change through a master's flags cannot be refused. It loses nothing either, because no master
//! deletes from a bucket that is not the current one.

use std::sync::Arc;

use caprock_master_state::settings;
use caprock_store_core::{Place, charge};

use super::Bucket;
use super::client::BucketError;
use crate::error::megabytes;
use crate::{Store, StoreError};

impl Store {
    /// Checks that a new bucket works, and that every chunk stays available. The changes are names
    /// with new values. `force` skips the second check.
    ///
    /// # Errors
    /// Fails with the reason for a refusal.
    pub async fn check_settings(
        self: &Arc<Self>,
        changes: &[(&str, Option<&str>)],
        force: bool,
    ) -> Result<(), StoreError> {
        let before = self.bucket_settings();
        let mut after = before.clone();
        for (name, value) in changes {
            let Some(setting) = settings::find(name) else {
                continue;
            };
            match setting.name {
                "store" => after.url = value.map(|it| it.trim_end_matches('/').to_owned()),
                "store-credentials" => after.credentials = value.map(str::to_owned),
                _ => continue,
            }
            if let Some(Err(error)) = value.map(|it| settings::contents::of_text(setting, it)) {
                return Err(StoreError::Invalid(format!("{}: {error:#}", setting.name)));
            }
        }
        if after == before {
            return Ok(());
        }
        let credentials = after.credentials.as_deref();
        let mut buckets = Vec::new();
        if let Some(url) = &after.url {
            let bucket = self.listed_bucket(url, credentials).await?;
            Box::pin(bucket.client.probe()).await?;
            buckets.push(bucket);
        }
        if force {
            return Ok(());
        }
        self.refresh().await?;
        let store = Arc::clone(self);
        let (remembered, mut relied_on) = (self.shelf)
            .on_disk(move |shelf| {
                let needed = shelf.ledger().needed_after(None, usize::MAX);
                Ok((store.remembered_buckets()?, needed))
            })
            .await?;
        relied_on.retain(|it| it.place == Place::Bucket);
        let bytes: u64 = relied_on.iter().map(|it| charge(it.size.into())).sum();
        if bytes == 0 {
            return Ok(());
        }
        let mut reason = String::new();
        for url in &remembered {
            if Some(url) != after.url.as_ref() {
                match self.listed_bucket(url, credentials).await {
                    Ok(bucket) => buckets.push(bucket),
                    Err(error) => reason = format!(" ({error})"),
                }
            }
        }
        relied_on.retain(|chunk| buckets.iter().all(|it| it.listed(&chunk.key).is_none()));
        if !relied_on.is_empty() {
            return Err(StoreError::Invalid(format!(
                "the masters could no longer read some workspaces and results{reason}: first unset \
                 only `store`, and wait until `caprock status` has nothing left to move; or use \
                 --force to give them up"
            )));
        }
        let report = self.report();
        let mut disks = report.members.values().chain([&report.own]);
        if after.url.is_none() && disks.any(|it| it.writable_bytes < bytes) {
            return Err(StoreError::Full(format!(
                "the {} in the bucket do not fit on every master's disk: release files with \
                 `caprock job clean`, or free space on the masters",
                megabytes(bytes)
            )));
        }
        Ok(())
    }

    async fn listed_bucket(
        self: &Arc<Self>,
        url: &str,
        credentials: Option<&str>,
    ) -> Result<Arc<Bucket>, BucketError> {
        let (store, name) = (Arc::clone(self), url.to_owned());
        let credentials = credentials.map(str::to_owned);
        let open = move || store.open_bucket(&name, credentials.as_deref());
        let bucket = tokio::task::spawn_blocking(open).await;
        let bucket = bucket.map_err(|error| BucketError::new(url, error.to_string()))??;
        Box::pin(bucket.list()).await?;
        Ok(bucket)
    }
}
