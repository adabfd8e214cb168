//! Sends the requests of one principal over TLS.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use caprock_proto::recordio::Decoder;
use caprock_tests::eventually;
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tls::{Connector, Material, Mode, Role, Tls};
use http::Method;
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::driver::Driver;

/// The password of every principal.
pub const PASSWORD: &str = "pw";

/// Returns the `Authorization` header of a principal.
pub fn authorization(principal: &str) -> String {
    format!(
        "Basic {}",
        STANDARD.encode(format!("{principal}:{PASSWORD}"))
    )
}

/// The process through which a caller reaches the masters.
#[derive(Debug, Clone, Copy)]
pub enum Door {
    Leader,
    Follower,
    Gateway,
}

/// The receiver of a request, and its protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum To {
    Masters,
    /// The leader itself, for what a gateway does not serve.
    Leader,
    Grpc,
    /// The masters, from a libmesos driver that has authenticated.
    Driver,
    Agent,
    /// The agent, without the caller's certificate.
    ExecutorApi,
}

/// How much of a successful response is read. A stream does not end by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reads {
    Body,
    FirstRecord,
    Headers,
}

#[derive(Debug, Clone)]
pub struct Request {
    pub to: To,
    pub method: Method,
    pub path: String,
    pub headers: Vec<(&'static str, String)>,
    pub body: Vec<u8>,
    pub reads: Reads,
}

impl Request {
    /// Creates a request to the masters.
    pub fn new(method: Method, path: impl Into<String>, body: impl fmt::Display) -> Self {
        Self {
            to: To::Masters,
            method,
            path: path.into(),
            headers: vec![("content-type", "application/json".to_owned())],
            body: body.to_string().into(),
            reads: Reads::Body,
        }
    }

    pub fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path, "")
    }

    pub fn post(path: impl Into<String>, body: impl fmt::Display) -> Self {
        Self::new(Method::POST, path, body)
    }

    /// Creates a call of the operator API.
    pub fn call(kind: &str, fields: &Value) -> Self {
        Self::post(
            "/api/v1",
            json!({"type": kind, kind.to_lowercase(): fields}),
        )
    }

    pub fn to(self, to: To) -> Self {
        Self { to, ..self }
    }

    pub fn reads(self, reads: Reads) -> Self {
        Self { reads, ..self }
    }

    /// Sets or replaces a header.
    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.retain(|header| header.0 != name);
        self.headers.push((name, value.into()));
        self
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let body = String::from_utf8_lossy(&self.body);
        write!(f, "{} {} {body}", self.method, self.path)
    }
}

/// A response. A denial over gRPC or in an ERROR event has the status 403.
#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub text: String,
}

impl Response {
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }
}

/// A response whose body is collected in the background.
#[derive(Debug)]
pub struct Stream {
    status: u16,
    headers: http::HeaderMap,
    received: Arc<Mutex<Vec<u8>>>,
    reader: JoinHandle<Result<()>>,
}

impl Stream {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns what has arrived so far.
    pub fn response(&self) -> Response {
        let text = String::from_utf8_lossy(&self.received.lock().expect("no panic")).into_owned();
        let status = self.status;
        Response { status, text }
    }

    /// Returns the RecordIO records that have arrived so far.
    pub fn records(&self) -> Result<Vec<Value>> {
        let (mut decoder, mut records) = (Decoder::new(1 << 24), Vec::new());
        decoder.feed(&self.received.lock().expect("no panic"));
        while let Some(record) = decoder.next()? {
            records.push(serde_json::from_slice(&record)?);
        }
        Ok(records)
    }

    /// Waits for a record that has a value at this JSON pointer, and returns that value.
    pub async fn wait_for(&self, pointer: &str) -> Value {
        eventually(&format!("a record with '{pointer}'"), async || {
            let records = self.records()?;
            let found = records.iter().find_map(|it| it.pointer(pointer).cloned());
            found.with_context(|| self.response().text)
        })
        .await
    }

    async fn finish(&mut self) -> Result<Response> {
        timeout(WAIT_TIMEOUT, &mut self.reader).await???;
        Ok(self.response())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

/// The connections to one process.
#[derive(Debug)]
struct Link {
    address: String,
    pooled: Client<Connector, Full<VecDeque<u8>>>,
    /// A process may close a connection whose request it rejected before reading the body.
    fresh: Client<Connector, Full<VecDeque<u8>>>,
    grpc: Client<Connector, Full<VecDeque<u8>>>,
}

impl Link {
    fn new(address: &str, role: Role, material: &Material) -> Result<Self> {
        let tls = Tls::new(Mode::Require)?;
        tls.replace(material.clone())?;
        let connector = tls.link(role).with_timeout(WAIT_TIMEOUT);
        let builder = || Client::builder(TokioExecutor::new());
        Ok(Self {
            address: address.to_owned(),
            pooled: builder().build(connector.clone()),
            fresh: builder().pool_max_idle_per_host(0).build(connector.clone()),
            grpc: builder().http2_only(true).build(connector),
        })
    }
}

/// What is needed to connect as any principal.
#[derive(Debug)]
pub struct Callers {
    pub leader: String,
    pub follower: String,
    pub gateway: String,
    pub agent: String,
    /// The cluster's CA, without a certificate.
    pub trust: Material,
    /// The principal that has a certificate. All others send their password.
    pub certified: (&'static str, Material),
}

impl Callers {
    pub fn get(&self, name: &'static str, door: Door) -> Result<Caller> {
        let is_certified = name == self.certified.0;
        let material = match is_certified {
            true => &self.certified.1,
            false => &self.trust,
        };
        let (address, role) = match door {
            Door::Leader => (&self.leader, Role::Master),
            Door::Follower => (&self.follower, Role::Master),
            Door::Gateway => (&self.gateway, Role::Gateway),
        };
        Ok(Caller {
            name,
            authorization: (!is_certified).then(|| authorization(name)),
            door: Link::new(address, role, material)?,
            leader: Link::new(&self.leader, Role::Master, material)?,
            agent: Link::new(&self.agent, Role::Agent, material)?,
            executor_api: Link::new(&self.agent, Role::Agent, &self.trust)?,
        })
    }
}

/// A principal with its connections.
#[derive(Debug)]
pub struct Caller {
    pub name: &'static str,
    authorization: Option<String>,
    door: Link,
    leader: Link,
    agent: Link,
    executor_api: Link,
}

impl Caller {
    /// Sends a request, and returns when the response's headers have arrived.
    pub async fn open(&self, request: &Request) -> Result<Stream> {
        let link = match request.to {
            To::Masters | To::Driver => &self.door,
            To::Leader | To::Grpc => &self.leader,
            To::Agent => &self.agent,
            To::ExecutorApi => &self.executor_api,
        };
        let client = match request.to {
            To::Grpc => &link.grpc,
            _ if request.method == Method::GET => &link.pooled,
            _ => &link.fresh,
        };
        // Any other path would become a part of the address.
        ensure!(request.path.starts_with('/'), "invalid path: {request}");
        let uri = format!("http://{}{}", link.address, request.path);
        let mut sent = http::Request::new(Full::new(request.body.clone().into()));
        (*sent.method_mut(), *sent.uri_mut()) = (request.method.clone(), uri.parse()?);
        let password = self.authorization.clone().map(|it| ("authorization", it));
        for (name, value) in password.iter().chain(&request.headers) {
            sent.headers_mut().insert(*name, value.parse()?);
        }
        let response = timeout(WAIT_TIMEOUT, client.request(sent)).await??;
        let (head, mut body) = response.into_parts();
        let received = Arc::<Mutex<Vec<u8>>>::default();
        let buffer = Arc::clone(&received);
        let reader = tokio::spawn(async move {
            while let Some(frame) = body.frame().await {
                let data = frame?.into_data().unwrap_or_default();
                buffer.lock().expect("no panic").extend_from_slice(&data);
            }
            Ok(())
        });
        Ok(Stream {
            status: head.status.as_u16(),
            headers: head.headers,
            received,
            reader,
        })
    }

    pub async fn send(&self, request: &Request) -> Result<Response> {
        if request.to == To::Driver {
            return Box::pin(Driver::run(self, request)).await;
        }
        let mut stream = self.open(request).await?;
        if stream.header("grpc-status") == Some("7") {
            let text = stream.header("grpc-message").unwrap_or_default();
            let text = text.replace("%20", " ");
            return Ok(Response { status: 403, text });
        }
        match (stream.status, request.reads) {
            (200, Reads::Headers) => Ok(stream.response()),
            (200, Reads::FirstRecord) => {
                let is_refused = stream.wait_for("/type").await == "ERROR";
                Ok(Response {
                    status: if is_refused { 403 } else { 200 },
                    ..stream.response()
                })
            }
            _ => stream.finish().await,
        }
    }

    /// Sends a request that must succeed, and returns the text of the response.
    pub async fn text(&self, request: &Request) -> Result<String> {
        let response = self.send(request).await?;
        ensure!(response.is_success(), "{request}: {response:?}");
        Ok(response.text)
    }

    /// Sends a request that must succeed, and parses the response.
    pub async fn json(&self, request: &Request) -> Result<Value> {
        Ok(serde_json::from_str(&self.text(request).await?)?)
    }
}
