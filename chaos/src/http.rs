//! A plain JSON client of the v1 HTTP API, independent of the SDK.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use caprock_local_cluster::raw_http::Connection;
use caprock_local_cluster::wire::WireScheduler;
use caprock_proto::MediaType;
use caprock_tls::Connector;
use http::request::Builder;
use http::{Method, Request, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::Value;

use crate::history::{Ended, Outcome};
use crate::security;

/// The timeout of a call, after which its outcome is unknown.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(20);
const STREAM_ID: &str = "mesos-stream-id";
const JSON: &str = "application/json";

/// A pool of connections.
#[derive(Debug, Clone)]
pub struct Http {
    client: Client<Connector, Full<Bytes>>,
    connector: Connector,
    authorization: Option<&'static str>,
}

impl Default for Http {
    fn default() -> Self {
        let (connector, authorization) = security::http_client();
        let connector = connector.with_timeout(Duration::from_secs(3));
        Http {
            client: Client::builder(TokioExecutor::new()).build(connector.clone()),
            connector,
            authorization,
        }
    }
}

/// The answer to a call.
#[derive(Debug)]
pub struct Answer {
    pub end: Ended,
    /// JSON of an answer with a body.
    pub body: Option<Value>,
}

impl Http {
    /// Sends a call with POST and reads the whole response.
    pub async fn call(
        &self,
        address: &str,
        path: &str,
        stream: Option<&str>,
        call: &Value,
    ) -> Answer {
        let mut request = Request::post(url(address, path));
        if let Some(stream) = stream {
            request = request.header(STREAM_ID, stream);
        }
        self.exchange(request, call.to_string()).await
    }

    /// Sends a call with POST. It is applied once, however often it is sent with this key.
    pub async fn call_once(&self, address: &str, path: &str, key: &str, call: &Value) -> Answer {
        self.send_once(Method::POST, address, path, key, call).await
    }

    /// Like [`Http::call_once`], with any method.
    pub async fn send_once(
        &self,
        method: Method,
        address: &str,
        path: &str,
        key: &str,
        body: &Value,
    ) -> Answer {
        let request = Request::builder().method(method).uri(url(address, path));
        let request = request.header("caprock-idempotency-key", key);
        self.exchange(request, body.to_string()).await
    }

    /// Sends a GET request and reads the whole response.
    pub async fn get(&self, address: &str, path: &str) -> Answer {
        let request = Request::get(url(address, path));
        self.exchange(request, String::new()).await
    }

    /// Sends any bytes, and also returns those of the response.
    pub async fn transfer(
        &self,
        method: Method,
        address: &str,
        path: &str,
        body: Bytes,
    ) -> (Answer, Bytes) {
        let request = Request::builder().method(method).uri(url(address, path));
        self.exchange_bytes(request, body).await
    }

    async fn exchange(&self, request: Builder, body: String) -> Answer {
        self.exchange_bytes(request, body.into()).await.0
    }

    async fn exchange_bytes(&self, request: Builder, body: Bytes) -> (Answer, Bytes) {
        let whole = async {
            let response = self.send(request, body).await?;
            let status = response.status().as_u16();
            let body = response.into_body().collect().await?.to_bytes();
            Ok::<_, anyhow::Error>((status, body))
        };
        match tokio::time::timeout(CALL_TIMEOUT, whole).await {
            Ok(Ok((status, body))) => (answer(status, &body), body),
            Ok(Err(error)) => (unknown(format!("{error:#}")), Bytes::new()),
            Err(_) => (unknown("no answer in time".to_owned()), Bytes::new()),
        }
    }

    /// Sends a scheduler's SUBSCRIBE, and reads no event yet.
    pub async fn scheduler(
        &self,
        address: &str,
        path: &str,
        call: &Value,
    ) -> Result<WireScheduler> {
        let scheduler = async {
            let connection = self.open(address, path, call).await?;
            WireScheduler::on(connection, address, MediaType::Json).await
        };
        tokio::time::timeout(CALL_TIMEOUT, scheduler).await?
    }

    /// Sends any SUBSCRIBE, such as an executor's, and returns the stream.
    pub async fn subscribe(&self, address: &str, path: &str, call: &Value) -> Result<Stream> {
        let stream = async {
            let mut connection = self.open(address, path, call).await?;
            let head = connection.stream_head().await?;
            let id = head.header(STREAM_ID).unwrap_or_default().to_owned();
            anyhow::Ok(Stream { id, connection })
        };
        tokio::time::timeout(CALL_TIMEOUT, stream).await?
    }

    /// Sends a call on a connection of its own.
    async fn open(&self, address: &str, path: &str, call: &Value) -> Result<Connection> {
        let mut headers = vec![("Content-Type", JSON), ("Accept", JSON)];
        if let Some(authorization) = self.authorization {
            headers.push(("Authorization", authorization));
        }
        let (request, body) = (format!("POST {path}"), call.to_string());
        let mut connection = Connection::connect(self.connector.clone(), address).await?;
        connection
            .write(address, &request, &headers, body.as_bytes())
            .await?;
        Ok(connection)
    }

    async fn send(&self, request: Builder, body: Bytes) -> Result<http::Response<Incoming>> {
        let mut request = request
            .header(header::CONTENT_TYPE, JSON)
            .header(header::ACCEPT, JSON);
        if let Some(authorization) = self.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let request = request.body(Full::new(body))?;
        self.client.request(request).await.map_err(|error| {
            let cause = std::error::Error::source(&error).map(ToString::to_string);
            anyhow::anyhow!("{error}: {}", cause.unwrap_or_default())
        })
    }
}

/// Builds a URL. The connector, not the scheme, decides whether to use TLS.
fn url(address: &str, path: &str) -> String {
    format!("http://{address}{path}")
}

fn unknown(error: String) -> Answer {
    let end = Ended {
        outcome: Outcome::Unknown,
        status: None,
        error,
    };
    Answer { end, body: None }
}

fn answer(status: u16, body: &Bytes) -> Answer {
    let outcome = match status {
        200..300 => Outcome::Ok,
        // A request that is rejected as invalid certainly had no effect.
        408 => Outcome::Unknown,
        400..=499 | 501 => Outcome::Fail,
        _ => Outcome::Unknown,
    };
    let error = match outcome {
        Outcome::Ok => String::new(),
        Outcome::Fail | Outcome::Unknown => String::from_utf8_lossy(body).into_owned(),
    };
    let end = Ended {
        outcome,
        status: Some(status),
        error,
    };
    let body = serde_json::from_slice(body).ok();
    Answer { end, body }
}

/// A stream of events.
#[derive(Debug)]
pub struct Stream {
    pub id: String,
    connection: Connection,
}

impl Stream {
    /// Returns the next event, or `None` at the end. It is safe to cancel this call and repeat it.
    pub async fn next(&mut self) -> Result<Option<Value>> {
        self.connection.json_record().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rejection_counts_as_a_definite_failure() {
        let of = |status| answer(status, &Bytes::new()).end.outcome;
        assert_eq!(of(202), Outcome::Ok);
        assert_eq!(of(400), Outcome::Fail);
        assert_eq!(of(503), Outcome::Unknown);
        assert_eq!(of(500), Outcome::Unknown);
    }
}
