//! The HTTP requests below the S3 library: their time limits, and the causes of their failures.

use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures::StreamExt;
use http::header::{HeaderValue, RANGE};
use http::{Method, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use rustls::{ClientConfig, RootCertStore};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest silence of the server. A slow link may take longer for a whole chunk.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// The slowest uplink. The progress of an upload is hidden by the buffers on its way.
const UPLOAD_BYTES_PER_SECOND: u64 = 8 << 10;

/// Marks a GET that only checks whether an object can be read. HEAD succeeds for an archived
/// object, and its failures have no code. The library's own ranges would fail with a server that
/// sends the whole object.
#[derive(Clone, Copy, Debug)]
pub(super) struct FirstByte;

/// What the responses have revealed about the bucket's configuration.
#[derive(Debug, Default)]
pub(super) struct Observed {
    /// Whether the last deletion has left a version.
    pub keeps_versions: AtomicBool,
    /// Whether the last object that was written will expire.
    pub expires_objects: AtomicBool,
}

/// A response that is no success. The rest of its body may repeat the access key.
#[derive(Clone, Debug, thiserror::Error)]
#[error("status {status}")]
pub(super) struct Refusal {
    pub status: StatusCode,
    pub code: Option<String>,
    region: Option<String>,
    is_from_metadata: bool,
}

impl Refusal {
    async fn read(response: HttpResponse, is_from_metadata: bool) -> Self {
        let (head, body) = response.into_parts();
        let (mut parts, mut text) = (body.bytes_stream(), Vec::new());
        while text.len() < 4_096
            && let Ok(Some(Ok(part))) = tokio::time::timeout(READ_TIMEOUT, parts.next()).await
        {
            text.extend_from_slice(&part);
        }
        let text = String::from_utf8_lossy(&text);
        let element = |tag: &str| text.split_once(tag)?.1.split('<').next().and_then(word);
        let header = head.headers.get("x-amz-bucket-region");
        let region = header.and_then(|it| word(it.to_str().ok()?));
        Self {
            status: head.status,
            code: element("<Code>"),
            region: region.or_else(|| element("<Region>")),
            is_from_metadata,
        }
    }

    /// Returns whether the server has no object of this name.
    pub fn is_absence(&self) -> bool {
        let is_about_object = self.code.as_deref().is_none_or(|it| it == "NoSuchKey");
        self.status == StatusCode::NOT_FOUND && is_about_object && !self.is_from_metadata
    }

    fn explain(&self) -> String {
        let status = format!("status {}", self.status.as_u16());
        if self.is_from_metadata {
            return format!(
                "the metadata service answers with {status}; attach a role to this master's \
                 instance"
            );
        }
        let code = self.code.as_deref().unwrap_or(&status);
        let remedy = match code {
            "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired" => {
                "replace the session_token in store-credentials, or use instance_role"
            }
            "RequestTimeTooSkewed" => "correct the clock of this master or of the server",
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" => "check the keys in store-credentials",
            "AccessDenied" => "allow s3:ListBucket, s3:GetObject, s3:PutObject and s3:DeleteObject",
            "NoSuchBucket" => "create the bucket, or correct its name",
            "SecondLevelDomainForbidden"
            | "PathStyleDomainForbidden"
            | "VirtualHostDomainRequired" => "set virtual_hosts in store-credentials",
            "InvalidObjectState" => "restore the object from its archive",
            _ if self.status.is_redirection() || code == "AuthorizationHeaderMalformed" => {
                let region = self.region.as_deref().unwrap_or("that of the bucket");
                &format!("set the region in store-credentials to {region}, and check the endpoint")
            }
            _ if self.is_temporary() => "it is overloaded or failing",
            _ => "check the bucket's name and store-credentials",
        };
        format!("the server answers with {code}; {remedy}")
    }

    fn is_temporary(&self) -> bool {
        let is_busy = [StatusCode::TOO_MANY_REQUESTS, StatusCode::REQUEST_TIMEOUT];
        self.status.is_server_error() || is_busy.contains(&self.status)
    }
}

/// Returns a server's text if it is safe to show.
fn word(text: &str) -> Option<String> {
    let is_plain = text
        .chars()
        .all(|it| it.is_ascii_alphanumeric() || it == '-');
    (is_plain && (1..64).contains(&text.len())).then(|| text.to_owned())
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    let first: &(dyn Error + 'static) = error;
    std::iter::successors(Some(first), |it| (*it).source())
}

/// Returns the response behind an error.
pub(super) fn refusal(error: &object_store::Error) -> Option<&Refusal> {
    causes(error).find_map(|it| it.downcast_ref())
}

/// Returns the cause of an error and its remedy, without the endpoint or the keys.
pub(super) fn describe(error: &object_store::Error) -> String {
    if let Some(refusal) = refusal(error) {
        return refusal.explain();
    }
    let cause = causes(error)
        .last()
        .filter(|_| causes(error).any(|it| it.is::<HttpError>()));
    let Some(cause) = cause else {
        return "the response is not that of an S3 server; check store-credentials".to_owned();
    };
    if causes(error).any(|it| it.is::<NoMetadata>()) {
        return format!("cannot get the instance's role from the metadata service ({cause})");
    }
    if causes(error).any(is_about_certificate) {
        return format!(
            "cannot verify the server ({cause}); each master must trust the issuer of its \
             certificate, and a self-signed one needs basicConstraints=CA:FALSE"
        );
    }
    format!("cannot reach the server ({cause})")
}

/// An I/O error hides the error that it wraps from `source`.
fn is_about_certificate(error: &(dyn Error + 'static)) -> bool {
    let wrapped = error.downcast_ref().and_then(std::io::Error::get_ref);
    match wrapped {
        Some(wrapped) => is_about_certificate(wrapped),
        None => matches!(
            error.downcast_ref(),
            Some(rustls::Error::InvalidCertificate(_))
        ),
    }
}

#[derive(Debug, thiserror::Error)]
#[error("no response from the metadata service")]
struct NoMetadata(#[source] HttpError);

#[derive(Clone, Debug)]
pub(super) struct Transport {
    downloads: reqwest::Client,
    /// Has no read timeout, which would include the upload.
    uploads: reqwest::Client,
    /// Uses no proxy, which would return the role of its own machine.
    metadata: reqwest::Client,
    observed: Arc<Observed>,
}

impl Transport {
    /// Reads the system's certificates. `host` is the server's, if it is not that of AWS.
    pub fn new(host: Option<&str>, observed: Arc<Observed>) -> anyhow::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let tls = ClientConfig::builder_with_provider(Arc::new(caprock_tls::provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let client = |is_direct: bool| {
            let client = reqwest::Client::builder()
                .tls_backend_preconfigured(tls.clone())
                .connect_timeout(CONNECT_TIMEOUT)
                .redirect(reqwest::redirect::Policy::none());
            if is_direct { client.no_proxy() } else { client }
        };
        // A proxy would connect to its own loopback address.
        let host = host.unwrap_or_default().trim_matches(['[', ']']);
        let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        Ok(Self {
            downloads: client(is_local).read_timeout(READ_TIMEOUT).build()?,
            uploads: client(is_local).build()?,
            metadata: client(true).timeout(CONNECT_TIMEOUT).build()?,
            observed,
        })
    }

    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let method = request.method().clone();
        if request.extensions().get::<FirstByte>().is_some() {
            let range = HeaderValue::from_static("bytes=0-0");
            request.headers_mut().insert(RANGE, range);
        }
        let response = if method == Method::PUT {
            let seconds = request.body().content_length() as u64 / UPLOAD_BYTES_PER_SECOND;
            let limit = READ_TIMEOUT + Duration::from_secs(seconds);
            let sent = tokio::time::timeout(limit, self.uploads.call(request)).await;
            sent.map_err(|error| HttpError::new(HttpErrorKind::Timeout, error))??
        } else {
            self.downloads.call(request).await?
        };
        let header = |name: &str| response.headers().get(name);
        if response.status().is_success() && method == Method::PUT {
            let expires = header("x-amz-expiration").is_some();
            self.observed.expires_objects.store(expires, Relaxed);
        }
        if response.status().is_success() && method == Method::DELETE {
            let has_version = header("x-amz-version-id").is_some_and(|it| it != "null");
            self.observed.keeps_versions.store(has_version, Relaxed);
        }
        Ok(response)
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[tonic::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // Every request to the bucket is signed.
        let is_for_metadata = !request.headers().contains_key(http::header::AUTHORIZATION);
        let response = if is_for_metadata {
            let response = self.metadata.call(request).await;
            response.map_err(|error| HttpError::new(error.kind(), NoMetadata(error)))?
        } else {
            self.send(request).await?
        };
        if response.status().is_success() {
            return Ok(response);
        }
        // The library would keep only a text. The kind decides whether it tries again.
        let refusal = Refusal::read(response, is_for_metadata).await;
        let kind = if refusal.is_temporary() {
            HttpErrorKind::Request
        } else {
            HttpErrorKind::Unknown
        };
        Err(HttpError::new(kind, refusal))
    }
}
