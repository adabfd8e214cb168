//! One HTTP/1.1 request to one address. Redirects of a master are followed here.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use caprock_model::DurationMs;
pub use caprock_tls::Connector;
use caprock_tls::HttpClient;
pub use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use http_body_util::BodyExt;
pub use hyper::body::Incoming;

use crate::error::proxy;
use crate::failover::Request;
use crate::tls::{self, HTTPS};
use crate::{ClientError, ErrorCode};

/// Media type of the endpoints that are not protobuf.
pub const JSON: &str = "application/json";

/// Media type of the API.
pub const PROTOBUF: &str = "application/x-protobuf";

/// Requests that are repeated with the same key are executed once.
pub(crate) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("caprock-idempotency-key");

/// Generates a unique idempotency key.
pub(crate) fn new_key() -> HeaderValue {
    let key = uuid::Uuid::new_v4().to_string();
    HeaderValue::from_str(&key).expect("a UUID is visible ASCII")
}

/// The maximum number of redirects. A master redirects only to the leader, but the leader may
/// change meanwhile.
const MAX_REDIRECTS: usize = 5;

/// The timeout for a master's response headers, needed because a machine that loses power closes no
/// connections. Masters hold calls without a leader for a shorter time.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// The timeout for each piece of a response body.
const PIECE_TIMEOUT: Duration = Duration::from_secs(30);

/// A pool of connections.
#[derive(Debug, Clone)]
pub struct Http {
    client: HttpClient,
    /// The connections for requests with a password or a token.
    for_credentials: HttpClient,
}

impl Default for Http {
    fn default() -> Self {
        // Probes carry no credentials, but must reach a master in the way that its requests do.
        Self::with_connector(crate::credentials::connector())
    }
}

impl Http {
    /// Creates a pool with other certificates than those of [`tls::share`].
    pub fn with_connector(connector: Connector) -> Self {
        Http {
            client: HttpClient::new(connector.clone()),
            for_credentials: HttpClient::new(connector.for_credentials()),
        }
    }

    /// Creates the pool of an executor. Its agent is on the same machine, although in a container
    /// it has another address.
    pub(crate) fn of_executor() -> Self {
        let client = HttpClient::new(tls::connector());
        Http {
            for_credentials: client.clone(),
            client,
        }
    }

    /// Sends a protobuf body with POST. Returns the response, whatever its status, and the address
    /// that sent it.
    pub async fn post(
        &self,
        address: &str,
        path: &str,
        headers: &HeaderMap,
        body: Bytes,
    ) -> Result<(String, Response<Incoming>), ClientError> {
        let mut headers = headers.clone();
        let protobuf = HeaderValue::from_static(PROTOBUF);
        headers.insert(header::CONTENT_TYPE, protobuf.clone());
        headers.entry(header::ACCEPT).or_insert(protobuf);
        self.send(Method::POST, address, path, headers, body).await
    }

    /// Sends a GET request for a path.
    pub async fn get(
        &self,
        address: &str,
        path: &str,
    ) -> Result<(String, Response<Incoming>), ClientError> {
        self.send(Method::GET, address, path, HeaderMap::new(), Bytes::new())
            .await
    }

    /// Sends one request. Returns the response, whatever its status, and the address that sent it.
    pub async fn send(
        &self,
        method: Method,
        address: &str,
        path: &str,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<(String, Response<Incoming>), ClientError> {
        let mut request = Request {
            method,
            path,
            headers,
            body,
        };
        crate::credentials::add_to(&mut request.headers);
        let request = &request;
        let send = |at: String| async move { self.exchange(&at, request.clone()).await };
        follow_redirects(address, send).await
    }

    /// Sends a request as it is, without credentials, and does not follow a redirect.
    pub(crate) async fn exchange(
        &self,
        address: &str,
        request: Request<'_>,
    ) -> Result<Response<Incoming>, ClientError> {
        let mut built = http::Request::builder()
            .method(request.method)
            .uri(tls::url(address, request.path))
            .body(request.body)
            .map_err(|_| ClientError::BadAddress(address.to_owned()))?;
        *built.headers_mut() = request.headers;
        let client = match built.headers().contains_key(header::AUTHORIZATION) {
            true => &self.for_credentials,
            false => &self.client,
        };
        let response = client.send(built).await;
        let response = response.map_err(|error| broken(address, &error))?;
        crate::epochs::note(address, response.headers());
        Ok(response)
    }
}

/// Calls `send` with this address, and again with each one that it is redirected to.
pub(crate) async fn follow_redirects<F>(
    address: &str,
    send: impl Fn(String) -> F,
) -> Result<(String, Response<Incoming>), ClientError>
where
    F: Future<Output = Result<Response<Incoming>, ClientError>>,
{
    let mut at = address.to_owned();
    for _ in 0..=MAX_REDIRECTS {
        let response = send(at.clone()).await?;
        if response.status() != StatusCode::TEMPORARY_REDIRECT {
            return Ok((at, response));
        }
        let target = redirect_target(&response, at.starts_with(HTTPS));
        at = target.ok_or_else(|| ClientError::BadAnswer {
            address: at.clone(),
            reason: "a redirect has no usable Location header".to_owned(),
        })?;
    }
    Err(ClientError::Unreachable {
        tried: address.to_owned(),
        last: "too many redirects".to_owned(),
    })
}

/// Waits at most `limit` for data from `address`.
pub(crate) async fn in_time<T>(
    address: &str,
    limit: Duration,
    awaited: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let done = tokio::time::timeout(limit, awaited).await;
    done.unwrap_or_else(|_| Err(silent(address, limit)))
}

pub(crate) fn silent(address: &str, limit: Duration) -> ClientError {
    let reason = match caprock_resolver::unresolved(address) {
        Some(error) => error.to_string(),
        None => format!("no data received for {}", DurationMs::from(limit)),
    };
    ClientError::Broken {
        address: address.to_owned(),
        reason,
    }
}

/// Returns the next bytes of a body, or `None` at its end.
pub(crate) async fn next_piece(
    address: &str,
    body: &mut Incoming,
) -> Result<Option<Bytes>, ClientError> {
    match body.frame().await {
        Some(Ok(frame)) => Ok(Some(frame.into_data().unwrap_or_default())),
        Some(Err(error)) => Err(broken(address, &error)),
        None => Ok(None),
    }
}

/// Reads the whole body of a response.
///
/// # Errors
/// Fails if the connection breaks or stalls.
pub async fn body_of(address: &str, response: Response<Incoming>) -> Result<Bytes, ClientError> {
    let mut body = response.into_body();
    let mut whole = BytesMut::new();
    while let Some(piece) = in_time(address, PIECE_TIMEOUT, next_piece(address, &mut body)).await? {
        whole.extend_from_slice(&piece);
    }
    Ok(whole.freeze())
}

/// Converts an unexpected status into an error that carries the response's text.
pub async fn expect_status(
    address: &str,
    response: Response<Incoming>,
    expected: &[StatusCode],
) -> Result<Response<Incoming>, ClientError> {
    if expected.contains(&response.status()) {
        return Ok(response);
    }
    let status = response.status();
    let media_type = response.headers().get(header::CONTENT_TYPE);
    let is_html = media_type.is_some_and(|it| it.as_bytes().starts_with(b"text/html"));
    let code = response.headers().get(ErrorCode::HEADER);
    let code = code.and_then(|name| ErrorCode::named(name.to_str().ok()?));
    let text = body_of(address, response).await?;
    let text = String::from_utf8_lossy(&text).into_owned();
    if let Some(error) = proxy::error_of(address, status, is_html, &text) {
        return Err(error);
    }
    Err(ClientError::of_response(
        address.to_owned(),
        status.as_u16(),
        code,
        text,
    ))
}

pub(crate) fn broken(address: &str, error: &(dyn std::error::Error + 'static)) -> ClientError {
    // hyper's message names only the stage, so append the underlying cause.
    let mut reason = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        reason = format!("{reason}: {cause}");
        source = cause.source();
    }
    ClientError::Broken {
        address: address.to_owned(),
        reason,
    }
}

/// Parses a `Location` header, which is either `//host:port/path`, as Mesos sends it, or an
/// absolute URL.
fn redirect_target(response: &Response<Incoming>, encrypted: bool) -> Option<String> {
    let location = response.headers().get(header::LOCATION)?.to_str().ok()?;
    let scheme = if encrypted { HTTPS } else { "" };
    Some(format!("{scheme}{}", authority(location)?))
}

fn authority(location: &str) -> Option<&str> {
    let rest = location.split_once("//")?.1;
    let authority = rest.split(['/', '?']).next()?;
    (!authority.is_empty()).then_some(authority)
}

#[cfg(test)]
mod tests {
    use super::authority;

    #[test]
    fn redirect_target_is_the_host_and_port_of_the_location() {
        assert_eq!(authority("//h:5050/master/x?y"), Some("h:5050"));
        assert_eq!(authority("http://h:5050"), Some("h:5050"));
        assert_eq!(authority("/relative"), None);
        assert_eq!(authority("//"), None);
    }
}
