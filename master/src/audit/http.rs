//! `GET /audit?since=1h&who=alice&what=quota&after=INDEX`: the audit trail, oldest first.

use anyhow::anyhow;
use caprock_http::{Reply, query, reply};
use caprock_model::parse_duration;
use caprock_process::clock;
use caprock_proto::caprock::registry::AuditRecord;
use clap::ValueEnum;
use http::StatusCode;
use http::request::Parts;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Kind;
use crate::access::Acls;
use crate::published::Published;

/// A record as the endpoint shows it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AuditRecord")]
pub struct Shown {
    pub index: u64,
    pub time_ms: i64,
    pub who: String,
    pub from: String,
    pub through: String,
    pub what: String,
    pub change: String,
}

impl From<&AuditRecord> for Shown {
    fn from(record: &AuditRecord) -> Self {
        let origin = record.origin.clone().unwrap_or_default();
        Self {
            index: record.index,
            time_ms: record.time_ms,
            who: record.principal.clone(),
            from: origin.address,
            through: origin.through,
            what: record.kind.clone(),
            change: record.text.clone(),
        }
    }
}

/// Answers one request.
pub fn handle(acls: &Acls, published: &Published, principal: Option<&str>, parts: &Parts) -> Reply {
    if !acls.common().may_view_everything(principal) {
        let text = "The audit trail requires that --acls allow viewing every role, framework and \
                    task";
        return reply::text(StatusCode::FORBIDDEN, text);
    }
    let is_wanted = match filter(parts.uri.query().unwrap_or_default()) {
        Ok(filter) => filter,
        Err(error) => return reply::bad_request(error.to_string()),
    };
    let registry = published.registry_to_keep();
    let wanted = registry.audit_records().filter(|record| is_wanted(record));
    let mut shown: Vec<Shown> = wanted.map(Shown::from).collect();
    shown.sort_by_key(|record| record.index);
    let text = serde_json::to_string(&shown).expect("records are plain data");
    reply::json(&parts.headers, None, text)
}

fn filter(query: &str) -> anyhow::Result<impl Fn(&AuditRecord) -> bool> {
    let (mut since_ms, mut after, mut who, mut what) = (i64::MIN, 0, None, None);
    for (name, value) in query::parse(query) {
        let bad = |example: &str| anyhow!("'{value}' is no value of '{name}', such as {example}");
        match name.as_str() {
            "since" => {
                since_ms = (clock::wall() - parse_duration(&value).map_err(|_| bad("1h"))?).0;
            }
            "after" => after = value.parse().map_err(|_| bad("1234"))?,
            "what" => what = Some(Kind::from_str(&value, true).map_err(|_| bad("quota"))?),
            "who" => who = Some(value),
            _ => {}
        }
    }
    let what = what.map(|kind| kind.to_string());
    Ok(move |record: &AuditRecord| {
        record.index > after
            && !record.kind.starts_with(super::KIND_PREFIX)
            && record.time_ms >= since_ms
            && who.as_ref().is_none_or(|who| *who == record.principal)
            && what.as_ref().is_none_or(|what| *what == record.kind)
    })
}
