//! The requests to one bucket.
//!
//! ```text
//!   PREFIX/CLUSTER/EPOCH/owner-HEX/DIGEST.TERM-SERIAL
//! ```
//!
//! A cluster writes and deletes only below its own ID and epoch. A restored copy has a new epoch,
//! so it can read what the original has stored, but neither can delete the other's chunks.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caprock_master_state::config::BucketCredentials;
use caprock_model::tree::MAX_MANIFEST_BYTES;
use caprock_store_core::Key;
use caprock_store_core::bucket::{Flaw, Object, Stamp};
use futures::TryStreamExt;
use http::StatusCode;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{
    BackoffConfig, GetOptions, GetResult, ObjectStore, ObjectStoreExt, RetryConfig,
};

use super::transport::{FirstByte, Observed, READ_TIMEOUT, Transport, describe, refusal};

const OWNER_PREFIX: &str = "owner-";
/// Some servers allow only one write of a name in a second.
const RETRY_PAUSE: Duration = Duration::from_millis(1_100);

/// Why a request has failed. It never has the server's response, which may repeat the access key,
/// or the endpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{url}: {reason}")]
pub struct BucketError {
    url: String,
    reason: String,
    /// What this says about the object of a read.
    pub flaw: Flaw,
    pub is_denial: bool,
}

impl BucketError {
    pub(super) fn new(url: &str, reason: impl Into<String>) -> Self {
        Self {
            url: url.to_owned(),
            reason: reason.into(),
            flaw: Flaw::Unreachable,
            is_denial: false,
        }
    }
}

/// Says why an object cannot be read.
pub(super) fn explain(flaw: Flaw) -> &'static str {
    match flaw {
        Flaw::Missing => "an object has been deleted, perhaps by a lifecycle rule",
        Flaw::Damaged => "an object does not match its digest",
        Flaw::Archived => "an object is archived (InvalidObjectState), perhaps by a lifecycle rule",
        Flaw::Unreachable => "a request for an object has failed",
    }
}

/// Who a client works for.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    pub cluster_id: String,
    pub epoch: u64,
    pub member: u64,
}

pub(super) struct Client {
    pub url: String,
    pub observed: Arc<Observed>,
    identity: Identity,
    s3: AmazonS3,
    root: Path,
}

/// Returns the endpoint with the bucket in its host name.
fn virtual_host(mut endpoint: reqwest::Url, bucket: &str) -> Option<String> {
    let host = format!("{bucket}.{}", endpoint.domain()?);
    endpoint.set_host(Some(&host)).ok()?;
    Some(endpoint.as_str().trim_end_matches('/').to_owned())
}

impl Client {
    /// Creates a client. This reads the system's certificates, but sends nothing.
    pub fn new(
        url: &str,
        credentials: &BucketCredentials,
        identity: Identity,
    ) -> Result<Self, BucketError> {
        let invalid = |reason: String| BucketError::new(url, reason);
        let place = url.strip_prefix("s3://").unwrap_or(url);
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let parts = prefix.split('/').filter(|it| !it.is_empty());
        let endpoint = credentials.endpoint.as_deref().map(reqwest::Url::parse);
        let endpoint = endpoint.transpose().map_err(|it| invalid(it.to_string()))?;
        let observed = Arc::<Observed>::default();
        let host = endpoint.as_ref().and_then(reqwest::Url::host_str);
        let transport = Transport::new(host, Arc::clone(&observed));
        let retry = RetryConfig {
            max_retries: 2,
            retry_timeout: READ_TIMEOUT / 2,
            backoff: BackoffConfig {
                init_backoff: RETRY_PAUSE,
                ..BackoffConfig::default()
            },
        };
        let mut builder = AmazonS3Builder::new()
            .with_region(&credentials.region)
            .with_bucket_name(bucket)
            .with_virtual_hosted_style_request(credentials.virtual_hosts)
            .with_http_connector(transport.map_err(|error| invalid(error.to_string()))?)
            .with_allow_http(true)
            // Some servers, such as Google's, cannot delete several objects in one request.
            .with_disable_bulk_delete(true)
            .with_retry(retry);
        // The library asks the metadata service only if it has no keys.
        if !credentials.instance_role {
            builder = builder
                .with_access_key_id(&credentials.access_key_id)
                .with_secret_access_key(&credentials.secret_access_key);
        }
        if let Some(endpoint) = &credentials.metadata_endpoint {
            builder = builder.with_metadata_endpoint(endpoint.trim_end_matches('/'));
        }
        if let Some(token) = &credentials.session_token {
            builder = builder.with_token(token);
        }
        if let Some(endpoint) = endpoint {
            let endpoint = if credentials.virtual_hosts {
                virtual_host(endpoint, bucket)
            } else {
                Some(endpoint.into())
            };
            let reason = "virtual_hosts needs an endpoint with a host name, not an IP address";
            builder = builder.with_endpoint(endpoint.ok_or_else(|| invalid(reason.to_owned()))?);
        }
        Ok(Self {
            url: url.to_owned(),
            observed,
            s3: builder.build().map_err(|it| invalid(describe(&it)))?,
            root: parts.chain([identity.cluster_id.as_str()]).collect(),
            identity,
        })
    }

    fn below_root(&self, names: &[&str]) -> Path {
        let names = names.iter().map(|name| (*name).into());
        self.root.parts().chain(names).collect()
    }

    fn path(&self, key: &Key, object: Object) -> Path {
        let owner = format!("{OWNER_PREFIX}{}", hex::encode(key.owner().as_bytes()));
        let name = object.stamp.name(key.digest);
        self.below_root(&[&object.epoch.to_string(), &owner, &name])
    }

    /// Returns the name of a small object that only this master writes.
    fn own_path(&self, kind: &str) -> Path {
        let Identity { epoch, member, .. } = &self.identity;
        self.below_root(&[&epoch.to_string(), &format!("member-{member}.{kind}")])
    }

    fn parse(&self, path: &Path) -> Option<(Key, u64, Stamp)> {
        let mut parts = path.prefix_match(&self.root)?;
        let (epoch, owner, name) = (parts.next()?, parts.next()?, parts.next()?);
        let owner = hex::decode(owner.as_ref().strip_prefix(OWNER_PREFIX)?).ok()?;
        let (digest, stamp) = Stamp::parse(name.as_ref())?;
        let key = Key::new(str::from_utf8(&owner).ok()?, digest);
        let epoch = epoch.as_ref().parse().ok()?;
        parts.next().is_none().then_some((key, epoch, stamp))
    }

    fn failed(&self, error: &object_store::Error) -> BucketError {
        let mut failure = BucketError::new(&self.url, describe(error));
        if let Some(refusal) = refusal(error) {
            let code = refusal.code.as_deref();
            failure.is_denial =
                refusal.status == StatusCode::FORBIDDEN && code == Some("AccessDenied");
            if refusal.is_absence() {
                failure.flaw = Flaw::Missing;
            } else if code == Some("InvalidObjectState") {
                failure.flaw = Flaw::Archived;
            } else if refusal.status == StatusCode::RANGE_NOT_SATISFIABLE {
                failure.flaw = Flaw::Damaged;
            }
        }
        failure
    }

    /// Passes on the objects of all epochs, as those of the bucket with this number.
    pub async fn list(
        &self,
        bucket: usize,
        mut note: impl FnMut(Key, Object) + Send,
    ) -> Result<(), BucketError> {
        let mut listing = self.s3.list(Some(&self.root));
        while let Some(entry) = listing.try_next().await.map_err(|it| self.failed(&it))? {
            if let Some((key, epoch, stamp)) = self.parse(&entry.location) {
                let size = u32::try_from(entry.size).unwrap_or(u32::MAX);
                let object = Object {
                    bucket,
                    epoch,
                    stamp,
                    size,
                };
                note(key, object);
            }
        }
        Ok(())
    }

    /// Checks that the bucket can be listed, with one request.
    pub async fn try_listing(&self) -> Result<(), BucketError> {
        let first = self.s3.list(Some(&self.root)).try_next().await;
        first.map(drop).map_err(|it| self.failed(&it))
    }

    /// Reads this master's probe, and writes it if necessary. Returns whether it was still there.
    pub async fn probe(&self) -> Result<bool, BucketError> {
        match self.check_path(&self.own_path("probe")).await {
            Ok(()) => Ok(true),
            Err(error) if error.flaw.is_final() => self.write_probe().await.map(|()| false),
            Err(error) => Err(error),
        }
    }

    /// Checks that the bucket can be written and read. It leaves one small object.
    pub async fn write_probe(&self) -> Result<(), BucketError> {
        let path = self.own_path("probe");
        self.put_path(&path, "caprock\n".into()).await?;
        self.check_path(&path).await
    }

    /// Checks that an object can be deleted.
    pub async fn probe_deletion(&self) -> Result<(), BucketError> {
        let path = self.own_path("deletion");
        self.put_path(&path, "caprock\n".into()).await?;
        self.delete_path(&path).await
    }

    /// Checks that the server would send an object.
    pub async fn check(&self, key: &Key, object: Object) -> Result<(), BucketError> {
        self.check_path(&self.path(key, object)).await
    }

    /// Returns a verified chunk.
    pub async fn get(&self, key: &Key, object: Object) -> Result<Bytes, BucketError> {
        let damaged = || BucketError {
            flaw: Flaw::Damaged,
            ..BucketError::new(&self.url, explain(Flaw::Damaged))
        };
        let path = self.path(key, object);
        let response = self.open(&path, GetOptions::default()).await?;
        if response.meta.size > MAX_MANIFEST_BYTES as u64 {
            return Err(damaged());
        }
        let data = response.bytes().await.map_err(|it| self.failed(&it))?;
        let hashed = data.clone();
        let digest = tokio::task::spawn_blocking(move || caprock_trees::digest(&hashed)).await;
        let digest = digest.map_err(|it| BucketError::new(&self.url, it.to_string()))?;
        (digest == key.digest).then_some(data).ok_or_else(damaged)
    }

    pub async fn put(&self, key: &Key, object: Object, data: Bytes) -> Result<(), BucketError> {
        self.put_path(&self.path(key, object), data).await
    }

    pub async fn delete(&self, key: &Key, object: Object) -> Result<(), BucketError> {
        self.delete_path(&self.path(key, object)).await
    }

    async fn open(&self, path: &Path, options: GetOptions) -> Result<GetResult, BucketError> {
        let mut error = match self.s3.get_opts(path, options).await {
            Ok(response) => return Ok(response),
            Err(error) => self.failed(&error),
        };
        // With a policy for one prefix, some servers deny access to an object that is missing.
        if error.is_denial {
            let options = PaginatedListOptions::default();
            let listed = self.s3.list_paginated(Some(path.as_ref()), options).await;
            if listed.is_ok_and(|it| it.result.objects.iter().all(|it| it.location != *path)) {
                error.flaw = Flaw::Missing;
            }
        }
        Err(error)
    }

    async fn check_path(&self, path: &Path) -> Result<(), BucketError> {
        let mut options = GetOptions::default();
        options.extensions.insert(FirstByte);
        let response = self.open(path, options).await?;
        // A connection is used again only after its body has been read.
        if response.meta.size < 1_024 {
            response.bytes().await.map_err(|it| self.failed(&it))?;
        }
        Ok(())
    }

    async fn put_path(&self, path: &Path, data: Bytes) -> Result<(), BucketError> {
        let written = self.s3.put(path, data.into()).await;
        written.map(drop).map_err(|it| self.failed(&it))
    }

    async fn delete_path(&self, path: &Path) -> Result<(), BucketError> {
        match self.s3.delete(path).await.map_err(|it| self.failed(&it)) {
            Err(error) if error.flaw == Flaw::Missing => Ok(()),
            outcome => outcome,
        }
    }
}

#[cfg(test)]
mod tests;
