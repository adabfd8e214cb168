//! Records each election: the winner, the reason, and how long the cluster had no leader. Only the
//! winner knows all of that, so it writes the event as soon as it starts serving.

use std::time::{Duration, Instant};

use caprock_proto::caprock::registry::event_details::Severity;
use caprock_raft_store::{Departure, LastContact, ProposeError};

use super::notice::{self, Notice};
use crate::machine::{Leading, RegistryStore};
use crate::member::MemberInfo;

/// How long a transfer waits for its event to be written. The wait is bounded, because a slow disk
/// may be why the leader steps down.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(250);
const RETRY: Duration = Duration::from_millis(100);

/// The leader before this one, as far as this process knows.
#[derive(Debug, Clone, Copy)]
enum Previous {
    Unknown,
    Other(LastContact),
    /// This member was the leader until this long ago.
    Itself(Duration),
}

pub async fn run(store: &RegistryStore, member: &MemberInfo) {
    let mut leadership = store.leadership();
    // This holds the last term that this member led, and when that ended.
    let mut led: Option<(u64, Instant)> = None;
    loop {
        let leading = leadership.wait_for(|now| now.leading_term().is_some());
        let Ok(Some(own @ (term, _))) = leading.await.map(|now| now.own()) else {
            return;
        };
        let other = store.last_contact();
        let other = other.filter(|other| led.is_none_or(|(led, _)| other.term > led));
        let previous = match (other, led) {
            (Some(contact), _) => Previous::Other(contact),
            (None, Some((_, until))) => Previous::Itself(until.elapsed()),
            (None, None) => Previous::Unknown,
        };
        let event = describe(member.id, &member.address, term, previous).record(None);
        let record = async {
            // A leader without its lease also refuses with `NotLeader`, and may regain the lease.
            // Any other failure ends this leadership, or leaves the outcome unknown.
            while let Err(error) = notice::write(store, term, vec![event.clone()]).await {
                if !matches!(
                    error,
                    ProposeError::Overloaded | ProposeError::NotLeader { .. }
                ) {
                    tracing::warn!(%error, term, "election event may have been lost");
                    break;
                }
                tokio::time::sleep(RETRY).await;
            }
            std::future::pending::<()>().await;
        };
        let deposed = async {
            leadership
                .wait_for(|now| now.own() != Some(own))
                .await
                .is_ok()
        };
        tokio::select! {
            () = record => {}
            _ = deposed => {}
        }
        led = Some((term, Instant::now()));
    }
}

fn describe(member: u64, address: &str, term: u64, previous: Previous) -> Notice {
    let (cause, words, leaderless) = match previous {
        Previous::Unknown => (
            "started",
            "it has seen no other leader since it started".to_owned(),
            None,
        ),
        Previous::Itself(ago) => (
            "quorum_regained",
            "it had lost contact with the majority".to_owned(),
            Some(ago),
        ),
        Previous::Other(contact) => {
            let (cause, what) = match contact.departure {
                Some(Departure::Transferred) => ("transfer", "transferred the leadership"),
                Some(Departure::Exited) => ("leader_exited", "exited"),
                Some(Departure::Disconnected) => ("leader_disconnected", "closed its connection"),
                None => ("leader_timeout", "stopped sending heartbeats"),
            };
            let words = format!("member {} {what}", contact.leader);
            (cause, words, Some(contact.silence))
        }
    };
    let mut message =
        format!("member {member} ({address}) became the leader in term {term}: {words}");
    match leaderless {
        Some(span) if span.as_secs() < 10 => {
            message += &format!("; no leader for {} ms", span.as_millis());
        }
        Some(span) => message += &format!("; no leader for {} s", span.as_secs()),
        None => {}
    }
    let mut notice = Notice::new("election", "elected", message)
        .with("member", &member)
        .with("address", address)
        .with("term", &term)
        .with("cause", cause);
    if let Some(span) = leaderless {
        notice = notice.with("leaderless_ms", &span.as_millis());
    }
    if let Previous::Other(contact) = previous {
        notice = notice.with("previous_leader", &contact.leader);
    }
    match previous {
        Previous::Unknown => notice,
        Previous::Other(contact) if matches!(contact.departure, Some(Departure::Transferred)) => {
            notice
        }
        _ => notice.severity(Severity::Warning),
    }
}

/// Records why this leader is about to transfer the leadership. Other members record nothing.
pub async fn announce_transfer(store: &RegistryStore, member: &MemberInfo, reason: &str) {
    let Some(term) = store.current_leadership().leading_term() else {
        return;
    };
    let member = member.id;
    let message = format!("member {member} tries to transfer the leadership: {reason}");
    let notice = Notice::new("election", "transferring", message);
    let record = notice
        .with("member", &member)
        .with("cause", reason)
        .record(None);
    let write = notice::write(store, term, vec![record]);
    if !matches!(
        tokio::time::timeout(ANNOUNCE_TIMEOUT, write).await,
        Ok(Ok(()))
    ) {
        tracing::info!(
            reason,
            "transferring leadership before its event is committed"
        );
    }
}
