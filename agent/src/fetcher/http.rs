//! HTTP and HTTPS: redirects, the user and password of the URL, and the proxies of the environment
//! (`http_proxy`, `https_proxy`, `all_proxy`, `no_proxy`).

use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Client, StatusCode, Url};

use super::error::DownloadError;
use super::saving::Saving;
use super::tls;

/// Timeout for connecting to a server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_REDIRECTS: usize = 30;

pub async fn download(url: Url, saving: &mut Saving) -> Result<(), DownloadError> {
    let client = Client::builder()
        .tls_backend_preconfigured(tls::config()?)
        .connect_timeout(CONNECT_TIMEOUT)
        .redirect(Policy::limited(MAX_REDIRECTS))
        .user_agent(concat!("caprock/", env!("CARGO_PKG_VERSION")))
        .build()
        .map_err(redact)?;
    let answer = async { client.get(url).send().await.map_err(redact) };
    let mut response = saving.step(answer).await?;
    if response.status() != StatusCode::OK {
        let code = response.status().as_u16();
        return Err(DownloadError::Status(code));
    }
    saving
        .save(async || response.chunk().await.map_err(redact))
        .await
}

/// Removes the URL, which may contain a password. The caller reports it without one.
fn redact(error: reqwest::Error) -> DownloadError {
    DownloadError::Http(error.without_url())
}
