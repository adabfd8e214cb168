//! Checks a change of the settings `store` and `store-credentials` before it is committed.
//!
//! A change through a master's flags cannot be refused. It loses nothing either, because no master
//! deletes from a bucket that is not the current one.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_master_state::settings;
use caprock_registry::Feature;
use caprock_store_core::bucket::CURRENT;
use caprock_store_core::{Key, Place, charge};

use super::client::{BucketError, Client};
use super::mover::Settings;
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
        let revision = self.published.registry().revision();
        if !Feature::BucketOptions.is_in(revision)
            && after.credentials().is_some_and(|it| it.has_options())
        {
            return Err(StoreError::Invalid(format!(
                "store-credentials: instance_role, virtual_hosts and versioned need log revision \
                 {}: upgrade every master, and remove --pin-revision",
                Feature::BucketOptions.revision()
            )));
        }
        let mut current = None;
        if let Some(url) = &after.url {
            let client = self.client_for(url, &after).await?;
            Box::pin(client.try_listing()).await?;
            Box::pin(client.write_probe()).await?;
            current = Some(client);
        }
        // Other keys for the same bucket need no listing of all its objects.
        if current.is_some() && after.has_place_of(&before) {
            return Ok(());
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
        let mut relied_on: BTreeSet<Key> = relied_on.into_iter().map(|it| it.key).collect();
        if let Some(client) = &current {
            Box::pin(strike_listed(client, &mut relied_on)).await?;
        }
        let mut reason = String::new();
        for url in &remembered {
            if Some(url) != after.url.as_ref() {
                let listed = match self.client_for(url, &after).await {
                    Ok(client) => Box::pin(strike_listed(&client, &mut relied_on)).await,
                    Err(error) => Err(error),
                };
                if let Err(error) = listed {
                    reason = format!(" ({error})");
                }
            }
        }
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

    async fn client_for(
        self: &Arc<Self>,
        url: &str,
        settings: &Settings,
    ) -> Result<Client, BucketError> {
        let (store, name, settings) = (Arc::clone(self), url.to_owned(), settings.clone());
        let client = tokio::task::spawn_blocking(move || store.open_bucket(&name, &settings)).await;
        client.map_err(|error| BucketError::new(url, error.to_string()))?
    }
}

/// Removes the chunks that a bucket has from a set.
async fn strike_listed(client: &Client, keys: &mut BTreeSet<Key>) -> Result<(), BucketError> {
    let strike = |key: Key, _| {
        keys.remove(&key);
    };
    client.list(CURRENT, strike).await
}
