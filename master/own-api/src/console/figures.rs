//! `/console/figures`: what only this master knows about its connections, beyond its quorum status.
//! That status is open to every user, but these figures depend on the caller's ACLs.

use std::collections::BTreeMap;

use caprock_auth::acl::Action;
use caprock_master_monitoring::peer_identity::PROBE_TIMEOUT;
use caprock_proto::caprock::admin::Member;
use http::request::Parts;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Reader, peers};

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Figures {
    /// The streams of schedulers: all of them on the leader, and on a follower those that it
    /// forwards. It is absent unless the caller may see every framework.
    pub frameworks: Option<usize>,
    /// By member ID, the round trip of this master's heartbeats. It is empty unless it leads.
    pub round_trips_ms: BTreeMap<u64, f64>,
}

pub(super) fn own(reader: &Reader) -> Figures {
    let console = &reader.console;
    let opened_here = console.published.open().scheduler_streams;
    // A leader's forwarded streams lead to itself, so they are among those that it has opened.
    let frameworks = opened_here.max(console.gateway.session_count());
    let reports = console.store.replication().into_iter();
    let round_trips = reports.filter_map(|(id, it)| Some((id, it.round_trip?.as_secs_f64() * 1e3)));
    Figures {
        frameworks: reader
            .allows_all(Action::ViewFrameworks)
            .then_some(frameworks),
        round_trips_ms: round_trips.collect(),
    }
}

/// Returns the figures of any member, or `None` if it is down or too old to have this route.
pub(super) async fn of(reader: &Reader, caller: &Parts, member: &Member) -> Option<Figures> {
    let (console, address) = (&reader.console, &member.address);
    if member.member_id == console.member.id {
        return Some(own(reader));
    }
    let body = peers::get(console, caller, address, "/console/figures", PROBE_TIMEOUT).await;
    let figures = body.and_then(|body| Ok(serde_json::from_slice(&body)?));
    figures
        .inspect_err(|error| tracing::debug!(address, %error, "cannot read a member's figures"))
        .ok()
}
