//! Sends one request to the next hop, and streams both bodies with backpressure.

use std::time::Duration;

use bytes::Bytes;
use caprock_http::{Body, Reply, accept, cors, reply, stream};
use caprock_master_api::headers::{CLIENT, FORWARDED_BY, PRINCIPAL, certified_principal};
use caprock_model::DurationMs;
use caprock_process::open_files::{self, Rank};
use caprock_tls::Connector;
use caprock_tls::client::{HttpClient, StreamedBody};
use http::header::{self, HeaderName};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body::Body as _;
use http_body_util::BodyExt;
use hyper::body::Incoming;

use crate::Gateway;
use crate::response::pass_on;

/// Marks an error that comes from the proxy and not from the agent.
const PROXY_ERROR: HeaderName = HeaderName::from_static("caprock-proxy-error");
/// The request headers that an agent receives.
pub const FORWARDED: [HeaderName; 6] = [
    header::ACCEPT,
    header::CONTENT_TYPE,
    header::IF_RANGE,
    header::RANGE,
    HeaderName::from_static("message-accept"),
    MESSAGE_CONTENT_TYPE,
];
/// The media type of the records in a streamed body.
pub const MESSAGE_CONTENT_TYPE: HeaderName = HeaderName::from_static("message-content-type");
/// A master may talk to thousands of agents, so it keeps few idle connections, and briefly.
const IDLE_CONNECTIONS: usize = 2;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// A command or a download cannot move to another master, so it survives a pause of this length.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Chunks of a request body that are buffered while the next hop is slow.
const CHUNKS_BUFFERED: usize = 4;
/// The response headers of an agent that a client receives. An agent must not set cookies or
/// redirect clients in the name of a master.
const RETURNED: [HeaderName; 8] = [
    header::ACCEPT_RANGES,
    header::CONTENT_DISPOSITION,
    header::CONTENT_LENGTH,
    header::CONTENT_RANGE,
    header::CONTENT_TYPE,
    header::WWW_AUTHENTICATE,
    caprock_auth::proxied::SESSION,
    MESSAGE_CONTENT_TYPE,
];

/// Why the next hop did not respond.
#[derive(Debug, thiserror::Error)]
pub enum NoResponse {
    #[error("no response within {}", DurationMs::from(*.0))]
    Timeout(Duration),
    #[error("{0}")]
    Failed(String),
}

/// A pool of connections to agents, or from a gateway to masters.
#[derive(Debug, Clone)]
pub struct Relay(HttpClient);

impl Relay {
    /// Creates a relay that connects through `link`.
    pub fn new(link: Connector) -> Self {
        let client = HttpClient::with_pool(link, IDLE_CONNECTIONS, Some(IDLE_TIMEOUT));
        Self(client)
    }

    /// Sends a request once. The timeout ends when the response headers arrive.
    pub async fn send(
        &self,
        method: &Method,
        url: &str,
        mut headers: HeaderMap,
        body: Body,
        timeout: Option<Duration>,
    ) -> Result<Response<Incoming>, NoResponse> {
        if !open_files::has_room_for(Rank::Client) {
            return Err(NoResponse::Failed(open_files::refusal()));
        }
        // A server that answers before the end of a stream closes the connection without saying so,
        // which would fail the next request on it.
        if body.size_hint().exact().is_none() {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        let request = Request::builder().method(method).uri(url).body(body);
        let mut request = request.map_err(|error| NoResponse::Failed(error.to_string()))?;
        *request.headers_mut() = headers;
        let response = self.0.stream(request.map(StreamedBody::new));
        let response = match timeout {
            Some(limit) => tokio::time::timeout(limit, response)
                .await
                .map_err(|_| NoResponse::Timeout(limit))?,
            None => response.await,
        };
        response.map_err(|error| NoResponse::Failed(root_cause(&error)))
    }
}

/// Builds an error response that is marked as coming from the proxy.
pub fn error(status: StatusCode, text: String) -> Box<Reply> {
    let mut reply = reply::text(status, text);
    let marker = HeaderValue::from_static("1");
    reply.headers_mut().insert(PROXY_ERROR, marker);
    Box::new(reply)
}

fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// Returns the headers with these names.
pub fn only(headers: &HeaderMap, names: &[HeaderName]) -> HeaderMap {
    let kept = headers.iter().filter(|(name, _)| names.contains(name));
    kept.map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Converts an agent's response for the client. Tasks choose the content of their files, so
/// browsers must not run it with the master's origin.
pub fn from_agent(mut response: Response<Incoming>) -> Reply {
    let mut headers = only(response.headers(), &RETURNED);
    for (name, value) in [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CONTENT_SECURITY_POLICY, "sandbox"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    *response.headers_mut() = headers;
    pass_on(response)
}

/// Returns the next bytes of a request body, or `None` when it ends or its client disconnects.
pub async fn next_data<B>(body: &mut B) -> Option<Bytes>
where
    B: http_body::Body<Data = Bytes> + Unpin,
{
    let frame = body.frame().await?.ok()?;
    Some(frame.into_data().unwrap_or_default())
}

/// Calls `send` with a body that consists of `received` and then `rest`, as it arrives.
pub async fn streaming<B, F: Future>(
    received: Bytes,
    mut rest: B,
    send: impl FnOnce(Body) -> F,
) -> F::Output
where
    B: http_body::Body<Data = Bytes> + Unpin,
{
    let (sender, stream) = stream::open(accept::RECORDIO, CHUNKS_BUFFERED);
    let copy = async move {
        let mut next = Some(received);
        while let Some(data) = next {
            if sender.send(data).await.is_err() {
                break;
            }
            next = next_data(&mut rest).await;
        }
        drop(sender);
        std::future::pending::<F::Output>().await
    };
    tokio::select! {
        response = send(stream.into_body()) => response,
        never = copy => never,
    }
}

/// Forwards a request below `/agents` from a gateway to the leader. A POST is streamed and never
/// repeated, because a command must not run twice.
pub(crate) async fn through_master(
    relay: &Relay,
    gateway: &Gateway,
    parts: &Parts,
    body: Incoming,
) -> Reply {
    // The master does not see the origin, so check it here. Every POST below `/agents` changes
    // something.
    if parts.method == Method::POST && parts.extensions.get::<cors::ReadOnlyOrigin>().is_some() {
        return cors::foreign_origin();
    }
    let mut headers = only(&parts.headers, &FORWARDED);
    let for_master = [header::AUTHORIZATION, header::CONTENT_ENCODING];
    headers.extend(only(&parts.headers, &for_master));
    caprock_master_api::headers::mark_source(parts, &mut headers);
    let peer = parts.extensions.get::<caprock_tls::Peer>();
    for (header, value) in [
        (FORWARDED_BY, Some(gateway.settings.name.clone())),
        (CLIENT, peer.map(|peer| peer.address.to_string())),
        (PRINCIPAL, certified_principal(parts)),
    ] {
        let value = value.and_then(|value| HeaderValue::from_str(&value).ok());
        headers.extend(value.map(|value| (header, value)));
    }
    let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
    let mut input = (parts.method == Method::POST).then_some(body);
    loop {
        let deadline = tokio::time::Instant::now() + gateway.settings.hold;
        let Some(master) = gateway.leader.by(deadline).await else {
            let text = "this gateway knows no leader".to_owned();
            return *error(StatusCode::SERVICE_UNAVAILABLE, text);
        };
        let url = format!("http://{master}{path}");
        let send = |body| relay.send(&parts.method, &url, headers.clone(), body, None);
        let response = match input.take() {
            Some(input) => tokio::select! {
                response = streaming(Bytes::new(), input, send) => response,
                () = gateway.clone().lost(master.clone(), SILENCE_MAX) => {
                    Err(NoResponse::Timeout(SILENCE_MAX))
                }
            },
            None => tokio::select! {
                response = send(reply::full("")) => response,
                () = gateway.leader.other_than(&master) => continue,
            },
        };
        return match response {
            Ok(response) => pass_on(response.map(|it| gateway.until_lost(master, SILENCE_MAX, it))),
            Err(cause) => {
                let text = format!("cannot reach the master at {master}: {cause}");
                *error(StatusCode::SERVICE_UNAVAILABLE, text)
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use caprock_tls::{Mode, Tls};
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Answers one request, and closes the connection at the next one.
    async fn answer_once(stream: TcpStream) -> std::io::Result<()> {
        let mut lines = BufReader::new(stream).lines();
        // The head and a chunked body both end with an empty line.
        let mut ends = 1;
        while ends > 0
            && let Some(line) = lines.next_line().await?
        {
            ends += i32::from(line.ends_with("chunked")) - i32::from(line.is_empty());
        }
        let response = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n";
        lines.get_mut().write_all(response).await?;
        lines.next_line().await.map(drop)
    }

    #[tokio::test]
    async fn connection_of_a_stream_is_not_reused() -> anyhow::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}/", listener.local_addr()?);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(answer_once(stream));
            }
        });
        let relay = Relay::new(Tls::new(Mode::Off)?.client());
        let timeout = Some(Duration::from_secs(60));
        let send = |body| relay.send(&Method::POST, &url, HeaderMap::new(), body, timeout);
        for _ in 0..3 {
            let streamed = streaming(Bytes::from("input"), reply::full(""), send).await?;
            assert_eq!(streamed.status(), StatusCode::NOT_FOUND);
        }
        assert_eq!(send(reply::full("")).await?.status(), StatusCode::NOT_FOUND);
        Ok(())
    }
}
