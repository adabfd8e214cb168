//! The rules that the masters send to an agent: the ACLs and the wide opening. The agent stores the
//! last ones, so that they also apply after a restart during an outage of the masters.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use caprock_auth::acl::Common;
use caprock_auth::proxied::Recency;
use caprock_process::atomic_file::{self, Survives};
use caprock_proto::Protobuf;
use caprock_proto::caprock::access::access_client::AccessClient;
use caprock_proto::caprock::access::{ClusterRules, RulesRequest};
use caprock_tls::{IpNet, Tls};
use tokio::sync::{Mutex, watch};
use tonic::Status;
use tonic::transport::Channel;

/// The name of the stored copy in the work directory.
const FILE: &str = "cluster-rules";
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a request waits for the first rules, which arrive together with the first session.
const FIRST_WAIT: Duration = Duration::from_secs(3);
const MESSAGE_MAX_BYTES: usize = 128 * 1024 * 1024;

/// The ACLs of the cluster.
#[derive(Debug, Clone)]
pub struct ClusterAcls {
    pub rules: Common,
    /// Whether the cluster has no ACL file.
    pub are_default: bool,
}

/// Follows the rules of the cluster.
#[derive(Debug)]
pub struct RuleFollower {
    path: PathBuf,
    tls: Tls,
    acls: watch::Sender<Option<ClusterAcls>>,
    /// The newest message, without what is not stored, and the recency of its sender.
    latest: Mutex<(ClusterRules, Recency)>,
    needs_certificate: watch::Sender<bool>,
}

impl RuleFollower {
    /// Applies the stored rules, if there are any. Until there are, the agent's own `--open`
    /// applies.
    pub fn new(work_dir: &Path, tls: Tls) -> Arc<Self> {
        let mut this = Self {
            path: work_dir.join(FILE),
            tls,
            acls: watch::Sender::new(None),
            latest: Mutex::default(),
            needs_certificate: watch::Sender::new(false),
        };
        match this.load() {
            Ok(stored) => this.latest.get_mut().0 = stored,
            Err(error) => {
                // They may have closed the opening that this agent's flags still name.
                this.tls.set_open(&[]);
                let path = this.path.display();
                tracing::warn!(%path, %error, "cannot use the stored rules; waiting for a master");
            }
        }
        Arc::new(this)
    }

    fn load(&self) -> anyhow::Result<ClusterRules> {
        let bytes = match std::fs::read(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok(ClusterRules::default());
            }
            read => bytes::Bytes::from(read?),
        };
        let stored = ClusterRules::from_protobuf(&bytes)?;
        self.apply(&stored)?;
        Ok(stored)
    }

    fn apply(&self, sent: &ClusterRules) -> anyhow::Result<()> {
        let open = sent.open.iter().map(|it| caprock_tls::parse_network(it));
        let open = open.collect::<Result<Vec<IpNet>, _>>()?;
        let file: Common = serde_json::from_str(&sent.acls)?;
        let acls = ClusterAcls {
            rules: file.with_administrators(sent.administrators.as_slice().into()),
            are_default: sent.are_default_acls,
        };
        self.acls.send_replace(Some(acls));
        self.tls.set_open(&open);
        Ok(())
    }

    /// Returns the ACLs, or `None` if no master has ever sent them.
    pub fn acls(&self) -> Option<ClusterAcls> {
        self.acls.borrow().clone()
    }

    /// Returns the ACLs, and waits briefly if the agent has only just connected.
    pub async fn acls_soon(&self) -> Option<ClusterAcls> {
        let mut acls = self.acls.subscribe();
        let arrived = async { acls.wait_for(Option::is_some).await.ok()?.clone() };
        tokio::time::timeout(FIRST_WAIT, arrived).await.ok()?
    }

    /// Completes when a master has reported that the wide opening is being closed.
    pub async fn certificate_needed(&self) {
        let mut is_needed = self.needs_certificate.subscribe();
        // This object owns the sender, so the wait cannot fail.
        drop(is_needed.wait_for(|it| *it).await);
    }

    /// Follows one master over the connection of its session. It never returns.
    pub async fn follow(&self, channel: Channel) {
        loop {
            if let Err(status) = self.receive(channel.clone()).await {
                tracing::debug!(%status, "cannot follow the rules of the cluster");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn receive(&self, channel: Channel) -> Result<(), Status> {
        let mut client = AccessClient::new(channel).max_decoding_message_size(MESSAGE_MAX_BYTES);
        let mut changes = client.rules(RulesRequest {}).await?.into_inner();
        while let Some(sent) = changes.message().await? {
            self.take(sent).await;
        }
        Ok(())
    }

    async fn take(&self, mut sent: ClusterRules) {
        if std::mem::take(&mut sent.needs_certificate) {
            self.needs_certificate.send_replace(true);
        }
        let recency = std::mem::take(&mut sent.recency);
        let recency = Recency::parse(recency.as_bytes()).unwrap_or_default();
        let mut latest = self.latest.lock().await;
        // A follower that is behind must not bring back older rules.
        if !recency.leads && recency < latest.1 {
            return;
        }
        latest.1 = Recency {
            leads: false,
            ..recency
        };
        if sent == latest.0 {
            return;
        }
        if let Err(error) = self.apply(&sent) {
            return tracing::error!(%error, "cannot use the rules that a master has sent");
        }
        let open = sent.open.join(",");
        tracing::info!(open, "applied the rules of the cluster");
        let (path, content) = (self.path.clone(), sent.to_protobuf());
        // If the session ends during the write, the next message is stored again.
        latest.0 = ClusterRules::default();
        let write = move || atomic_file::replace(&path, &content, Survives::PowerFailure);
        let written = tokio::task::spawn_blocking(write).await;
        match written.unwrap_or_else(|error| Err(error.into())) {
            Ok(()) => latest.0 = sent,
            Err(error) => tracing::warn!(%error, "cannot store the rules of the cluster"),
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_auth::acl::Action;

    use super::*;

    fn follower(work_dir: &Path) -> (Arc<RuleFollower>, Tls) {
        let flags = caprock_tls::Flags {
            open: vec!["10.0.0.0/8".parse().unwrap()],
            ..caprock_tls::Flags::default()
        };
        let tls = flags.start().unwrap();
        (RuleFollower::new(work_dir, tls.clone()), tls)
    }

    fn rules(administrator: &str, applied: u64) -> ClusterRules {
        let binding = serde_json::json!({"role": "admin", "principals": [administrator]});
        let (epoch, leads) = (1, false);
        let recency = Recency {
            epoch,
            applied,
            leads,
        };
        ClusterRules {
            acls: serde_json::json!({"role_bindings": [binding]}).to_string(),
            recency: recency.to_text(),
            ..ClusterRules::default()
        }
    }

    fn is_administrator(follower: &RuleFollower, name: &str) -> bool {
        let rules = follower.acls().unwrap().rules;
        rules.allows_all(Action::LaunchStandaloneContainers, Some(name))
    }

    #[tokio::test]
    async fn newest_rules_replace_the_flag_and_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let (first, tls) = follower(dir.path());
        assert!(first.acls().is_none() && tls.has_wide_opening());
        first.take(rules("ann", 5)).await;
        first.take(rules("ben", 7)).await;
        first.take(rules("ann", 6)).await;
        for (it, tls) in [(first, tls), follower(dir.path())] {
            assert!(is_administrator(&it, "ben") && !is_administrator(&it, "ann"));
            assert!(!tls.has_wide_opening());
        }
    }

    #[tokio::test]
    async fn damaged_copy_opens_nothing() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), "").unwrap();
        let (follower, tls) = follower(dir.path());
        assert!(follower.acls().is_none() && !tls.has_wide_opening());
    }
}
