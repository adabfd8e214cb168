//! The handlers of the console's pages, of `/status`, `/allocation` and leadership transfers.

use std::sync::Arc;

use caprock_health::Verdict;
use caprock_master_access::Caller;
use caprock_master_api::responses::allocation::Allocation;
use serde::Serialize;
use serde_json::Value;

use super::allocation::Extent;
use super::figures::Figures;
use super::job_file::File;
use super::members::{Transfer, Transferred};
use super::{Built, Console, Reader, Timed, respond};
use crate::api::{Body, Head, Json, Query, State};

type Page<T = Value> = Built<Json<Timed<T>>>;

/// A page that is also shown without a leader.
#[derive(Serialize)]
struct Aged<T> {
    #[serde(flatten)]
    page: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    state_age_ms: Option<u64>,
}

pub(crate) async fn status(reader: Reader) -> Page<Verdict> {
    Ok(respond(super::status::show(reader).await?))
}

pub(crate) async fn allocation(reader: Reader, Query(extent): Query<Extent>) -> Page<Allocation> {
    Ok(respond(super::allocation::show(reader, extent).await?))
}

pub(crate) async fn transfer_leadership(
    State(console): State<Arc<Console>>,
    caller: Caller,
    head: Head,
    body: Body<Transfer>,
) -> Page<Transferred> {
    let transfer = body.expecting(r#"{"to": MEMBER}"#)?;
    Ok(respond(
        super::members::transfer(&console, &caller, &head, transfer).await?,
    ))
}

pub(crate) async fn members(reader: Reader, head: Head) -> Page {
    Ok(respond(super::members::show(&reader, &head).await?))
}

pub(crate) async fn figures(reader: Reader) -> Page<Figures> {
    Ok(respond(super::figures::own(&reader)))
}

pub(crate) async fn overview(reader: Reader) -> Page {
    let jobs = super::jobs::health(&reader).await;
    let page = reader.build(|it| Ok(super::overview::show(it, jobs)));
    Ok(respond(page.await?))
}

pub(crate) async fn agents(reader: Reader) -> Page {
    Ok(respond(reader.build(super::agents::show).await?))
}

pub(crate) async fn frameworks(reader: Reader) -> Page {
    Ok(respond(reader.build(super::frameworks::show).await?))
}

pub(crate) async fn tasks(reader: Reader) -> Page {
    let state_age_ms = reader.last_known.map(|it| it.age_ms);
    let page = reader.build(super::tasks::show).await?;
    Ok(respond(Aged { page, state_age_ms }).described_as())
}

pub(crate) async fn roles(reader: Reader) -> Page {
    Ok(respond(reader.build(super::roles::show).await?))
}

pub(crate) async fn volumes(reader: Reader) -> Page {
    Ok(respond(reader.build(super::volumes::show).await?))
}

pub(crate) async fn jobs(reader: Reader) -> Page {
    let state_age_ms = reader.last_known.map(|it| it.age_ms);
    let page = super::jobs::show(reader).await?;
    Ok(respond(Aged { page, state_age_ms }).described_as())
}

pub(crate) async fn secrets(reader: Reader) -> Page {
    Ok(respond(super::secrets::show(reader).await?))
}

pub(crate) async fn effects(reader: Reader) -> Page {
    Ok(respond(super::effects::show(reader).await?))
}

pub(crate) async fn log(reader: Reader, head: Head) -> Page {
    Ok(respond(super::log::show(&reader, &head).await?))
}

pub(crate) async fn job_file(reader: Reader, body: Body<File>) -> Page {
    let jobs = reader.build(move |_| super::job_file::convert(&body));
    Ok(respond(jobs.await?).described_as())
}
