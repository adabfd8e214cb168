//! Errors of this crate. Each message includes its cause, because it becomes a task's status
//! message.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use caprock_model::DurationMs;
use oci_spec::OciSpecError;
use reqwest::StatusCode;
use tokio::task::JoinError;

/// An image cannot be provided.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid image name '{name}': {source}")]
    Name { name: String, source: NameError },
    /// All containers that wait for the same pull share its error.
    #[error("cannot pull the image '{name}': {source}")]
    Pull {
        name: String,
        source: Arc<PullError>,
    },
}

/// An image name is invalid.
#[derive(Debug, thiserror::Error)]
pub enum NameError {
    #[error("remove '{scheme}://' and write '{rest}'")]
    Scheme { scheme: String, rest: String },
    #[error("'{0}' is not a digest of the form sha256:0123...")]
    DigestAlgorithm(String),
    #[error("'{value}' is not a digest: {source}")]
    Digest { value: String, source: OciSpecError },
    #[error("the tag after the last ':' is empty")]
    EmptyTag,
    #[error(
        "invalid tag '{0}': expected up to 128 letters, digits, '_', '.' and '-', not starting \
         with '.' or '-'"
    )]
    Tag(String),
    #[error("invalid registry port '{0}'")]
    Port(String),
    #[error("invalid registry host '{0}'")]
    Host(String),
    #[error("the repository name is empty")]
    EmptyRepository,
    #[error("the repository name is longer than {0} characters")]
    TooLong(usize),
    #[error("a repository name must be lower case: '{0}'")]
    UpperCase(String),
    #[error("a repository name cannot contain {0:?}")]
    Character(char),
    #[error("this is an image ID, but registries only know names")]
    ImageId,
    #[error("the repository name has an extra '/'")]
    ExtraSlash,
    #[error(
        "'{0}' must begin and end with a letter or a digit, with at most one '.' or two '_' in a \
         row"
    )]
    Component(String),
}

/// The value of `--docker-registry` is invalid.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error(
        "'{0}': images cannot be read from HDFS; copy them to a local directory, or push them to \
         a registry"
    )]
    Hdfs(String),
    #[error("'{0}' is neither http:// nor https://")]
    Scheme(String),
    #[error(
        "'{value}' is neither a registry, such as https://registry-1.docker.io, nor an absolute \
         path: {source}"
    )]
    Invalid { value: String, source: NameError },
}

/// A task's `Image` message is invalid or unsupported.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error("images of type APPC are not supported: use type DOCKER")]
    Appc,
    #[error("an image of type DOCKER needs the field 'docker'")]
    MissingDocker,
    #[error("an image's 'credential' is not supported: put the login into 'config'")]
    Credential,
    #[error(
        "a pull secret of type REFERENCE cannot be resolved here: use type VALUE with the \
         contents of a Docker configuration"
    )]
    SecretReference,
    #[error("a pull secret of type VALUE needs the field 'value'")]
    MissingSecretValue,
}

/// A Docker configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("invalid UTF-8: {0}")]
    Encoding(#[from] std::str::Utf8Error),
    #[error("invalid JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("expected a JSON object, as `docker login` writes it")]
    NotAnObject,
    #[error("'{field}' must be {expected}")]
    WrongType {
        field: String,
        expected: &'static str,
    },
    #[error("'{present}' is set, but '{missing}' is missing")]
    Incomplete {
        present: &'static str,
        missing: &'static str,
    },
    /// This variant has no source, because a decoding error would quote part of the password.
    #[error("'auth' must be user:password in Base64, as `docker login` writes it")]
    Auth,
    #[error("the login for '{registry}': {source}")]
    Login { registry: String, source: Box<Self> },
}

/// A credential helper failed.
#[derive(Debug, thiserror::Error)]
pub enum HelperError {
    #[error("its name must not contain '/'")]
    InvalidName,
    #[error("it is not in the agent's PATH")]
    NotFound,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("timed out after {}", DurationMs::from(*.0))]
    Timeout(Duration),
    #[error("{status}: {output}")]
    Exited { status: ExitStatus, output: String },
    #[error("invalid JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("its output lacks 'Username' or 'Secret'")]
    Incomplete,
}

/// A request to a registry or to its token server failed.
///
/// `details` holds the messages from the response body in parentheses, or is empty.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error("{registry} has no such image{details}")]
    NotFound { registry: String, details: String },
    #[error(
        "{registry} denies {user} access to '{repository}', or the image does not \
         exist{details}"
    )]
    Denied {
        registry: String,
        repository: String,
        user: String,
        details: String,
    },
    #[error(
        "{registry} has no public image '{repository}'{details}; a private image needs a login, \
         from the agent's Docker configuration or a pull secret"
    )]
    NotPublic {
        registry: String,
        repository: String,
        details: String,
    },
    #[error("{registry} is rate limiting requests{details}")]
    RateLimited { registry: String, details: String },
    #[error("{server} answered {status}{details}")]
    Status {
        server: String,
        status: StatusCode,
        details: String,
    },
    #[error("{source}; retry after {}", DurationMs::from(*delay).rounded())]
    RetryTooLate { delay: Duration, source: Box<Self> },
    #[error("the registry's response is larger than {} MiB", .0 >> 20)]
    ResponseTooLarge(u64),
    #[error("the connection ended after {received} of {size} bytes")]
    Truncated { received: u64, size: u64 },
    #[error("the registry sent more than the expected {0} bytes")]
    Oversized(u64),
    #[error("no data received from the registry for {}", DurationMs::from(*.0))]
    Stalled(Duration),
    #[error(
        "{host} does not use TLS ({}); to allow plaintext, add it to --insecure-registries",
        root_cause(source)
    )]
    Plaintext {
        host: String,
        source: reqwest::Error,
    },
    #[error(
        "the certificate of {host} is not trusted ({}); add its CA to --registry-ca-files",
        root_cause(source)
    )]
    Untrusted {
        host: String,
        source: reqwest::Error,
    },
    #[error("the TLS handshake with {host} failed: {}", root_cause(source))]
    Tls {
        host: String,
        source: reqwest::Error,
    },
    #[error("cannot connect to {host}: {}", root_cause(source))]
    Connect {
        host: String,
        source: reqwest::Error,
    },
    #[error("the connection to {host} broke: {}", root_cause(source))]
    Disconnected {
        host: String,
        source: reqwest::Error,
    },
    #[error("{}", root_cause(.0))]
    Request(#[source] reqwest::Error),
    #[error("{0} needs a user name and a password, but its login is a token")]
    NeedsPassword(String),
    #[error(
        "{0} needs a login: add one to the agent's Docker configuration, or give the task a pull \
         secret"
    )]
    NeedsLogin(String),
    #[error("{registry} asks for an unknown authentication scheme: '{challenge}'")]
    UnknownScheme { registry: String, challenge: String },
    #[error("the registry names the invalid token server '{realm}': {source}")]
    InvalidRealm {
        realm: String,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("the registry asks for the login to be sent to {0} without encryption")]
    PlaintextLogin(String),
    #[error("the token contains invalid characters")]
    InvalidToken(#[from] reqwest::header::InvalidHeaderValue),
    #[error("the registry's token server responded without a token")]
    NoToken,
    #[error("{registry} refuses the login of {user}{details}")]
    LoginRefused {
        registry: String,
        user: String,
        details: String,
    },
    #[error("{registry} issues no token without a login{details}")]
    AnonymousRefused { registry: String, details: String },
}

/// A pull failed.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    #[error("{0}")]
    Registry(#[from] RegistryError),
    #[error("the pull secret is not a valid Docker configuration: {0}")]
    PullSecret(#[source] ConfigError),
    #[error(
        "the pull secret refers to the credential helper '{0}'; it must contain the login \
         itself"
    )]
    HelperInPullSecret(String),
    #[error("the Docker configuration in '{origin}' is invalid: {source}")]
    Config { origin: String, source: ConfigError },
    #[error("the credential helper {program} failed: {source}")]
    Helper {
        program: String,
        source: HelperError,
    },
    #[error("cannot read certificates from '{}': {source}", path.display())]
    Certificates {
        path: PathBuf,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error(
        "'{}' contains no PEM certificate, which begins with -----BEGIN CERTIFICATE-----",
        .0.display()
    )]
    NoCertificate(PathBuf),
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] rustls::Error),
    #[error("the digest algorithm '{0}' is not supported")]
    DigestAlgorithm(String),
    #[error("the content does not match its digest: got {actual} instead of {expected}")]
    DigestMismatch { expected: String, actual: String },
    #[error("invalid image manifest: {0}")]
    Manifest(#[source] serde_json::Error),
    #[error(
        "the image has an obsolete manifest (schema 1): pull it with a current Docker and push \
         it again"
    )]
    Schema1,
    #[error("the image is not available for {platform}, only for {available}")]
    Platform { platform: String, available: String },
    #[error("image indexes are nested more than {0} deep")]
    IndexTooDeep(usize),
    #[error("it is not a container image, or its configuration is corrupt: {0}")]
    ImageConfig(#[source] serde_json::Error),
    #[error("the image has {layers} layers, but its configuration lists {listed}")]
    LayerCount { layers: usize, listed: usize },
    #[error("layer {number} of {count}: {source}")]
    Layer {
        number: usize,
        count: usize,
        source: Box<Self>,
    },
    #[error("'{}': {source}", path.display())]
    Archive { path: PathBuf, source: Box<Self> },
    #[error(
        "it has neither index.json nor manifest.json, as `skopeo copy` and `docker save` write \
         them"
    )]
    NotAnArchive,
    #[error("{name} is not a list of images: {source}")]
    ImageList {
        name: &'static str,
        source: serde_json::Error,
    },
    #[error("the archive refers to '{0}', but does not contain it")]
    MissingFile(String),
    #[error("'{name}' is larger than {} MiB", limit_bytes >> 20)]
    FileTooLarge { name: String, limit_bytes: u64 },
    /// `found` summarizes the images and the unreadable archives in the directory.
    #[error("'{}' has no such image; it has {found}", root.display())]
    NotInDirectory { root: PathBuf, found: String },
    #[error("cannot read {what}: {source}")]
    Read { what: String, source: io::Error },
    #[error("the disk of '{}' is full ({source})", path.display())]
    DiskFull { path: PathBuf, source: io::Error },
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("a background task failed: {0}")]
    Task(#[from] JoinError),
    #[error("the pull crashed; see the agent's log")]
    Crashed,
}

impl PullError {
    /// Returns whether the registry could not say which image a name stands for.
    pub(crate) fn is_outage(&self) -> bool {
        match self {
            Self::Registry(RegistryError::Status { status, .. }) => status.is_server_error(),
            Self::Registry(error) => matches!(
                error,
                RegistryError::Connect { .. }
                    | RegistryError::Disconnected { .. }
                    | RegistryError::Tls { .. }
                    | RegistryError::Request(_)
                    | RegistryError::Stalled(_)
                    | RegistryError::Truncated { .. }
                    | RegistryError::RateLimited { .. }
                    | RegistryError::RetryTooLate { .. }
            ),
            _ => false,
        }
    }

    pub(crate) fn read(what: impl Into<String>, source: io::Error) -> Self {
        Self::Read {
            what: what.into(),
            source,
        }
    }
}

/// Returns an error and its causes. An I/O error does not report the error that it wraps as its
/// source.
pub(crate) fn causes<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |&error| {
        match error.downcast_ref().and_then(io::Error::get_ref) {
            Some(inner) => Some(inner),
            None => error.source(),
        }
    })
}

/// Returns the innermost cause, because the outer causes of an HTTP error only name stages of the
/// client.
fn root_cause(error: &reqwest::Error) -> String {
    causes(error)
        .last()
        .map(ToString::to_string)
        .unwrap_or_default()
}
