//! A scheduler on raw HTTP/1.1, in either media type. It exposes the wire format, uses one address
//! and one stream, and reads only on request.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_proto::mesos::v1::scheduler::{Call, Event, call, event};
use caprock_proto::{MediaType, MesosMessage};
use tokio::time::timeout;

pub use crate::raw_http::Answer;
use crate::raw_http::Connection;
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
        let connection = Connection::open(address, &request, &headers, &body).await?;
        let scheduler = timeout(WAIT_TIMEOUT, Self::on(connection, address, media));
        let mut scheduler = scheduler.await??;
        let first = scheduler.next().await?.context("the stream is empty")?;
        let subscribed = first.subscribed.context("not SUBSCRIBED first")?;
        scheduler.framework_id = subscribed.framework_id.value;
        Ok(scheduler)
    }

    /// Takes over a connection on which SUBSCRIBE was sent, without a timeout. It reads no event,
    /// so the framework's id is still empty.
    ///
    /// # Errors
    /// Fails unless the response is a stream of this media type, with an id.
    pub async fn on(mut connection: Connection, address: &str, media: MediaType) -> Result<Self> {
        let head = connection.stream_head().await?;
        let content_type = head.header("content-type");
        ensure!(content_type == Some(media.as_str()), "{content_type:?}");
        let stream_id = head.header("mesos-stream-id").context("no stream id")?;
        Ok(Self {
            address: address.to_owned(),
            media,
            stream_id: stream_id.to_owned(),
            connection,
            framework_id: String::new(),
        })
    }

    /// Returns the address that serves its stream.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the next event, or `None` at the end of the stream.
    ///
    /// # Errors
    /// Fails if the connection breaks or times out.
    pub async fn next(&mut self) -> Result<Option<Event>> {
        let record = timeout(WAIT_TIMEOUT, self.connection.record()).await;
        let Some(record) = record.context("no event in time")?? else {
            return Ok(None);
        };
        Ok(Some(caprock_proto::decode(self.media, record)?))
    }

    /// Returns the next event of a JSON stream without Caprock's decoder, which would hide a
    /// mistake that the encoder shares. It has no timeout, and may be cancelled and repeated.
    ///
    /// # Errors
    /// Fails if the connection breaks.
    pub async fn next_json(&mut self) -> Result<Option<serde_json::Value>> {
        self.connection.json_record().await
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
