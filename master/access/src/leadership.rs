//! Decides what this member does with a request that only the leader may answer.

use std::time::Duration;

use caprock_gateway::SmallCall;
use caprock_http::{Reply, reply};
use caprock_master_api::headers::{FORWARDED_BY, NOT_LEADER};
use caprock_master_api::route::Endpoint;
use caprock_master_api::{no_leader, route};
use caprock_master_state::config::{FollowerMode, MasterConfig};
use caprock_master_state::machine::{Leading, RegistryStore};
use caprock_process::hostname;
use caprock_proto::mesos::v1::master::call::Type;
use caprock_raft_store::Leadership;
use http::header::{HeaderValue, LOCATION};
use http::{HeaderMap, Method, StatusCode};
use tokio::time::Instant;

/// Mesos' text for a leader that is not serving yet (Mesos: src/master/http.cpp).
const NOT_RECOVERED: &str = "Master has not finished recovery";
/// How long a request waits for the leader to regain its lease.
const LEASE_WAIT: Duration = Duration::from_millis(500);
const LEASE_POLL: Duration = Duration::from_millis(5);

/// What to do with a request.
#[derive(Debug)]
pub enum Decision {
    /// Handle it, because this member is the leader.
    Handle,
    /// Handle it, because this follower's registry is confirmed to be current.
    HandleAsFollower,
    /// Forward it to the leader through the gateway.
    Forward,
    /// Send this reply: a redirect, or 503.
    Reply(Box<Reply>),
}

/// What shows that this member is still the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    /// The lease, which relies on clocks. It is enough if the log confirms the request later.
    Lease,
    /// A quorum confirms the leadership after the request has arrived.
    Quorum,
    /// The same, but a follower that has applied the confirmed entries may also answer. This is for
    /// reads that need nothing from the leader's memory.
    CurrentRegistry,
}

impl Proof {
    /// Returns the proof that a request needs. The scheduler API confirms its reads itself.
    pub fn needed_for(endpoint: Endpoint, method: &Method, call: Option<SmallCall>) -> Self {
        match call {
            Some(SmallCall(
                Type::GetWeights
                | Type::GetQuota
                | Type::GetMaintenanceSchedule
                | Type::GetTasks
                | Type::GetExecutors,
            )) => return Self::CurrentRegistry,
            Some(call) if call.is_change() && call.0 != Type::SetLoggingLevel => {
                return Self::Lease;
            }
            _ => {}
        }
        match endpoint {
            Endpoint::Weights
            | Endpoint::Quota
            | Endpoint::MaintenanceSchedule
            | Endpoint::Tasks
                if method == Method::GET =>
            {
                Self::CurrentRegistry
            }
            Endpoint::SchedulerApi => Self::Lease,
            _ => Self::Quorum,
        }
    }
}

/// Decides on a request to this path.
pub async fn decide(
    store: &RegistryStore,
    config: &MasterConfig,
    headers: &HeaderMap,
    is_from_console: bool,
    path_and_query: &str,
    proof: Proof,
) -> Decision {
    let forwarded = headers.contains_key(FORWARDED_BY);
    if store.leads() && proves(store, proof).await {
        return Decision::Handle;
    }
    match (config.follower_mode, forwarded) {
        (_, true) => answer_forwarded(store, config, proof).await,
        (FollowerMode::Gateway, false) if proof == Proof::CurrentRegistry => {
            match store.ensure_current().await {
                Ok(_) => Decision::HandleAsFollower,
                Err(_) => Decision::Forward,
            }
        }
        (FollowerMode::Gateway, false) => Decision::Forward,
        (FollowerMode::Redirect, false) if is_from_console => Decision::Forward,
        (FollowerMode::Redirect, false) => {
            let reply = redirect(&store.current_leadership(), Some(path_and_query));
            Decision::Reply(Box::new(reply))
        }
    }
}

/// Waits for the proof that this member leads. Returns false if it does not come in time.
pub async fn proves(store: &RegistryStore, proof: Proof) -> bool {
    let deadline = Instant::now() + LEASE_WAIT;
    while !(store.has_quorum_lease() && (proof == Proof::Lease || is_confirmed(store).await)) {
        if !store.leads() || Instant::now() >= deadline {
            return false;
        }
        tokio::time::sleep(LEASE_POLL).await;
    }
    true
}

async fn is_confirmed(store: &RegistryStore) -> bool {
    // A member that was elected again during the round may not have caught up yet.
    store.ensure_linearizable().await.is_ok() && store.leads()
}

/// Decides on a request that another member forwarded. If this member was just elected, the request
/// waits until it serves. Otherwise the response says that it is not the leader, and the sender
/// looks for the leader again.
async fn answer_forwarded(store: &RegistryStore, config: &MasterConfig, proof: Proof) -> Decision {
    if settles_as_leader(store, config).await && proves(store, proof).await {
        return Decision::Handle;
    }
    Decision::Reply(not_leader())
}

/// Returns the response after which a gateway looks for the leader again.
pub fn not_leader() -> Box<Reply> {
    let mut reply = no_leader();
    reply
        .headers_mut()
        .insert(NOT_LEADER, HeaderValue::from_static("1"));
    Box::new(reply)
}

async fn settles_as_leader(store: &RegistryStore, config: &MasterConfig) -> bool {
    let mut leadership = store.leadership();
    let timeout = Duration::from_millis(config.raft_timers().max_ms);
    let settled = leadership.wait_for(|now| !now.is_preparing());
    match tokio::time::timeout(timeout, settled).await {
        Ok(Ok(settled)) => settled.leading_term().is_some(),
        Ok(Err(_)) | Err(_) => false,
    }
}

/// Redirects to the leader with 307, without a scheme, as Mesos clients expect. Responds with 503
/// while there is no leader.
pub fn redirect(leadership: &Leadership, path_and_query: Option<&str>) -> Reply {
    let leader = match leadership {
        Leadership::Following(leader) => leader,
        Leadership::Preparing | Leadership::Ready { .. } | Leadership::Leading { .. } => {
            return reply::text(StatusCode::SERVICE_UNAVAILABLE, NOT_RECOVERED);
        }
        Leadership::Unknown | Leadership::Stopped => {
            return no_leader();
        }
    };
    redirect_to(&hostname::named_address(&leader.address), path_and_query)
}

/// Redirects to this host and port with 307.
pub fn redirect_to(named_address: &str, path_and_query: Option<&str>) -> Reply {
    let path = path_and_query
        .map(route::delegated_path)
        .unwrap_or_default();
    let mut reply = reply::empty(StatusCode::TEMPORARY_REDIRECT);
    match HeaderValue::from_str(&format!("//{named_address}{path}")) {
        Ok(location) => {
            reply.headers_mut().insert(LOCATION, location);
            reply
        }
        Err(_) => reply::bad_request("The request's path cannot be redirected"),
    }
}

#[cfg(test)]
mod tests {
    use caprock_raft_store::Leader;

    use super::*;

    fn following(address: &str) -> Leadership {
        Leadership::Following(Leader {
            member_id: 2,
            address: address.to_owned(),
        })
    }

    #[test]
    fn the_location_has_no_scheme_and_names_the_actor() {
        let reply = redirect(&following("m2:5150"), Some("/api/v1/scheduler?x=1"));
        assert_eq!(reply.status(), StatusCode::TEMPORARY_REDIRECT);
        assert_eq!(
            reply.headers()[LOCATION],
            "//m2:5150/master/api/v1/scheduler?x=1"
        );
        let reply = redirect(&following("127.0.0.1:5150"), Some("/master/state"));
        assert_eq!(reply.headers()[LOCATION], "//localhost:5150/master/state");
        assert_eq!(
            redirect(&following("m2:5150"), None).headers()[LOCATION],
            "//m2:5150"
        );
    }

    #[test]
    fn redirect_without_a_leader_returns_503() {
        for leadership in [Leadership::Unknown, Leadership::Preparing] {
            let reply = redirect(&leadership, Some("/state"));
            assert_eq!(reply.status(), StatusCode::SERVICE_UNAVAILABLE);
        }
    }
}
