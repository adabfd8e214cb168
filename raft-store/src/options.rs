//! A member's startup options: ID, data directory, initial members and timeouts.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use caprock_tls::Tls;

use crate::simulation::World;
use crate::{KeySource, MemberId, OpenError, Witnesses};

/// Settings of one member. `Options::default()` has suitable timeouts; `member_id`, `address` and
/// `data_dir` must be given.
#[derive(Clone, Debug)]
pub struct Options {
    /// This member's id; never 0, and never used again once the member was removed.
    pub member_id: MemberId,
    /// The `host:port` at which the other members reach this one.
    pub address: String,
    /// The member's data directory. The store keeps everything in its `raft` subdirectory.
    pub data_dir: PathBuf,
    /// The initial members, including this one. If it is empty or lists only this member, the
    /// cluster has one member. Ignored once the cluster is formed.
    pub members: BTreeMap<MemberId, String>,
    /// The ID of the cluster to form, if the members have agreed on one. Otherwise the first leader
    /// chooses it. Ignored once the cluster is formed.
    pub new_cluster_id: Option<String>,
    /// The interval between a leader's heartbeats.
    pub heartbeat_ms: u64,
    /// A follower waits the upper bound (the leader's lease) plus a random time between the two
    /// bounds before it stands for election.
    pub election_timeout_ms: (u64, u64),
    /// Whether the election timeout follows measured delays. It does so between a leader and a
    /// follower that both set this. Leases are still limited by `election_timeout_ms`.
    pub adaptive_timeout: bool,
    /// The number of entries between snapshots, for each `snapshot_every_bytes` of the state.
    pub snapshot_every_entries: u64,
    /// A snapshot is also taken after this many bytes of commands, or after the size of the state
    /// if that is larger. At most half of that stays in the log after a snapshot.
    pub snapshot_every_bytes: u64,
    /// The number of entries kept after a snapshot for members that lag slightly.
    pub keep_entries_after_snapshot: u64,
    /// Proposals beyond this number are refused with `Overloaded`.
    pub max_in_flight_proposals: usize,
    /// A proposal that is not applied within this time is reported as having an unknown outcome.
    /// The time starts again while bulk data is reaching a voter.
    pub propose_timeout_ms: u64,
    /// Larger commands are rejected. By default, any request (64 MiB) fits into the log, because a
    /// rejection that no retry can fix would leave the sender without a response.
    pub max_command_bytes: usize,
    /// The revision of the log format that the state machine supports. See
    /// `Store::common_revision`.
    pub revision: u32,
    /// The oldest revision that the application writes. A leader commits it before it serves; see
    /// `caprock_quorum::floor`.
    pub oldest_revision: u32,
    /// Keeps the cluster's revision from rising above this one. It is at least `oldest_revision`.
    pub pinned_revision: Option<u32>,
    /// How long a voter is unusable before a spare gets its vote, and usable again before it gets
    /// the vote back. `Store::set_spare_delay` changes it.
    pub spare_delay_ms: u64,
    /// The TLS configuration for connections to other members. Without it they use plaintext.
    pub tls: Option<Tls>,
    /// Asks the agents which epoch they follow. Without it, only other members are asked.
    pub witnesses: Option<Arc<dyn Witnesses>>,
    /// The encryption keys that a usable member has, if the state machine uses any.
    pub keys: Option<Arc<dyn KeySource>>,
    /// The environment of a simulated member, or `None` for a real one.
    pub world: Option<Arc<dyn World>>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            member_id: 0,
            address: String::new(),
            data_dir: PathBuf::new(),
            members: BTreeMap::new(),
            new_cluster_id: None,
            heartbeat_ms: 50,
            election_timeout_ms: (150, 300),
            adaptive_timeout: false,
            snapshot_every_entries: 20_000,
            snapshot_every_bytes: 16 * 1024 * 1024,
            keep_entries_after_snapshot: 5_000,
            max_in_flight_proposals: 1024,
            propose_timeout_ms: 5_000,
            max_command_bytes: 80 * 1024 * 1024,
            revision: 0,
            oldest_revision: 0,
            pinned_revision: None,
            spare_delay_ms: 180_000,
            tls: None,
            keys: None,
            witnesses: None,
            world: None,
        }
    }
}

impl Options {
    /// Returns the members of the first quorum: `members`, or this one alone.
    pub(crate) fn first_quorum(&self) -> BTreeMap<MemberId, String> {
        if self.members.is_empty() {
            BTreeMap::from([(self.member_id, self.address.clone())])
        } else {
            self.members.clone()
        }
    }

    /// Returns the longest lease that this member holds as a leader or guarantees as a follower.
    pub(crate) fn lease_ms(&self) -> u64 {
        self.election_timeout_ms.1
    }

    /// Returns how long a usable member may be silent, or take to store or apply an entry.
    pub(crate) fn recently(&self) -> Duration {
        Duration::from_secs(2).max(Duration::from_millis(self.lease_ms()) * 4)
    }

    pub(crate) fn validate(&self) -> Result<(), OpenError> {
        let wrong = |reason: String| Err(OpenError::Options { reason });
        if self.member_id == 0 {
            return wrong("the member id must be 1 or more".to_owned());
        }
        if self.data_dir.as_os_str().is_empty() {
            return wrong("no data directory is specified".to_owned());
        }
        if !self.members.is_empty() && !self.members.contains_key(&self.member_id) {
            return wrong(format!(
                "member {} is not in the quorum ({}); add it to the list, or start it with an \
                 id from the list",
                self.member_id,
                describe_members(&self.members)
            ));
        }
        for (id, address) in self.first_quorum() {
            if id == 0 {
                return wrong("a member id in the quorum is 0; ids start at 1".to_owned());
            }
            if !is_host_and_port(&address) {
                return wrong(format!(
                    "the address '{address}' of member {id} is not host:port"
                ));
            }
        }
        let (low, high) = self.election_timeout_ms;
        if self.heartbeat_ms == 0 || low <= self.heartbeat_ms || high <= low {
            return wrong(format!(
                "the timeouts must satisfy heartbeat < lower < upper election timeout, but are \
                 {} < {low} < {high} (milliseconds)",
                self.heartbeat_ms
            ));
        }
        if self.snapshot_every_entries == 0 || self.max_in_flight_proposals == 0 {
            return wrong(
                "snapshot_every_entries and max_in_flight_proposals must be 1 or more".to_owned(),
            );
        }
        Ok(())
    }
}

/// Formats members as on the command line: `1=host:port,2=host:port`.
pub(crate) fn describe_members(members: &BTreeMap<MemberId, String>) -> String {
    let parts: Vec<String> = members
        .iter()
        .map(|(id, address)| format!("{id}={address}"))
        .collect();
    parts.join(",")
}

fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else {
        return false;
    };
    let host_fits = !host.is_empty() && !host.contains(['/', '@', ' ']);
    host_fits && port.parse::<u16>().is_ok_and(|port| port != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options() -> Options {
        Options {
            member_id: 1,
            address: "127.0.0.1:5050".to_owned(),
            data_dir: PathBuf::from("data"),
            ..Options::default()
        }
    }

    #[test]
    fn valid_options_are_accepted() {
        options().validate().unwrap();
    }

    #[test]
    fn each_invalid_option_is_named_in_the_error() {
        let reported = |change: &dyn Fn(&mut Options)| {
            let mut changed = options();
            change(&mut changed);
            changed.validate().unwrap_err().to_string()
        };
        assert!(reported(&|o| o.member_id = 0).contains("member id"));
        assert!(reported(&|o| o.data_dir = PathBuf::new()).contains("data directory"));
        assert!(reported(&|o| o.address = "here".to_owned()).contains("host:port"));
        assert!(reported(&|o| o.address = "http://a:1".to_owned()).contains("host:port"));
        assert!(reported(&|o| o.heartbeat_ms = 200).contains("timeouts"));
        assert!(reported(&|o| o.election_timeout_ms = (300, 300)).contains("timeouts"));
        let others = BTreeMap::from([(2, "127.0.0.1:5150".to_owned())]);
        assert!(reported(&|o| o.members = others.clone()).contains("not in the quorum"));
    }

    #[test]
    fn an_ipv6_address_is_accepted() {
        let changed = Options {
            address: "[::1]:5050".to_owned(),
            ..options()
        };
        changed.validate().unwrap();
    }
}
