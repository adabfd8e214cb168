//! A scheduler on raw HTTP/1.1, in either media type. It exposes the wire format, uses one address
//! and one stream, and reads only on request.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
pub use caprock_local_cluster::raw_http::Answer;
use caprock_local_cluster::raw_http::Connection;
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_proto::mesos::v1::scheduler::{Call, Event, call, event};
use caprock_proto::{MediaType, MesosMessage};
use tokio::time::timeout;

use crate::wait::WAIT_TIMEOUT;

const SCHEDULER: &str = "/api/v1/scheduler";
/// The header of a request with a JSON body.
pub const JSON: (&str, &str) = ("Content-Type", "application/json");

/// Sends one POST on a connection of its own.
///
/// # Errors
/// Fails without a connection, on timeout, or if the response is not HTTP.
pub async fn post(
    address: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Result<Answer> {
    ask(address, path, headers, body).await?.answer().await
}

/// Sends one GET on a connection of its own.
///
/// # Errors
/// Fails like [`post`].
pub async fn get(address: &str, path: &str) -> Result<Answer> {
    get_with(address, path, &[]).await
}

/// Returns the metrics of a process by name.
///
/// # Errors
/// Fails like [`post`], or if the status is not 200.
pub async fn metrics(address: &str) -> Result<BTreeMap<String, f64>> {
    let answer = get(address, "/metrics/snapshot").await?;
    ensure!(answer.status == 200, "{}", answer.text());
    Ok(serde_json::from_slice(&answer.body)?)
}

/// Returns one metric of a process.
///
/// # Errors
/// Fails like [`metrics`], or if the metric is missing.
pub async fn metric(address: &str, name: &str) -> Result<f64> {
    let value = metrics(address).await?.remove(name);
    value.with_context(|| format!("the metric {name} is missing"))
}

/// Sends one GET like [`get`], with additional headers.
///
/// # Errors
/// Fails like [`post`].
pub async fn get_with(address: &str, path: &str, headers: &[(&str, &str)]) -> Result<Answer> {
    send(address, &format!("GET {path}"), headers, &[]).await
}

/// Sends a request such as `PUT /job-queue` on a connection of its own.
///
/// # Errors
/// Fails like [`post`].
pub async fn send(
    address: &str,
    request: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Result<Answer> {
    let connection = timeout(
        WAIT_TIMEOUT,
        Connection::open(address, request, headers, body),
    );
    let connection = connection.await.context("no connection")??;
    Asked(connection).answer().await
}

/// A request that was sent and is not answered yet.
#[derive(Debug)]
pub struct Asked(Connection);

/// Sends one POST on a new connection without waiting, so that even a paused process receives it.
///
/// # Errors
/// Fails if it cannot connect.
pub async fn ask(
    address: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Result<Asked> {
    let request = format!("POST {path}");
    let connection = Connection::open(address, &request, headers, body);
    Ok(Asked(
        timeout(WAIT_TIMEOUT, connection)
            .await
            .context("no connection")??,
    ))
}

impl Asked {
    /// Reads only the headers of the response, and returns its status.
    ///
    /// # Errors
    /// Fails on timeout, or if the response is not HTTP.
    pub async fn status(&mut self) -> Result<u16> {
        Ok(timeout(WAIT_TIMEOUT, self.0.head()).await??.status)
    }

    /// Reads the response.
    ///
    /// # Errors
    /// Fails on timeout, or if the response is not HTTP.
    pub async fn answer(mut self) -> Result<Answer> {
        let exchange = async {
            let mut answer = self.0.head().await?;
            answer.body = match answer.header("content-length") {
                Some(length) => self.0.exactly(length.parse()?).await?,
                None if answer.status == 304 => Vec::new(),
                None => self.0.chunks().await?,
            };
            Ok(answer)
        };
        timeout(WAIT_TIMEOUT, exchange).await.context("no answer")?
    }

    /// Reads the headers and the first chunk of a streaming response.
    ///
    /// # Errors
    /// Fails on timeout, or if the response is not chunked.
    pub async fn first_chunk(mut self) -> Result<Answer> {
        let exchange = async {
            let mut answer = self.0.head().await?;
            answer.body = self.0.chunk().await?.context("the stream is empty")?;
            Ok(answer)
        };
        timeout(WAIT_TIMEOUT, exchange).await.context("no answer")?
    }
}

/// A subscribed scheduler.
#[derive(Debug)]
pub struct WireScheduler {
    address: String,
    media: MediaType,
    connection: Connection,
    /// The id of its stream.
    pub stream_id: String,
    /// The id of its framework.
    pub framework_id: String,
}

impl WireScheduler {
    /// Subscribes at this address.
    ///
    /// # Errors
    /// Fails unless the response is a stream that starts with SUBSCRIBED.
    pub async fn subscribe(address: &str, media: MediaType, info: FrameworkInfo) -> Result<Self> {
        let call = Call {
            r#type: Some(call::Type::Subscribe as i32),
            framework_id: info.id.clone(),
            subscribe: Some(call::Subscribe {
                framework_info: info,
                ..Default::default()
            }),
            ..Default::default()
        };
        let body = encoded(media, &call);
        let headers = [("Content-Type", media.as_str()), ("Accept", media.as_str())];
        let request = format!("POST {SCHEDULER}");
        let mut connection = Connection::open(address, &request, &headers, &body).await?;
        let head = timeout(WAIT_TIMEOUT, connection.head()).await??;
        ensure!(head.status == 200, "SUBSCRIBE is answered {}", head.status);
        let content_type = head.header("content-type");
        ensure!(content_type == Some(media.as_str()), "{content_type:?}");
        let stream_id = head.header("mesos-stream-id").context("no stream id")?;
        let mut scheduler = Self {
            address: address.to_owned(),
            media,
            stream_id: stream_id.to_owned(),
            connection,
            framework_id: String::new(),
        };
        let first = scheduler.next().await?.context("the stream is empty")?;
        let subscribed = first.subscribed.context("not SUBSCRIBED first")?;
        scheduler.framework_id = subscribed.framework_id.value;
        Ok(scheduler)
    }

    /// Returns the next event, or `None` at the end of the stream.
    ///
    /// # Errors
    /// Fails if the connection breaks or times out.
    pub async fn next(&mut self) -> Result<Option<Event>> {
        let chunk = timeout(WAIT_TIMEOUT, self.connection.chunk()).await;
        let Some(chunk) = chunk.context("no event in time")?? else {
            return Ok(None);
        };
        // Some clients rely on each record being one chunk.
        let end = chunk.iter().position(|byte| *byte == b'\n');
        let (length, record) = chunk.split_at(end.context("no RecordIO")? + 1);
        let length: usize = std::str::from_utf8(length)?.trim().parse()?;
        ensure!(length == record.len(), "a record is no chunk");
        Ok(Some(caprock_proto::decode(self.media, record.to_vec())?))
    }

    /// Returns the next event of this type, and passes all earlier events to `other`.
    ///
    /// # Errors
    /// Fails if the stream ends first.
    pub async fn event(
        &mut self,
        wanted: event::Type,
        mut other: impl FnMut(&Event),
    ) -> Result<Event> {
        loop {
            let next = self.next().await?;
            let event = next.with_context(|| format!("the stream ended without {wanted:?}"))?;
            if event.r#type() == wanted {
                return Ok(event);
            }
            other(&event);
        }
    }

    /// Sends a call on another connection, under the id of the stream.
    ///
    /// # Errors
    /// Fails if there is no response.
    pub async fn call(&self, call: Call) -> Result<Answer> {
        let call = Call {
            framework_id: Some(self.framework_id.as_str().into()),
            ..call
        };
        let headers = [
            ("Content-Type", self.media.as_str()),
            ("Accept", self.media.as_str()),
            ("Mesos-Stream-Id", &self.stream_id),
        ];
        post(
            &self.address,
            SCHEDULER,
            &headers,
            &encoded(self.media, &call),
        )
        .await
    }

    /// Returns a future that sends a call again and again on one connection, whatever the response,
    /// until the connection fails.
    pub fn repeat(&self, mut call: Call) -> impl Future<Output = Result<()>> + use<> {
        call.framework_id = Some(self.framework_id.as_str().into());
        let (address, stream_id) = (self.address.clone(), self.stream_id.clone());
        let (media, body) = (self.media.as_str(), encoded(self.media, &call));
        async move {
            let headers = [("Content-Type", media), ("Mesos-Stream-Id", &stream_id)];
            let request = format!("POST {SCHEDULER}");
            let mut connection = Connection::open(&address, &request, &headers, &body).await?;
            loop {
                let answer = connection.head().await?;
                let length = answer.header("content-length").context("no length")?;
                connection.exactly(length.parse()?).await?;
                connection
                    .write(&address, &request, &headers, &body)
                    .await?;
            }
        }
    }
}

/// Encodes a message as the body of a request.
pub fn encoded(media: MediaType, call: &impl MesosMessage) -> Vec<u8> {
    let mut body = Vec::new();
    caprock_proto::encode(media, call, &mut body);
    body
}
