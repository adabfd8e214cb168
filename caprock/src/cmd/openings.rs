//! `caprock cluster open`, `close` and `openings`: the ways in that need no credentials.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::Context;
use caprock_client::Operator;
use caprock_master_api::responses::openings::{
    ChangedOpening, CloseOpening, NewOpening, Opening, OpeningKind, OpeningList, RecentCaller,
};
use caprock_model::opening::{Purpose, Source};
use http::Method;
use serde::Serialize;

use super::lookup;
use crate::block_on;
use crate::cli::QueryFlags;
use crate::cli::cluster::{CloseFlags, OpenFlags};
use crate::output::{self, Format, Row, visible};

#[derive(Serialize)]
struct OpeningRow {
    opening: Opening,
    callers: BTreeSet<String>,
}

impl Row for OpeningRow {
    const TITLES: &'static [&'static str] = &["SOURCE", "KIND", "FOR", "AS", "RECENT CALLERS"];

    fn cells(&self) -> Vec<String> {
        let opening = &self.opening;
        let purposes = if opening.kind == OpeningKind::Wide {
            "everything".to_owned()
        } else {
            Purpose::list(&opening.purposes)
        };
        vec![
            opening.source.clone(),
            format!("{:?}", opening.kind).to_lowercase(),
            purposes,
            opening.principals.join(","),
            Vec::from_iter(self.callers.iter().cloned()).join(", "),
        ]
    }
}

pub fn open(flags: &OpenFlags) -> anyhow::Result<ExitCode> {
    let request = NewOpening {
        source: flags.source.to_string(),
        purposes: flags.purposes.clone(),
        principal: flags.principal.clone(),
    };
    change(&flags.query, "/openings", &request, "opened")
}

pub fn close(flags: &CloseFlags) -> anyhow::Result<ExitCode> {
    let request = CloseOpening {
        source: flags.source.as_ref().map(Source::to_string),
        purposes: flags.purposes.clone(),
        force: flags.force,
    };
    change(&flags.query, "/openings/close", &request, "closed")
}

fn change(
    query: &QueryFlags,
    path: &str,
    request: &impl Serialize,
    result: &str,
) -> anyhow::Result<ExitCode> {
    let (operator, body) = (
        lookup::operator(&query.target),
        serde_json::to_string(request)?,
    );
    let answer = block_on(operator.send_json(Method::POST, path, body))??;
    let changed: ChangedOpening =
        serde_json::from_slice(&answer).context("cannot parse the leader's answer")?;
    for warning in &changed.warnings {
        eprintln!("warning: {}", visible(warning));
    }
    match query.output {
        Format::Json => output::print_one(&changed)?,
        Format::Table => {
            let which = match changed.kind {
                OpeningKind::Wide => " (wide opening)",
                OpeningKind::Narrow | OpeningKind::Inherited => "",
            };
            let line = format!("{}{which}: {result}\n", visible(&changed.source));
            output::write_out(line.as_bytes())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn fetch(operator: &Operator) -> anyhow::Result<OpeningList> {
    let answer = operator.get_path("/openings").await?;
    serde_json::from_slice(&answer).context("cannot parse the leader's answer")
}

pub fn list(query: &QueryFlags) -> anyhow::Result<ExitCode> {
    let list = block_on(fetch(&lookup::operator(&query.target)))??;
    if matches!(query.output, Format::Json) {
        output::print_one(&list)?;
        return Ok(ExitCode::SUCCESS);
    }
    let rows = Vec::from_iter(list.openings.iter().map(|opening| {
        let own = list.callers.iter().filter(|it| came_through(it, opening));
        OpeningRow {
            opening: opening.clone(),
            callers: own.map(describe).collect(),
        }
    }));
    output::print(Format::Table, &rows, "openings")?;
    let refused = list.callers.iter().filter(|it| it.admitted_by.is_none());
    let refused: BTreeSet<String> = refused.map(describe).collect();
    if !refused.is_empty() {
        let callers = Vec::from_iter(refused).join(", ");
        let line = format!("\nRefused in the last hour: {}\n", visible(&callers));
        output::write_out(line.as_bytes())?;
    }
    Ok(ExitCode::SUCCESS)
}

fn came_through(caller: &RecentCaller, opening: &Opening) -> bool {
    let is_inside = match (opening.source.parse(), caller.address.parse()) {
        (Ok(Source::Gateway(id)), _) => caller.gateway.as_ref() == Some(&id),
        (Ok(Source::Network(network)), Ok::<std::net::IpAddr, _>(address)) => {
            network.contains(&address)
        }
        _ => false,
    };
    let has_purpose = opening.kind == OpeningKind::Wide
        || (caller.purpose).is_some_and(|it| opening.purposes.contains(&it));
    is_inside && has_purpose && caller.admitted_by == Some(opening.kind)
}

/// Returns the source that an opening for this caller would name.
pub(super) fn source_of(caller: &RecentCaller) -> String {
    let gateway = caller.gateway.clone().map(Source::Gateway);
    gateway.map_or_else(|| caller.address.clone(), |it| it.to_string())
}

fn describe(caller: &RecentCaller) -> String {
    let purpose = caller.purpose.map_or("other", Purpose::name);
    format!("{} ({purpose})", source_of(caller))
}
