//! Errors of the fetcher. Each message includes its cause, because it becomes a task's status
//! message. Messages that start with a capital letter follow Mesos.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use caprock_model::DurationMs;
use suppaftp::FtpError;

/// One of a command's URIs cannot be fetched.
#[derive(Debug, thiserror::Error)]
#[error("Failed to fetch '{uri}': {reason}")]
pub struct FetchError {
    /// The URI without its password and its query.
    pub uri: String,
    /// The text of the cause, without the query, which is part of the file's name.
    pub reason: String,
}

/// The reason why a URI cannot be fetched.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("empty URI")]
    Empty,
    #[error("Malformed URI ({0})")]
    Malformed(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("Malformed URI (missing path)")]
    NoPath,
    #[error("file URI only supports absolute paths")]
    RelativeFileUri,
    #[error("a relative path needs the agent's flag --frameworks-home")]
    NoFrameworksHome,
    #[error(
        "this scheme is not supported without a Hadoop client, and '{}' cannot be started: \
         {source}; set the agent's flag --hadoop-home, or use http, https, ftp, ftps, file or a \
         path",
        program.display()
    )]
    NoHadoop { program: PathBuf, source: io::Error },
    #[error("HDFS copyToLocal failed ({status}): {cause}")]
    Hadoop { status: ExitStatus, cause: String },
    #[error("the output file '{0}' is not inside the sandbox")]
    OutsideSandbox(String),
    #[error("the destination '{0}' leads through a link: choose another path")]
    ThroughLink(String),
    #[error("an earlier download has the same file name: give each a 'destination'")]
    SameName,
    #[error("Local URI '{}' does not exist", .0.display())]
    Missing(PathBuf),
    #[error("'{}' is a directory", .0.display())]
    Directory(PathBuf),
    #[error("'{}' is not a regular file", .0.display())]
    NotRegular(PathBuf),
    #[error("cannot {action} {}: {source}", path.display())]
    File {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("its SHA-256 checksum is {actual}, not {expected}")]
    Checksum { expected: String, actual: String },
    #[error("Error downloading resource: {0}")]
    Download(#[from] DownloadError),
    #[error("Failed to extract {}: {}", name.display(), with_causes(source))]
    Extract { name: PathBuf, source: io::Error },
}

impl Error {
    pub(super) fn file(action: &'static str, path: &Path, source: io::Error) -> Self {
        Self::File {
            action,
            path: path.into(),
            source,
        }
    }
}

/// A download failed.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    #[error("received HTTP return code {0}")]
    Status(u16),
    #[error("{}", with_causes(.0))]
    Http(#[source] reqwest::Error),
    #[error("{}", ftp_message(.0))]
    Ftp(#[source] FtpError),
    #[error("the URI contains characters that FTP cannot send")]
    FtpCharacters,
    #[error("no data received for {}", DurationMs::from(*.0))]
    Stalled(Duration),
    #[error("cannot write: {0}")]
    Write(#[source] io::Error),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Formats a library's error with its causes, because the outermost one often names only a
/// stage.
fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let more = cause.to_string();
        if !text.ends_with(&more) {
            text = format!("{text}: {more}");
        }
    }
    text
}

fn ftp_message(error: &FtpError) -> String {
    match error {
        FtpError::UnexpectedResponse(response) => {
            let code = response.status.code();
            let text = String::from_utf8_lossy(&response.body);
            format!("received FTP return code {code}: {}", text.trim())
        }
        other => other.to_string(),
    }
}
