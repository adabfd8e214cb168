//! Decides what this member does with a request that only the leader may answer.

use std::sync::Arc;
use std::time::Duration;

use caprock_http::{Reply, reply};
use caprock_master_api::headers::{FORWARDED_BY, NOT_LEADER};
use caprock_master_api::{NO_LEADER, route};
use caprock_process::hostname;
use caprock_raft_store::Leadership;
use http::header::{HeaderValue, LOCATION};
use http::{HeaderMap, StatusCode};
use tokio::time::Instant;

use crate::config::FollowerMode;
use crate::console::session::is_from_console;
use crate::context::Master;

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
    /// Forward it to the leader through the gateway.
    Forward,
    /// Send this reply: a redirect, or 503.
    Reply(Box<Reply>),
}

/// Decides on a request to this path.
pub async fn decide(master: &Arc<Master>, headers: &HeaderMap, path_and_query: &str) -> Decision {
    let forwarded = headers.contains_key(FORWARDED_BY);
    if master.leads() && holds_lease(master).await {
        return Decision::Handle;
    }
    match (master.config.follower_mode, forwarded) {
        (_, true) => answer_forwarded(master).await,
        (FollowerMode::Gateway, false) => Decision::Forward,
        (FollowerMode::Redirect, false) if is_from_console(headers) => Decision::Forward,
        (FollowerMode::Redirect, false) => {
            let reply = redirect(&master.leadership(), Some(path_and_query));
            Decision::Reply(Box::new(reply))
        }
    }
}

async fn holds_lease(master: &Master) -> bool {
    let deadline = Instant::now() + LEASE_WAIT;
    while !master.store.has_quorum_lease() {
        if !master.leads() || Instant::now() >= deadline {
            return false;
        }
        tokio::time::sleep(LEASE_POLL).await;
    }
    true
}

/// Decides on a request that another member forwarded. If this member was just elected, the request
/// waits until it serves. Otherwise the response says that it is not the leader, and the sender
/// looks for the leader again.
async fn answer_forwarded(master: &Arc<Master>) -> Decision {
    if settles_as_leader(master).await && holds_lease(master).await {
        return Decision::Handle;
    }
    let mut reply = reply::text(StatusCode::SERVICE_UNAVAILABLE, NO_LEADER);
    reply
        .headers_mut()
        .insert(NOT_LEADER, HeaderValue::from_static("1"));
    Decision::Reply(Box::new(reply))
}

async fn settles_as_leader(master: &Master) -> bool {
    let mut leadership = master.store.leadership();
    let timeout = Duration::from_millis(master.config.raft_timers().max_ms);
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
            return reply::text(StatusCode::SERVICE_UNAVAILABLE, NO_LEADER);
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
