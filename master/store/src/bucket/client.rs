//! The requests to one bucket.
//!
//! ```text
//!   PREFIX/CLUSTER/EPOCH/owner-HEX/DIGEST
//! ```
//!
//! A cluster writes and deletes only below its own ID and epoch. A restored copy has a new epoch,
//! so it can read what the original has stored, but neither can delete the other's chunks.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caprock_master_state::config::BucketCredentials;
use caprock_model::tree::{Digest, MAX_MANIFEST_BYTES};
use caprock_store_core::Key;
use futures::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{HttpClient, HttpConnector, HttpError};
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use rustls::{ClientConfig, RootCertStore};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest silence of the server. A slow link may take longer for a whole chunk.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
const OWNER_PREFIX: &str = "owner-";

/// Why a bucket cannot be used. It never has the server's response, which may repeat the access
/// key, or the endpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{url}: {reason}")]
pub struct BucketError {
    url: String,
    reason: String,
}

impl BucketError {
    pub(super) fn new(url: &str, reason: impl Into<String>) -> Self {
        let (url, reason) = (url.to_owned(), reason.into());
        Self { url, reason }
    }
}

/// A chunk in a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Object {
    pub epoch: u64,
    pub size: u32,
}

/// What a bucket has under the name of a chunk.
#[derive(Debug)]
pub(super) enum Found {
    Intact(Bytes),
    Damaged,
    Nothing,
}

pub(super) struct Client {
    pub url: String,
    /// The epoch of this cluster.
    pub epoch: u64,
    s3: AmazonS3,
    root: Path,
}

#[derive(Debug)]
struct Connector(reqwest::Client);

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.0.clone()))
    }
}

fn connector(endpoint: Option<&str>) -> anyhow::Result<Connector> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let tls = ClientConfig::builder_with_provider(Arc::new(caprock_tls::provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let mut client = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(READ_TIMEOUT)
        .redirect(reqwest::redirect::Policy::none());
    let endpoint = endpoint.map(reqwest::Url::parse).transpose()?;
    let host = endpoint.as_ref().and_then(reqwest::Url::host_str);
    let host = host.unwrap_or_default().trim_matches(['[', ']']);
    if host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
        // A proxy would connect to its own loopback address.
        client = client.no_proxy();
    }
    Ok(Connector(client.build()?))
}

impl Client {
    /// Creates a client. This reads the system's certificates, but sends nothing.
    pub fn new(
        url: &str,
        credentials: &BucketCredentials,
        cluster_id: &str,
        epoch: u64,
    ) -> Result<Self, BucketError> {
        let invalid = |reason: String| BucketError::new(url, reason);
        let place = url.strip_prefix("s3://").unwrap_or(url);
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let parts = prefix.split('/').filter(|it| !it.is_empty());
        let connector = connector(credentials.endpoint.as_deref());
        let retry = RetryConfig {
            max_retries: 2,
            retry_timeout: READ_TIMEOUT / 2,
            ..RetryConfig::default()
        };
        // With both keys, the library asks no metadata service for others.
        let mut builder = AmazonS3Builder::new()
            .with_access_key_id(&credentials.access_key_id)
            .with_secret_access_key(&credentials.secret_access_key)
            .with_region(&credentials.region)
            .with_bucket_name(bucket)
            .with_http_connector(connector.map_err(|error| invalid(error.to_string()))?)
            .with_allow_http(true)
            // Some servers, such as Google's, cannot delete several objects in one request.
            .with_disable_bulk_delete(true)
            .with_retry(retry);
        if let Some(endpoint) = &credentials.endpoint {
            builder = builder.with_endpoint(endpoint);
        }
        if let Some(token) = &credentials.session_token {
            builder = builder.with_token(token);
        }
        Ok(Self {
            url: url.to_owned(),
            epoch,
            s3: builder.build().map_err(|it| invalid(describe(&it)))?,
            root: parts.chain([cluster_id]).collect(),
        })
    }

    fn below_root(&self, names: &[&str]) -> Path {
        let names = names.iter().map(|name| (*name).into());
        self.root.parts().chain(names).collect()
    }

    fn path(&self, key: &Key, epoch: u64) -> Path {
        let owner = format!("{OWNER_PREFIX}{}", hex::encode(key.owner().as_bytes()));
        self.below_root(&[&epoch.to_string(), &owner, &key.digest.to_string()])
    }

    fn parse(&self, path: &Path) -> Option<(Key, u64)> {
        let mut parts = path.prefix_match(&self.root)?;
        let (epoch, owner, digest) = (parts.next()?, parts.next()?, parts.next()?);
        let owner = hex::decode(owner.as_ref().strip_prefix(OWNER_PREFIX)?).ok()?;
        let key = Key::new(str::from_utf8(&owner).ok()?, digest.as_ref().parse().ok()?);
        let epoch = epoch.as_ref().parse().ok()?;
        parts.next().is_none().then_some((key, epoch))
    }

    fn failed(&self, error: &object_store::Error) -> BucketError {
        BucketError::new(&self.url, describe(error))
    }

    /// Returns the chunks of all epochs. Of several copies, it returns that of this epoch, or else
    /// the newest.
    pub async fn list(&self) -> Result<BTreeMap<Key, Object>, BucketError> {
        let (mut listing, mut objects) = (self.s3.list(Some(&self.root)), BTreeMap::new());
        let rank = |it: &Object| (it.epoch == self.epoch, it.epoch);
        while let Some(entry) = listing.try_next().await.map_err(|it| self.failed(&it))? {
            if let (Some((key, epoch)), Ok(size)) =
                (self.parse(&entry.location), u32::try_from(entry.size))
            {
                let object = Object { epoch, size };
                let best = objects.entry(key).or_insert(object);
                *best = std::cmp::max_by_key(*best, object, rank);
            }
        }
        Ok(objects)
    }

    fn probe_path(&self) -> Path {
        self.below_root(&[&self.epoch.to_string(), "probe"])
    }

    /// Returns whether the object of an earlier probe is still there.
    pub async fn has_probe(&self) -> Result<bool, BucketError> {
        match self.s3.head(&self.probe_path()).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(self.failed(&error)),
        }
    }

    /// Checks that the bucket can be written and read. It leaves one small object.
    pub async fn probe(&self) -> Result<(), BucketError> {
        let path = self.probe_path();
        let written = self.s3.put(&path, "caprock\n".into()).await;
        written.map_err(|it| self.failed(&it))?;
        let read = self.s3.head(&path).await;
        read.map(drop).map_err(|it| self.failed(&it))
    }

    /// Returns the size of a chunk of this epoch, if the bucket has it.
    pub async fn size(&self, key: &Key) -> Result<Option<u32>, BucketError> {
        match self.s3.head(&self.path(key, self.epoch)).await {
            Ok(entry) => Ok(u32::try_from(entry.size).ok()),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed(&error)),
        }
    }

    pub async fn get(&self, key: &Key, epoch: u64) -> Result<Found, BucketError> {
        let response = match self.s3.get(&self.path(key, epoch)).await {
            Ok(response) => response,
            Err(object_store::Error::NotFound { .. }) => return Ok(Found::Nothing),
            Err(error) => return Err(self.failed(&error)),
        };
        if response.meta.size > MAX_MANIFEST_BYTES as u64 {
            return Ok(Found::Damaged);
        }
        let data = response.bytes().await.map_err(|it| self.failed(&it))?;
        let hashed = data.clone();
        let digest = tokio::task::spawn_blocking(move || caprock_trees::digest(&hashed)).await;
        let digest: Digest = digest.map_err(|it| BucketError::new(&self.url, it.to_string()))?;
        if digest == key.digest {
            Ok(Found::Intact(data))
        } else {
            Ok(Found::Damaged)
        }
    }

    pub async fn put(&self, key: &Key, data: Bytes) -> Result<(), BucketError> {
        let written = self.s3.put(&self.path(key, self.epoch), data.into()).await;
        written.map(drop).map_err(|it| self.failed(&it))
    }

    pub async fn delete(&self, key: &Key) -> Result<(), BucketError> {
        match self.s3.delete(&self.path(key, self.epoch)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(&error)),
        }
    }
}

/// Describes an error by the cause of a failed connection, or by the server's error code.
fn describe(error: &object_store::Error) -> String {
    let first: &(dyn Error + 'static) = error;
    let causes = Vec::from_iter(std::iter::successors(Some(first), |it| (*it).source()));
    if let Some(cause) = causes.last()
        && causes.iter().any(|it| it.is::<HttpError>())
    {
        return format!("cannot reach the server ({cause})");
    }
    let text = error.to_string();
    let code = text
        .split("<Code>")
        .nth(1)
        .and_then(|it| it.split('<').next());
    let code = code.filter(|it| it.len() < 64 && it.chars().all(char::is_alphanumeric));
    let code = code.unwrap_or(match error {
        object_store::Error::PermissionDenied { .. } => "AccessDenied",
        object_store::Error::NotFound { .. } => "NotFound",
        _ => "an unexpected response",
    });
    format!("the server answers with {code}; check the bucket's name and store-credentials")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(url: &str, cluster_id: &str) -> Client {
        let text = r#"{"endpoint": "http://bucket.invalid", "region": "r", "access_key_id": "a",
            "secret_access_key": "s"}"#;
        let credentials = BucketCredentials::parse(text).unwrap();
        Client::new(url, &credentials, cluster_id, 7).unwrap()
    }

    #[test]
    fn only_chunks_of_this_cluster_are_recognized() {
        let (own, other) = (client("s3://b/x//y/", "c1"), client("s3://b/x/y", "c10"));
        for owner in ["", "../team/ann"] {
            let key = Key::new(owner, Digest([1; 32]));
            let path = own.path(&key, 3);
            assert!(path.as_ref().starts_with("x/y/c1/3/owner-"), "{path}");
            assert_eq!(own.parse(&other.path(&key, 3)), None);
            assert_eq!(own.parse(&path), Some((key, 3)));
        }
        assert_eq!(own.parse(&own.below_root(&["7", "probe"])), None);
    }

    #[test]
    fn error_has_only_the_code_of_the_response() {
        let body = "<Error><Code>InvalidAccessKeyId</Code><AWSAccessKeyId>AKIA</AWSAccessKeyId>";
        let text = describe(&object_store::Error::Generic {
            store: "S3",
            source: body.into(),
        });
        assert!(text.contains("InvalidAccessKeyId") && !text.contains("AKIA"));
    }
}
