//! libprocess messages. Each arrives as a POST that names its sender, and its response is never
//! read.

use bytes::Bytes;
use caprock_auth::policy::Call;
use caprock_http::cors::{ReadOnlyOrigin, foreign_origin};
use caprock_http::limits::Limits;
use caprock_http::{Reply, body, call, reply};
use caprock_proto::{MediaType, MesosMessage, Protobuf};
use http::header::{HeaderName, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, Method, Request, StatusCode};
use hyper::body::Incoming;

use crate::Pid;

pub(crate) const FROM: HeaderName = HeaderName::from_static("libprocess-from");

/// A protobuf message with the full name of its type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    pub name: String,
    pub body: Bytes,
}

impl Message {
    /// Creates a message in the `mesos.internal` package.
    pub fn new(name: &str, body: &impl Protobuf) -> Self {
        Self {
            name: format!("mesos.internal.{name}"),
            body: body.to_protobuf().into(),
        }
    }

    pub(crate) fn decode<M: MesosMessage>(&self, limits: &Limits) -> Result<M, Box<Reply>> {
        call::decode_message(MediaType::Protobuf, &self.body, limits)
    }

    fn is_declared(&self, table: &[Call]) -> bool {
        let name = self.name.trim_start_matches("mesos.internal.");
        table.iter().any(|row| row.name == name)
    }

    pub(crate) fn unknown(&self) -> Box<Reply> {
        let text = format!(
            "unknown message {}: libmesos 0.24 or newer is required",
            self.name
        );
        Box::new(reply::text(StatusCode::NOT_FOUND, text))
    }
}

/// A message that has arrived.
#[derive(Debug)]
pub struct Letter {
    pub from: Pid,
    pub message: Message,
    /// The HTTP request that carried the message.
    pub parts: Parts,
}

impl Letter {
    /// Checks a message against an access table.
    ///
    /// # Errors
    /// Fails if the message is not declared, or if a web page sent it.
    pub fn admit(&self, table: &[Call]) -> Result<(), Box<Reply>> {
        if self.parts.extensions.get::<ReadOnlyOrigin>().is_some() {
            return Err(Box::new(foreign_origin()));
        }
        match self.message.is_declared(table) {
            true => Ok(()),
            false => Err(self.message.unknown()),
        }
    }
}

fn sender(headers: &HeaderMap) -> Option<&str> {
    match headers.get(FROM) {
        Some(from) => from.to_str().ok(),
        None => headers
            .get(USER_AGENT)?
            .to_str()
            .ok()?
            .strip_prefix("libprocess/"),
    }
}

/// Returns whether a request is a message.
pub fn is_message<B>(request: &Request<B>) -> bool {
    request.method() == Method::POST
        && request.uri().path().contains("/mesos.")
        && sender(request.headers()).is_some()
}

/// Reads a message and passes it to `take`. Handling continues if the connection closes, because a
/// driver exits right after sending its last message.
pub async fn receive<F>(
    request: Request<Incoming>,
    limits: Limits,
    take: impl FnOnce(Letter) -> F + Send + 'static,
) -> Reply
where
    F: Future<Output = Result<(), Box<Reply>>> + Send,
{
    let name = request
        .uri()
        .path()
        .rsplit('/')
        .next()
        .unwrap_or_default()
        .to_owned();
    let logged = name.clone();
    let taken = tokio::spawn(async move {
        let (parts, body) = request.into_parts();
        let body = body::read(&parts.headers, body, &limits).await?;
        let from = sender(&parts.headers).unwrap_or_default().parse();
        let from = from.map_err(|error: crate::BadPid| reply::bad_request(error.to_string()))?;
        take(Letter {
            from,
            message: Message { name, body },
            parts,
        })
        .await
    });
    match taken.await {
        Ok(Ok(())) => reply::empty(StatusCode::ACCEPTED),
        Ok(Err(refused)) => {
            let status = refused.status();
            let text = reply::into_text(*refused).await;
            tracing::warn!(name = logged, text, "dropping libprocess message");
            reply::text(status, text)
        }
        Err(error) => reply::text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}
