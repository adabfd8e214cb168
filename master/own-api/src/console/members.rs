//! The quorum as this member sees it, and the transfer of leadership.

use caprock_health::describe_seat;
use caprock_http::reply;
use caprock_master_access::Caller;
use caprock_master_monitoring::peer_identity::probe;
use caprock_master_state::audit::Requester;
use caprock_master_state::events::{self, MemberChange};
use caprock_proto::caprock::admin::{MemberIntent, MemberRole};
use caprock_raft_store::TransferError;
use futures::future::join_all;
use http::request::Parts;
use http::{Request, StatusCode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Built, Console, Reader, figures, teams};

/// Describes the members, even without a leader. The other members are queried only with `?probe`
/// or if this member is not ready, because their responses then distinguish an election from a lost
/// quorum. `?figures` adds their frameworks and the leader's delays.
pub(super) async fn show(reader: &Reader, caller: &Parts) -> Built {
    let (wants_probes, wants_figures) = (reader.flag("probe")?, reader.flag("figures")?);
    let console = &reader.console;
    let own = console.admin.status();
    let own_id = console.member.id;
    let problem = own.not_ready.as_deref().filter(|text| !text.is_empty());
    let probes = problem.is_some() || wants_probes;
    let answers = join_all(
        own.members
            .iter()
            .map(async |member| match member.member_id {
                id if id == own_id => Some(own.clone()),
                _ if probes => probe(&console.tls, &own, member).await?.ok(),
                _ => None,
            }),
    );
    let asked = own.members.iter().filter(|_| wants_figures);
    let figures = asked.map(async |it| (it.member_id, figures::of(reader, caller, it).await));
    let (answers, figures) = tokio::join!(answers, join_all(figures));
    let figures_of = |member_id| figures.iter().find(|(id, _)| *id == member_id)?.1.as_ref();
    // The probe of a silent leader outlasts the election that replaces it.
    let latest = console.admin.status();
    let problem = problem.and(latest.not_ready.as_deref().filter(|text| !text.is_empty()));
    let of_leader = answers.iter().flatten().filter(|answer| answer.serving);
    let of_leader = of_leader.max_by_key(|answer| answer.term);
    let leader_figures = of_leader.and_then(|it| figures_of(it.member.as_ref()?.member_id));
    // Only the leader knows whether a member is usable.
    let seats = &of_leader.unwrap_or(&own).members;
    let members = own.members.iter().zip(&answers).map(|(member, answer)| {
        let id = member.member_id;
        let seat = seats.iter().find(|it| it.member_id == id);
        let progress = seat.filter(|_| of_leader.is_some());
        let replication = progress.and_then(|it| it.replication.as_ref());
        json!({
            "id": id,
            "address": member.address,
            "voter": member.voter,
            "is_spare": member.intent() == MemberIntent::Spare,
            "seat": seat.and_then(|it| describe_seat(it, seats)),
            "reachable": probes.then_some(answer.is_some()),
            "lag_entries": progress.and_then(|it| it.lag_entries),
            "last_contact_ms": progress.and_then(|it| it.last_contact_ms),
            "round_trip_ms": leader_figures.and_then(|it| it.round_trips_ms.get(&id)),
            "replication": replication.map(|it| json!({
                "state": it.state,
                "description": it.description,
            })),
            "status": answer.as_ref().map(|answer| json!({
                "role": answer.role().as_str_name().to_lowercase(),
                "term": answer.term,
                "serving": answer.serving,
                "isolated": answer.role() == MemberRole::Leader && !answer.has_quorum_lease,
                "agents": answer.agent_sessions,
                "frameworks": figures_of(id).and_then(|it| it.frameworks),
                "version": answer.version,
                "applied_index": answer.applied_index,
                "fsync_p99_ms": answer.fsync_p99_ms,
                "problem": answer.not_ready,
            })),
        })
    });
    Ok(json!({
        "cluster_id": own.cluster_id,
        "cluster": console.published.config().cluster,
        "may": reader.may.general(),
        "teams": teams::choices(reader),
        "member": own_id,
        "leader": latest.leader.as_ref().map(|leader| leader.member_id),
        "term": latest.term,
        "version": own.version,
        "problem": problem,
        "failure_tolerance": of_leader.and_then(|leader| leader.failure_tolerance),
        "members": members.collect::<Value>(),
    }))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Transfer {
    /// The ID of the member that is to lead.
    to: u64,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Transferred {
    /// The ID of the member that leads now.
    leader: u64,
}

/// Transfers leadership. The request must name the new leader so that it is idempotent, because
/// gateways repeat it when the leader changes.
pub(super) async fn transfer(
    console: &Console,
    caller: &Caller,
    parts: &Parts,
    Transfer { to }: Transfer,
) -> Built<Transferred> {
    if to == console.member.id {
        return Ok(Transferred { leader: to });
    }
    let members = console.store.status().members;
    if !members.iter().any(|member| member.id == to && member.voter) {
        let text = format!("Member {to} is not a voter of this cluster");
        return Err(Box::new(reply::bad_request(text)));
    }
    // This member cannot write to the log after the transfer.
    let request = Request::from_parts(parts.clone(), ());
    let requester = Requester::of(&request, console.member.id);
    let change = MemberChange::AskedToLead;
    let note = Box::pin(events::note_member(&console.store, to, change));
    let requester = requester.authenticated_as(caller.principal().map(str::to_owned));
    requester.scope(note).await;
    let transferred = console.store.transfer_leadership(Some(to)).await;
    let leader = transferred.map_err(|error| {
        let status = match error {
            TransferError::NotLeader { .. } | TransferError::Stopped => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            _ => StatusCode::CONFLICT,
        };
        reply::text(status, format!("Cannot transfer leadership: {error}"))
    })?;
    Ok(Transferred { leader })
}
