//! A plain JSON client of the v1 HTTP API, independent of the SDK.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::{Bytes, BytesMut};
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
    authorization: Option<&'static str>,
}

impl Default for Http {
    fn default() -> Self {
        let (connector, authorization) = security::http_client();
        let connector = connector.with_timeout(Duration::from_secs(3));
        Http {
            client: Client::builder(TokioExecutor::new()).build(connector),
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

    /// Sends SUBSCRIBE and returns the stream.
    pub async fn subscribe(&self, address: &str, path: &str, call: &Value) -> Result<Stream> {
        let response = self.send(Request::post(url(address, path)), call.to_string().into());
        let response = tokio::time::timeout(CALL_TIMEOUT, response).await??;
        let status = response.status();
        if !status.is_success() {
            let body = response.into_body().collect();
            let body = tokio::time::timeout(CALL_TIMEOUT, body).await??.to_bytes();
            anyhow::bail!("{status}: {}", String::from_utf8_lossy(&body));
        }
        let id = response.headers().get(STREAM_ID);
        let id = id.and_then(|v| v.to_str().ok()).unwrap_or_default();
        Ok(Stream {
            id: id.to_owned(),
            body: response.into_body(),
            unread: BytesMut::new(),
        })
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

/// A RecordIO stream. Each record consists of its length in decimal digits, a newline, and its
/// bytes.
#[derive(Debug)]
pub struct Stream {
    pub id: String,
    body: Incoming,
    unread: BytesMut,
}

impl Stream {
    /// Returns the next event, or `None` at the end. It is safe to cancel this call and repeat it.
    pub async fn next(&mut self) -> Result<Option<Value>> {
        loop {
            if let Some(record) = take_record(&mut self.unread)? {
                return Ok(Some(serde_json::from_slice(&record)?));
            }
            match self.body.frame().await {
                None if self.unread.is_empty() => return Ok(None),
                None => anyhow::bail!("the stream ends within a record"),
                Some(frame) => {
                    if let Ok(data) = frame.context("the connection broke")?.into_data() {
                        self.unread.extend_from_slice(&data);
                    }
                }
            }
        }
    }
}

fn take_record(unread: &mut BytesMut) -> Result<Option<BytesMut>> {
    let Some(newline) = unread.iter().position(|b| *b == b'\n') else {
        return Ok(None);
    };
    let digits = std::str::from_utf8(&unread[..newline])?;
    let length: usize = digits.parse().context("a record without length")?;
    let end = newline + 1 + length;
    if unread.len() < end {
        return Ok(None);
    }
    let mut record = unread.split_to(end);
    Ok(Some(record.split_off(newline + 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_split_at_their_lengths() {
        let mut unread = BytesMut::from("5\nhello2\nhi3\nx");
        assert_eq!(take_record(&mut unread).unwrap().unwrap(), "hello");
        assert_eq!(take_record(&mut unread).unwrap().unwrap(), "hi");
        assert!(take_record(&mut unread).unwrap().is_none());
        assert!(take_record(&mut BytesMut::from("x\ny")).is_err());
    }

    #[test]
    fn only_a_rejection_counts_as_a_definite_failure() {
        let of = |status| answer(status, &Bytes::new()).end.outcome;
        assert_eq!(of(202), Outcome::Ok);
        assert_eq!(of(400), Outcome::Fail);
        assert_eq!(of(503), Outcome::Unknown);
        assert_eq!(of(500), Outcome::Unknown);
    }
}
