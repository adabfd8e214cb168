//! Watches every master for the leader. Like an agent, a gateway learns the list of members from
//! the leader and stores it, so it finds the cluster even if none of its given masters remain.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use caprock_pki::{MasterList, file_certificate};
use caprock_process::atomic_file::{self, Survives};
use caprock_process::supervise;
use caprock_proto::caprock::admin::admin_client::AdminClient;
use caprock_proto::caprock::admin::{
    LeaderChange, QuorumStatusRequest, QuorumStatusResponse, WatchLeaderRequest,
};
use caprock_quorum::{Leader, Leadership};
use caprock_tls::{Connector, Mode, Role, Tls};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::{Code, transport};

/// The delay before reconnecting to a master.
const RETRY: Duration = Duration::from_millis(200);
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// How often the leader is asked for the members. Masters of every release answer that call.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(1);

/// How long a starting gateway waits to learn whether the masters are open to it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The members of a cluster, as its leader has last listed them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Members {
    cluster_id: String,
    pub addresses: Vec<String>,
}

/// Keeps the members across restarts, as lines of text: `--masters`, the cluster ID, and one line
/// for each address.
#[derive(Debug)]
pub(super) struct MembersFile {
    path: PathBuf,
    flag: String,
}

impl MembersFile {
    pub fn new(path: PathBuf, given: &[String]) -> Self {
        let flag = given.join(",");
        Self { path, flag }
    }

    /// Returns the stored members, unless `--masters` has changed, and may mean another cluster.
    pub fn load(&self) -> Members {
        let text = std::fs::read_to_string(&self.path).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                let path = self.path.display();
                tracing::warn!(%path, %error, "cannot read the list of members");
            }
            String::new()
        });
        let mut lines = text.lines().map(str::to_owned);
        if lines.next().as_ref() != Some(&self.flag) {
            return Members::default();
        }
        Members {
            cluster_id: lines.next().unwrap_or_default(),
            addresses: lines.collect(),
        }
    }

    fn store(&self, members: &Members) -> io::Result<()> {
        if let Some(directory) = self.path.parent() {
            std::fs::create_dir_all(directory)?;
        }
        let (cluster_id, addresses) = (&members.cluster_id, members.addresses.join("\n"));
        let text = format!("{}\n{cluster_id}\n{addresses}\n", self.flag);
        atomic_file::replace_concurrently(&self.path, text.as_bytes(), Survives::PowerFailure)
    }
}

struct Masters {
    given: Vec<String>,
    connector: Connector,
    state: Mutex<State>,
    members: watch::Sender<Members>,
    leadership: watch::Sender<Leadership>,
}

#[derive(Default)]
struct State {
    /// The leader as reported by each master.
    claims: BTreeMap<String, LeaderChange>,
    /// The last known leader, which may have joined after the last list of members.
    leader: Option<String>,
    /// The addresses that a task watches.
    watched: BTreeSet<String>,
}

/// Returns whether the first master that answers refuses this machine without a certificate.
pub(super) async fn refuse_strangers(addresses: &[String]) -> anyhow::Result<bool> {
    let anonymous = Tls::new(Mode::Allow)?.link(Role::Master);
    let ask = |address: &String| {
        let address = address.strip_prefix("https://").unwrap_or(address);
        let endpoint = transport::Endpoint::from_shared(format!("http://{address}"));
        let connector = anonymous.clone();
        Box::pin(async move {
            let mut client = AdminClient::new(connector.channel(endpoint?).await?);
            let status = client.quorum_status(QuorumStatusRequest::default()).await;
            match status.map_err(|it| it.code()) {
                Ok(_) => Ok(false),
                Err(Code::Unauthenticated | Code::PermissionDenied) => Ok(true),
                Err(code) => Err(anyhow::anyhow!("{code}")),
            }
        })
    };
    if addresses.is_empty() {
        return Ok(false);
    }
    let first = futures::future::select_ok(addresses.iter().map(ask).collect::<Vec<_>>());
    let answer = tokio::time::timeout(PROBE_TIMEOUT, first).await;
    Ok(matches!(answer, Ok(Ok((true, _)))))
}

/// Follows the leader through the given masters and the members, and keeps `file` and `list`
/// current.
pub(super) fn follow(
    given: Vec<String>,
    members: Members,
    file: MembersFile,
    list: MasterList,
    connector: Connector,
) -> watch::Receiver<Leadership> {
    let masters = Arc::new(Masters {
        given,
        connector,
        state: Mutex::default(),
        members: watch::Sender::new(members),
        leadership: watch::Sender::default(),
    });
    let keep = keep(
        Arc::clone(&masters),
        masters.members.subscribe(),
        file,
        list,
    );
    tokio::spawn(supervise::essential("list of members", keep));
    let leadership = masters.leadership.subscribe();
    masters.watch_all(&mut masters.state.lock());
    leadership
}

/// Passes each new list of members on to the keeper of the certificate, and to the disk.
async fn keep(
    masters: Arc<Masters>,
    mut changes: watch::Receiver<Members>,
    file: MembersFile,
    list: MasterList,
) {
    let file = Arc::new(file);
    while changes.changed().await.is_ok() {
        let members = changes.borrow_and_update().clone();
        list.add(&members.addresses);
        let adds_nothing = members
            .addresses
            .iter()
            .all(|it| masters.given.contains(it));
        if adds_nothing && !file.path.exists() {
            continue;
        }
        tracing::info!(
            members = members.addresses.join(","),
            "list of masters changed"
        );
        let file = Arc::clone(&file);
        let stored = tokio::task::spawn_blocking(move || file.store(&members)).await;
        if let Err(error) = stored.unwrap_or_else(|error| Err(error.into())) {
            tracing::warn!(%error, "cannot store the list of members; check --data-dir");
        }
    }
}

async fn watch_master(masters: Arc<Masters>, master: String) {
    for attempt in 0..usize::MAX {
        let server = caprock_resolver::server_for_attempt(&master, attempt).await;
        let Err(error) = watch_once(&masters, &master, &server).await;
        tracing::debug!(%master, %error, "cannot watch the leader through this master");
        masters.update(&master, None);
        tokio::time::sleep(RETRY).await;
        let mut state = masters.state.lock();
        if !masters.wanted(&state).contains(&master) {
            state.watched.remove(&master);
            return;
        }
    }
}

async fn watch_once(
    masters: &Arc<Masters>,
    master: &str,
    server: &str,
) -> anyhow::Result<Infallible> {
    let endpoint = transport::Endpoint::from_shared(format!("http://{server}"))?
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .keep_alive_while_idle(true);
    let mut client = AdminClient::new(masters.connector.clone().channel(endpoint).await?);
    let tls = masters.connector.tls();
    let mut renewals = tls.file_validity();
    let request = || WatchLeaderRequest {
        file_certificate: file_certificate::validity(tls),
    };
    let mut changes = client.watch_leader(request()).await?.into_inner();
    let (mut is_identified, mut is_leader) = (false, false);
    loop {
        let change = tokio::select! {
            change = changes.message() => Some(change?.context("the master has stopped")?),
            () = tokio::time::sleep(MEMBERS_INTERVAL), if is_leader => None,
            Ok(()) = renewals.changed() => {
                changes = client.watch_leader(request()).await?.into_inner();
                continue;
            }
        };
        if !is_identified {
            let status = client.quorum_status(QuorumStatusRequest {}).await?;
            let cluster_id = status.into_inner().cluster_id;
            // A master that has not joined a cluster yet has no ID, and no leader.
            if cluster_id.is_empty() {
                continue;
            }
            masters.identify(master, cluster_id)?;
            is_identified = true;
        }
        if let Some(change) = change {
            is_leader = change.serving;
            masters.update(master, Some(change));
        }
        if is_leader {
            let status = client.quorum_status(QuorumStatusRequest {}).await?;
            masters.learn(status.into_inner());
        }
    }
}

impl Masters {
    fn wanted(&self, state: &State) -> BTreeSet<String> {
        let members = self.members.borrow();
        let known = self.given.iter().chain(&members.addresses);
        known.chain(&state.leader).cloned().collect()
    }

    fn watch_all(self: &Arc<Self>, state: &mut State) {
        for master in self.wanted(state) {
            if state.watched.insert(master.clone()) {
                let watch = watch_master(Arc::clone(self), master);
                tokio::spawn(supervise::essential("leader watch", watch));
            }
        }
    }

    /// Refuses a master of another cluster, to which an address may have passed. Only a given
    /// address can lead to a new cluster, and only while the previous one has no leader.
    fn identify(&self, master: &str, cluster_id: String) -> anyhow::Result<()> {
        let state = self.state.lock();
        if cluster_id == self.members.borrow().cluster_id {
            return Ok(());
        }
        let is_given = self.given.iter().any(|it| it == master);
        let has_leader = state.claims.values().any(|it| it.leader.is_some());
        ensure!(is_given && !has_leader, "it belongs to another cluster");
        self.members.send_replace(Members {
            cluster_id,
            addresses: Vec::new(),
        });
        Ok(())
    }

    fn update(self: &Arc<Self>, master: &str, claim: Option<LeaderChange>) {
        let mut state = self.state.lock();
        match claim {
            Some(claim) => state.claims.insert(master.to_owned(), claim),
            None => state.claims.remove(master),
        };
        let newest = newest(state.claims.values());
        if let Some(leader) = newest.leader() {
            state.leader = Some(leader.address.clone());
            self.watch_all(&mut state);
        }
        self.leadership.send_if_modified(|current| {
            let modified = *current != newest;
            *current = newest;
            modified
        });
    }

    /// Takes the members and the wide opening from a leader, unless a newer one is known.
    fn learn(self: &Arc<Self>, status: QuorumStatusResponse) {
        let mut state = self.state.lock();
        let is_newer = |claim: &LeaderChange| {
            claim.leader.is_some() && (claim.epoch, claim.term) > (status.epoch, status.term)
        };
        if state.claims.values().any(is_newer) {
            return;
        }
        // The leader admits the clients in its wide opening, so they may use plaintext here too.
        let wide = status.wide_opening.unwrap_or_default();
        let networks = Vec::from_iter(wide.networks.iter().filter_map(|it| it.parse().ok()));
        let tls = self.connector.tls();
        if tls.open_mode() != Mode::Require {
            tls.set_narrow_sources(&networks);
        }
        let members = Members {
            cluster_id: status.cluster_id,
            addresses: status.members.into_iter().map(|it| it.address).collect(),
        };
        if members != *self.members.borrow() {
            self.members.send_replace(members);
            self.watch_all(&mut state);
        }
    }
}

/// Selects the leader of the newest epoch and term. On a tie, a serving leader's own report wins.
fn newest<'a>(claims: impl Iterator<Item = &'a LeaderChange>) -> Leadership {
    let known = claims.filter_map(|claim| Some((claim, claim.leader.as_ref()?)));
    let newest = known.max_by_key(|(claim, _)| (claim.epoch, claim.term, claim.serving));
    newest.map_or(Leadership::Unknown, |(_, leader)| {
        Leadership::Following(Leader {
            member_id: leader.member_id,
            address: leader.address.clone(),
        })
    })
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::admin::Member;

    use super::*;

    fn claim(term: u64, address: Option<&str>, serving: bool) -> LeaderChange {
        let leader = address.map(|address| Member {
            address: address.to_owned(),
            ..Member::default()
        });
        LeaderChange {
            term,
            leader,
            serving,
            epoch: 1,
        }
    }

    fn address<'a>(claims: impl Iterator<Item = &'a LeaderChange>) -> Option<String> {
        newest(claims).leader().map(|leader| leader.address.clone())
    }

    #[test]
    fn stored_members_apply_only_to_the_same_given_masters() {
        let dir = tempfile::tempdir().unwrap();
        let file = |given: &str| MembersFile::new(dir.path().join("a/b"), &[given.to_owned()]);
        assert_eq!(file("a:1").load(), Members::default());
        let members = Members {
            cluster_id: "c".to_owned(),
            addresses: vec!["b:2".to_owned(), "c:3".to_owned()],
        };
        file("a:1").store(&members).unwrap();
        assert_eq!(file("a:1").load(), members);
        assert_eq!(file("d:4").load(), Members::default());
    }

    #[test]
    fn the_newest_term_wins() {
        let old = claim(3, Some("a:1"), true);
        let election = claim(4, None, false);
        let new = claim(4, Some("b:2"), false);
        assert_eq!(
            address([&old, &election].into_iter()).as_deref(),
            Some("a:1")
        );
        assert_eq!(
            address([&old, &election, &new].into_iter()).as_deref(),
            Some("b:2")
        );
        assert_eq!(address(std::iter::empty()), None);
        let recovered = LeaderChange {
            epoch: 2,
            ..claim(1, Some("c:3"), true)
        };
        assert_eq!(
            address([&recovered, &old, &new].into_iter()).as_deref(),
            Some("c:3")
        );
    }
}
