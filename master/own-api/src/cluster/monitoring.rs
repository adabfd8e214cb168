//! `GET /metrics` and `GET /clients`: what a master reports about itself.

use std::sync::Arc;

use caprock_http::{prometheus, reply};
use caprock_master_access::Caller;
use caprock_master_access::admission::Admission;
use caprock_master_api::responses::clients::ClientLoad;
use caprock_master_monitoring::metrics::{self, MetricSources};
use caprock_master_state::published::Published;

use crate::api::{Answer, Head, Json, State, Text};

pub(crate) async fn metrics(
    State(from): State<Arc<MetricSources>>,
    caller: Caller,
    head: Head,
) -> Answer<Text> {
    let collected = tokio::task::spawn_blocking(move || metrics::by_kind(&from, &caller));
    let metrics = collected.await.map_err(|it| reply::unfinished(&it))?;
    Ok(Text(prometheus::answer(&head.headers, &metrics)))
}

pub(crate) async fn clients(
    State(admission): State<Arc<Admission>>,
    State(published): State<Arc<Published>>,
) -> Answer<Json<Vec<ClientLoad>>> {
    Ok(Json::of(&admission.clients(&published.registry())))
}
