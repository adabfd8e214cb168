//! `/console/log`: the end of this master's log, or with `?member` that of another one. It needs no
//! leader.

use std::time::Duration;

use caprock_http::{Reply, reply};
use http::StatusCode;
use http::request::Parts;
use serde_json::json;

use super::{Built, Reader, not_found, peers};

const SHOWN_BYTES_MAX: usize = 256 * 1024;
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
            let fetched = peers::get(console, parts, address, "/log", TIMEOUT).await;
            fetched.map_err(|cause| no_log(address, &cause))?
        }
    };
    let (earlier, shown) = log.split_at(log.len().saturating_sub(SHOWN_BYTES_MAX));
    let text = String::from_utf8_lossy(shown);
    let whole_lines = text.split_once('\n').filter(|_| !earlier.is_empty());
    Ok(json!({ "text": whole_lines.map_or(&*text, |(_, rest)| rest) }))
}

fn no_log(address: &str, cause: &anyhow::Error) -> Box<Reply> {
    let text = format!("Cannot read the log of the master at {address}: {cause}");
    Box::new(reply::text(StatusCode::BAD_GATEWAY, text))
}
