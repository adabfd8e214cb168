//! Downloads a URL to a file. A download may take any time while it makes progress.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use caprock_model::DurationMs;
use reqwest::Url;

use super::error::{DownloadError, Error};
use super::saving::Saving;
use super::{ftp, http};

/// Downloads a URL. Fails if it averages less than one byte per second for `stall_timeout`, like
/// curl's low speed limit in Mesos.
pub fn download(url: Url, target: &Path, stall_timeout: DurationMs) -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(DownloadError::Io)?;
    let file = File::create(target).map_err(|error| Error::file("create", target, error))?;
    let mut saving = Saving {
        file,
        stall_timeout: Duration::from_millis(stall_timeout.0.unsigned_abs()),
    };
    let outcome = runtime.block_on(async {
        match url.scheme() {
            "ftp" | "ftps" => ftp::download(&url, &mut saving).await,
            _ => http::download(url, &mut saving).await,
        }
    });
    // Do not wait for a hanging DNS lookup.
    runtime.shutdown_background();
    Ok(outcome?)
}
