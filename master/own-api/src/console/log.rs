//! `/console/log`: the end of this master's log, or with `?member` that of another one. It needs no
//! leader.

use std::time::Duration;

use bytes::Bytes;
use caprock_gateway::relay::{self, Relay};
use caprock_http::{Reply, reply};
use caprock_master_api::headers::{FORWARDED_BY, PRINCIPAL, certified_principal};
use caprock_tls::Role;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt, Limited};
use serde_json::json;

use super::{Built, Console, Reader, not_found};

const SHOWN_BYTES_MAX: usize = 256 * 1024;
/// Twice what `/log` returns.
const RECEIVED_BYTES_MAX: usize = 2 << 20;
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn show(reader: &Reader, parts: &Parts) -> Built {
    let console = &reader.console;
    let own = console.member.id.to_string();
    let log = match reader.parameter("member").filter(|id| *id != own) {
        None => crate::cluster::own_log::tail().into(),
        Some(id) => {
            let members = console.store.status().members;
            let member = members.iter().find(|member| member.id.to_string() == id);
            let address = &member.ok_or_else(|| not_found("member", id))?.address;
            let fetched = tokio::time::timeout(TIMEOUT, fetch(console, address, parts)).await;
            fetched.map_err(|_| no_log(address, "no response in time"))??
        }
    };
    let (earlier, shown) = log.split_at(log.len().saturating_sub(SHOWN_BYTES_MAX));
    let text = String::from_utf8_lossy(shown);
    let whole_lines = text.split_once('\n').filter(|_| !earlier.is_empty());
    Ok(json!({ "text": whole_lines.map_or(&*text, |(_, rest)| rest) }))
}

/// Reads `/log` of another master on behalf of the caller, so that master's ACLs apply too.
async fn fetch(console: &Console, address: &str, parts: &Parts) -> Result<Bytes, Box<Reply>> {
    let mut headers = relay::only(&parts.headers, &[AUTHORIZATION]);
    let name = format!("member-{}", console.member.id);
    for (header, value) in [
        (FORWARDED_BY, Some(name)),
        (PRINCIPAL, certified_principal(parts)),
    ] {
        let value = value.and_then(|value| HeaderValue::from_str(&value).ok());
        headers.extend(value.map(|value| (header, value)));
    }
    let relay = Relay::new(console.tls.link(Role::Master));
    let url = format!("http://{address}/log");
    let response = relay.send(&Method::GET, &url, headers, reply::full(""), None);
    let response = response.await.map_err(|cause| no_log(address, cause))?;
    if response.status() != StatusCode::OK {
        return Err(no_log(address, response.status()));
    }
    let body = Limited::new(response.into_body(), RECEIVED_BYTES_MAX);
    let body = body.collect().await;
    Ok(body.map_err(|cause| no_log(address, cause))?.to_bytes())
}

fn no_log(address: &str, cause: impl std::fmt::Display) -> Box<Reply> {
    let text = format!("Cannot read the log of the master at {address}: {cause}");
    Box::new(reply::text(StatusCode::BAD_GATEWAY, text))
}
