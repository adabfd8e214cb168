//! Learns from another master that a stream's master has fallen silent as the leader. The masters
//! know that within their election timeout, which is much sooner than regular probes would show it.

use std::time::Duration;

use caprock_quorum::directory::{WATCH_HEADER, WATCHED_IS_LOST};
use tokio::time::{Instant, sleep_until};

use super::{Failover, Request};
use crate::ClientError;
use crate::http::{in_time, next_piece};

/// The shortest time between two watches, and the longest wait for the start of one. A server
/// without watches, such as a Mesos master, answers immediately.
const INTERVAL: Duration = Duration::from_secs(1);
/// A master ends a watch after 30 seconds, so one that lasts longer is at a silent master.
const WATCH_MAX: Duration = Duration::from_secs(35);

impl Failover {
    /// Waits until another master reports the master at `address` as lost. This is only a reason to
    /// probe, so the other master need not be trusted.
    pub(super) async fn reported_lost(&self, address: &str) {
        let mut turn = 0;
        loop {
            let next = Instant::now() + INTERVAL;
            let member = self.masters.members().ids.get(address).copied();
            let mut others = self.masters.servers();
            others.retain(|it| it != address);
            if let Some(member) = member.filter(|_| !others.is_empty()) {
                match self.watch_at(&others[turn % others.len()], member).await {
                    Ok(true) => return,
                    // The regular probes continue meanwhile.
                    Ok(false) | Err(_) => turn += 1,
                }
            }
            sleep_until(next).await;
        }
    }

    /// Returns whether the master at `other` reports `member` as lost during one watch.
    async fn watch_at(&self, other: &str, member: u64) -> Result<bool, ClientError> {
        let mut request = Request::get("/ready");
        request.headers.insert(WATCH_HEADER, member.into());
        let response = in_time(other, INTERVAL, self.http.exchange(other, request)).await?;
        let mut body = response.into_body();
        let news = in_time(other, WATCH_MAX, next_piece(other, &mut body)).await?;
        Ok(news.is_some_and(|it| it == WATCHED_IS_LOST))
    }
}
