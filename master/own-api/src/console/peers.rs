//! Reads a route of another master on behalf of the caller, so that master's ACLs apply too.

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use caprock_gateway::relay;
use caprock_http::reply;
use caprock_master_api::headers::{FORWARDED_BY, PRINCIPAL, certified_principal, mark_source};
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt, Limited};

use super::Console;

/// Twice what `/log` returns.
const RECEIVED_BYTES_MAX: usize = 2 << 20;

/// Returns the body of a successful response.
pub(crate) async fn get(
    console: &Console,
    caller: &Parts,
    address: &str,
    path: &str,
    timeout: Duration,
) -> anyhow::Result<Bytes> {
    let mut headers = relay::only(&caller.headers, &[AUTHORIZATION]);
    mark_source(caller, &mut headers);
    let name = format!("member-{}", console.member.id);
    for (header, value) in [
        (FORWARDED_BY, Some(name)),
        (PRINCIPAL, certified_principal(caller)),
    ] {
        let value = value.and_then(|value| HeaderValue::from_str(&value).ok());
        headers.extend(value.map(|value| (header, value)));
    }
    let url = format!("http://{address}{path}");
    let exchange = async {
        let relay = &console.peer_relay;
        let response = relay.send(&Method::GET, &url, headers, reply::full(""), None);
        let response = response.await?;
        let status = response.status();
        ensure!(status == StatusCode::OK, "{status}");
        let body = Limited::new(response.into_body(), RECEIVED_BYTES_MAX);
        let body = body.collect().await.map_err(|cause| anyhow!(cause))?;
        Ok(body.to_bytes())
    };
    let finished = tokio::time::timeout(timeout, Box::pin(exchange)).await;
    finished.context("no response in time")?
}
