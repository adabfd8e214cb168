//! What a client knows about the addresses of its masters: those that it was given, the members
//! that it has learned from them, and the order in which to try them.

use std::collections::BTreeSet;
use std::fmt;

/// The request header with which a client asks for an [`Announcement`].
pub const DISCOVER_HEADER: &str = "caprock-discover";
/// The response header that holds an [`Announcement`].
pub const MEMBERS_HEADER: &str = "caprock-members";
/// The header of `GET /ready` with the ID of a member whose loss the client wants to learn of.
pub const WATCH_HEADER: &str = "caprock-watch";
/// The body of the response to [`WATCH_HEADER`] if that member has fallen silent as the leader.
pub const WATCHED_IS_LOST: &[u8] = b"lost\n";
const HTTPS: &str = "https://";

/// The two ends of a TCP connection, each as `IP:PORT`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ends {
    pub client: String,
    pub server: String,
}

/// The members of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    pub cluster_id: String,
    pub addresses: Vec<String>,
}

/// A master's list of the members, with the client's connection as that master sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Announcement {
    pub membership: Membership,
    pub ends: Ends,
    /// The ID of that master, if it has named one.
    pub member: Option<crate::MemberId>,
}

impl Announcement {
    /// Parses the header. Unknown keys are ignored, so that later releases can add some.
    pub fn parse(header: &str) -> Option<Self> {
        let value = |key: &str| {
            let mut pairs = header.split(';').filter_map(|it| it.trim().split_once('='));
            pairs.find_map(|(name, value)| (name == key && !value.is_empty()).then_some(value))
        };
        Some(Self {
            membership: Membership {
                cluster_id: value("cluster")?.to_owned(),
                addresses: value("members")?.split(',').map(str::to_owned).collect(),
            },
            ends: Ends {
                client: value("client")?.to_owned(),
                server: value("server")?.to_owned(),
            },
            member: value("member").and_then(|it| it.parse().ok()),
        })
    }
}

impl fmt::Display for Announcement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cluster = &self.membership.cluster_id;
        let members = self.membership.addresses.join(",");
        let Ends { client, server } = &self.ends;
        write!(
            f,
            "cluster={cluster}; members={members}; client={client}; server={server}"
        )?;
        self.member.map_or(Ok(()), |id| write!(f, "; member={id}"))
    }
}

/// The addresses of one client.
#[derive(Debug, Clone, Default)]
pub struct Directory {
    given: Vec<String>,
    learned: Membership,
    /// The learned addresses at which a master of that cluster has answered.
    confirmed: BTreeSet<String>,
    preferred: Option<String>,
}

impl Directory {
    /// Creates a directory that knows only the given addresses.
    pub fn new(given: Vec<String>) -> Self {
        Self {
            given,
            ..Self::default()
        }
    }

    /// Adds what an earlier process has stored. A given address stays first, because it may lead to
    /// another cluster by now, and that is the one which the user means.
    pub fn restore(&mut self, learned: Membership, preferred: &str) {
        self.learned = learned;
        self.preferred = self.given.iter().find(|it| *it == preferred).cloned();
    }

    /// Returns the learned members.
    pub fn learned(&self) -> &Membership {
        &self.learned
    }

    /// Returns all addresses, starting with the preferred one.
    pub fn in_order(&self) -> Vec<String> {
        let is_encrypted = self.given.iter().any(|it| it.starts_with(HTTPS));
        let scheme = if is_encrypted { HTTPS } else { "" };
        let learned = self.learned.addresses.iter().map(|it| bare(it));
        let others = learned.filter(|it| self.given.iter().all(|given| bare(given) != *it));
        let mut all = self.given.clone();
        all.extend(others.map(|it| format!("{scheme}{it}")));
        let is_preferred = |it: &String| Some(it) == self.preferred.as_ref();
        let first = all.iter().position(is_preferred);
        all.rotate_left(first.unwrap_or_default());
        all
    }

    /// Starts later requests at this address.
    pub fn prefer(&mut self, address: &str) {
        self.preferred = Some(address.to_owned());
    }

    /// Returns whether requests and credentials may be sent to this address. A learned address may
    /// have passed to another machine, so it first has to name the right cluster.
    pub fn is_confirmed(&self, address: &str) -> bool {
        self.is_given(address) || self.confirmed.contains(address)
    }

    /// Records the cluster that an address has named in response to a probe.
    pub fn identify(&mut self, address: &str, cluster_id: Option<&str>) {
        match cluster_id == Some(&self.learned.cluster_id) {
            true => self.confirmed.insert(address.to_owned()),
            false => self.confirmed.remove(address),
        };
    }

    /// Records a successful response. `ends` is its connection as the client sees it.
    ///
    /// A load balancer or a tunnel changes at least one end of the connection, and a gateway sends
    /// no announcement. Their clients keep the addresses that they were given.
    pub fn learn(&mut self, address: &str, announced: Option<Announcement>, ends: Option<&Ends>) {
        let is_direct = |it: &Announcement| {
            let mut members = it.membership.addresses.iter();
            members.any(|member| member == bare(address)) || Some(&it.ends) == ends
        };
        let found = announced.filter(is_direct).map(|it| it.membership);
        let found = found.unwrap_or_default();
        if found.cluster_id == self.learned.cluster_id {
            self.learned = found;
        } else if self.is_given(address) {
            self.learned = found;
            self.confirmed.clear();
        }
    }

    /// Returns whether the client was given this address.
    pub fn is_given(&self, address: &str) -> bool {
        self.given.iter().any(|it| it == address)
    }
}

fn bare(address: &str) -> &str {
    address.strip_prefix(HTTPS).unwrap_or(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "cluster=c1; members=a:1,b:1; client=[::1]:9; server=[::1]:1";

    fn after_response(given: &str, client: &str, server: &str) -> Directory {
        let mut directory = Directory::new(vec![given.to_owned()]);
        let (client, server) = (client.to_owned(), server.to_owned());
        let ends = Ends { client, server };
        directory.learn(given, Announcement::parse(HEADER), Some(&ends));
        directory
    }

    #[test]
    fn header_round_trips_and_may_have_unknown_keys() {
        let parsed = Announcement::parse(&format!("new=1; {HEADER}")).unwrap();
        assert_eq!(parsed.to_string(), HEADER);
        let with_id = format!("{HEADER}; member=7");
        assert_eq!(Announcement::parse(&with_id).unwrap().to_string(), with_id);
        assert_eq!(Announcement::parse(&HEADER.replace("a:1,b:1", "")), None);
    }

    #[test]
    fn only_a_direct_client_learns_the_members() {
        for (given, client, server, expected) in [
            ("a:1", "behind:7", "nat:1", "a:1 b:1"),
            ("https://a:1", "", "", "https://a:1 https://b:1"),
            ("localhost:1", "[::1]:9", "[::1]:1", "localhost:1 a:1 b:1"),
            ("tunnel:1", "[::1]:8", "[::1]:1", "tunnel:1"),
            ("balancer:1", "[::1]:9", "[::2]:1", "balancer:1"),
        ] {
            let found = after_response(given, client, server).in_order();
            assert_eq!(found.join(" "), expected);
        }
    }

    #[test]
    fn learned_address_must_name_the_same_cluster() {
        let mut directory = after_response("a:1", "", "");
        assert!(!directory.is_confirmed("b:1"));
        for (named, is_confirmed) in [(None, false), (Some("c1"), true), (Some("c2"), false)] {
            directory.identify("b:1", named);
            assert_eq!(directory.is_confirmed("b:1"), is_confirmed);
        }
    }

    #[test]
    fn only_a_given_address_changes_the_cluster() {
        let mut directory = after_response("a:1", "", "");
        directory.identify("b:1", Some("c1"));
        let other = Announcement::parse(&HEADER.replace("c1", "c2"));
        directory.learn("b:1", other.clone(), None);
        assert_eq!(directory.learned().cluster_id, "c1");
        directory.learn("a:1", other, None);
        assert_eq!(directory.learned().cluster_id, "c2");
        assert!(!directory.is_confirmed("b:1"));
        directory.learn("a:1", None, None);
        assert_eq!(directory.in_order(), ["a:1"]);
    }

    #[test]
    fn new_process_starts_at_a_given_address() {
        let learned = Announcement::parse(HEADER).unwrap().membership;
        for (last, first) in [("c:1", "c:1"), ("b:1", "a:1")] {
            let mut directory = Directory::new(vec!["a:1".to_owned(), "c:1".to_owned()]);
            directory.restore(learned.clone(), last);
            assert_eq!(directory.in_order()[0], first);
        }
    }
}
