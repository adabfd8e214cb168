//! The HTTP client for an issuer.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use caprock_auth::jwt;
use oauth2::{HttpRequest, HttpResponse};
use reqwest::Url;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::Refusal;

/// The provider may have used up a refresh token, so its answer is worth a long wait. Callers give
/// up sooner, and the request continues without them.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(60);
const READ_TIMEOUT: Duration = Duration::from_secs(15);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Parses a URL that keys or tokens may travel to.
pub(crate) fn secure_url(text: &str) -> anyhow::Result<Url> {
    let url = Url::parse(text).with_context(|| format!("invalid URL '{text}'"))?;
    let is_secure = url.scheme() == "https" || (url.scheme() == "http" && is_loopback(&url));
    ensure!(is_secure, "the URL '{text}' must start with https://");
    Ok(url)
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[derive(Debug)]
pub(crate) struct Client(reqwest::Client);

impl Client {
    /// Creates a client that trusts the system's CAs and these.
    pub fn new(issuer: &str, authorities: &[CertificateDer<'static>]) -> anyhow::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        for authority in authorities {
            roots.add(authority.clone()).context("invalid ca_file")?;
        }
        let provider = Arc::new(caprock_tls::provider());
        let tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let mut client = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .timeout(READ_TIMEOUT)
            .redirect(reqwest::redirect::Policy::none())
            .user_agent(concat!("caprock/", env!("CARGO_PKG_VERSION")));
        if is_loopback(&secure_url(issuer)?) {
            // A proxy would connect to its own loopback address.
            client = client.no_proxy();
        }
        Ok(Self(client.build()?))
    }

    pub async fn get<T: DeserializeOwned>(&self, url: &str) -> anyhow::Result<T> {
        let response = self.exchange(self.0.get(secure_url(url)?)).await?;
        let status = response.status();
        ensure!(status.is_success(), "{url} answered {status}");
        serde_json::from_slice(response.body()).with_context(|| format!("invalid JSON at {url}"))
    }

    /// Reads the claims at a userinfo endpoint. There are none if it refuses the token.
    pub async fn userinfo(&self, url: &str, access_token: &str) -> anyhow::Result<Option<Value>> {
        let request = self.0.get(secure_url(url)?).bearer_auth(access_token);
        let response = self.exchange(request).await?;
        let text = String::from_utf8_lossy(response.body());
        // The connection already authenticates a signed response.
        let claims = serde_json::from_str(&text).ok();
        let claims = claims.or_else(|| jwt::unverified(text.trim()));
        let claims = claims.filter(|it: &Value| it.is_object() && response.status().is_success());
        if claims.is_none() {
            let status = response.status().as_u16();
            tracing::warn!(url, status, "the userinfo endpoint returned no claims");
        }
        Ok(claims)
    }

    /// Sends a request of OAuth 2.
    pub async fn send(&self, request: HttpRequest) -> Result<HttpResponse, Refusal> {
        let (parts, body) = request.into_parts();
        let sent = async {
            let url = secure_url(&parts.uri.to_string())?;
            let request = self.0.request(parts.method, url).headers(parts.headers);
            self.exchange(request.body(body).timeout(EXCHANGE_TIMEOUT))
                .await
        };
        sent.await.map_err(|error| {
            Refusal::Unavailable(format!("cannot reach the login provider: {error:#}"))
        })
    }

    async fn exchange(&self, request: reqwest::RequestBuilder) -> anyhow::Result<HttpResponse> {
        let mut response = request.send().await?;
        let status = response.status();
        let is_down = status.is_server_error() || status == http::StatusCode::TOO_MANY_REQUESTS;
        ensure!(!is_down, "{} answered {status}", response.url());
        let mut whole = HttpResponse::default();
        (*whole.status_mut(), *whole.headers_mut()) = (status, response.headers().clone());
        while let Some(chunk) = response.chunk().await? {
            whole.body_mut().extend_from_slice(&chunk);
            let is_small = whole.body().len() <= RESPONSE_BYTES_MAX;
            ensure!(is_small, "{} sent more than 1 MB", response.url());
        }
        Ok(whole)
    }
}
