//! Decides what the sender of one request may do. The ACLs of the cluster and the agent's own file
//! must both allow it. The masters are asked for its teams only if the ACLs alone do not, or if the
//! teams limit them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use caprock_auth::acl::{Action, Common, Denial, Groups};
use caprock_auth::containers::Forbidden;
use caprock_auth::policy::{Denied, Realm};
use caprock_auth::standing::CHECK_INTERVAL;
use caprock_auth::{names, proxied};
use caprock_http::{Reply, cutoff, reply};
use caprock_model::owner::RunOwner;
use caprock_tls::{Peer, is_master_principal};
use http::{Extensions, HeaderMap, StatusCode};
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::Refusal;
use super::on_behalf::Proxied;
use crate::access_link::{AccessLink, KnownTeams};
use crate::acl::{Acls, Viewer};
use crate::auth::{Authenticator, Caller};
use crate::cluster_rules::RuleFollower;
use crate::passwords::Proved;

/// How long a caller whom the cluster does not know waits for the teams. It is in none, so they
/// only tell which roles to hide, and the agent must stay readable while the masters are down.
const ROLES_TIMEOUT: Duration = Duration::from_millis(500);

const NO_RULES: &str = "this agent has not received the ACLs of the cluster from a master yet; try \
    again later";

/// The sources of an agent's decisions about access.
#[derive(Debug)]
pub struct Guard {
    pub authenticator: Authenticator,
    pub acls: Acls,
    pub cluster: Arc<RuleFollower>,
    pub link: Arc<AccessLink>,
}

impl Guard {
    fn rules(&self, source: Source) -> Option<Common> {
        match source {
            Source::Cluster => self.cluster.acls().map(|it| it.rules),
            Source::OwnFile => self.acls.file(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Cluster,
    OwnFile,
}

/// One set of ACLs that applies to a request.
#[derive(Debug, Clone)]
struct Layer {
    source: Source,
    principal: Option<String>,
    rules: Common,
}

/// The permissions of the sender of one request.
#[derive(Debug)]
pub struct Permission {
    guard: Arc<Guard>,
    principal: Option<String>,
    layers: Vec<Layer>,
    /// The password that the caller has proved, with the headers that contain it.
    password: Option<(Proved, HeaderMap)>,
    /// The master that has named them ends the request when they change.
    groups: Arc<Groups>,
    /// Set once a decision has depended on the teams.
    teams: OnceCell<KnownTeams>,
    /// The owner of the sandbox that the request was allowed to read.
    pub sandbox_owner: OnceLock<RunOwner>,
}

impl Permission {
    /// Creates the permissions of the agent itself, to which no ACLs apply.
    pub fn of_agent(guard: &Arc<Guard>) -> Self {
        Self {
            guard: Arc::clone(guard),
            principal: None,
            layers: Vec::new(),
            password: None,
            groups: Arc::default(),
            teams: OnceCell::new(),
            sandbox_owner: OnceLock::new(),
        }
    }

    /// Authenticates the sender of a request, and selects the ACLs that apply to it.
    pub async fn of_request(
        guard: &Arc<Guard>,
        realm: Realm,
        headers: &HeaderMap,
        extensions: &Extensions,
    ) -> Result<(Caller, Self), Refusal> {
        let authenticated = guard.authenticator.authenticate(realm, headers, extensions);
        let (caller, proved) = authenticated.await?;
        let mut this = Self::of_agent(guard);
        // The executor API and the token of an executor have their own limits.
        if matches!(caller, Caller::Executor(_)) || matches!(realm, Realm::Public | Realm::Executor)
        {
            return Ok((caller, this));
        }
        this.principal = caller.principal().map(str::to_owned);
        let proxied = extensions.get::<Proxied>();
        let is_open = extensions.get::<Peer>().is_some_and(Peer::is_open);
        // An open peer could also join as a master, so the ACLs of the cluster would not stop it.
        // They still apply to the user for whom it asks.
        let in_cluster = if is_open {
            proxied.and_then(|it| it.restricted_user.clone())
        } else {
            this.principal.clone()
        };
        let named = this.principal.as_deref().or(in_cluster.as_deref());
        this.groups = Arc::new(proxied::groups(headers, named).unwrap_or_default());
        let own_file = guard.acls.file();
        let has_own_file = own_file.is_some();
        if let Some(rules) = own_file {
            this.add(Source::OwnFile, this.principal.clone(), rules);
        }
        // The cluster does not know the logins that only this agent's files describe.
        let is_local = has_own_file && proved.as_ref().is_some_and(|it| it.is_local);
        this.password = proved.map(|it| (it, headers.clone()));
        if let Some(name) = in_cluster.filter(|name| !is_local && !is_master_principal(name)) {
            let is_checked = has_own_file || proxied.is_some();
            Box::pin(this.add_cluster(name, is_checked)).await?;
        }
        if this.layers.iter().any(|it| it.rules.is_undecided()) {
            let teams = Box::pin(this.fetch_teams());
            if !is_local && this.member().is_some() {
                teams.await?;
            } else if !matches!(timeout(ROLES_TIMEOUT, teams).await, Ok(Ok(_))) {
                tracing::debug!("answering a caller that is in no team without the teams' roles");
            }
        }
        Ok((caller, this))
    }

    fn add(&mut self, source: Source, principal: Option<String>, rules: Common) {
        self.layers.push(Layer {
            source,
            principal,
            rules: rules.with_groups(Arc::clone(&self.groups)),
        });
    }

    /// Adds the ACLs of the cluster. A request that other ACLs have checked does not need them to
    /// have arrived.
    async fn add_cluster(&mut self, name: String, is_checked: bool) -> Result<(), Refusal> {
        let acls = match self.guard.cluster.acls() {
            None if is_checked => return Ok(()),
            None => self.guard.cluster.acls_soon().await,
            known => known,
        };
        let acls = acls.ok_or_else(|| unavailable(NO_RULES.to_owned()))?;
        let rules = acls.rules.with_groups(Arc::clone(&self.groups));
        let is_known = !acls.are_default || name.starts_with(names::JOB) || rules.knows(&name);
        self.add(Source::Cluster, Some(name.clone()), rules.clone());
        // Some routes have no action, and would otherwise answer a login that was granted nothing.
        if !is_known && !self.with_teams(&rules).await?.knows(&name) {
            return Err(Denied::from(Denial::without_rights(Some(&name))).into());
        }
        Ok(())
    }

    /// Returns the caller's principal. Executors have none, nor has anyone without authentication.
    pub fn principal(&self) -> Option<&str> {
        self.principal.as_deref()
    }

    /// Returns the principal whose teams matter.
    fn member(&self) -> Option<&str> {
        self.layers.iter().find_map(|it| it.principal.as_deref())
    }

    /// Applies a check to the ACLs. If that fails and `is_open_to_members` is set, it is repeated
    /// with the teams.
    pub async fn require(
        &self,
        is_open_to_members: bool,
        check: impl Fn(&Common, Option<&str>) -> Result<(), Forbidden>,
    ) -> Result<(), Refusal> {
        for layer in &self.layers {
            let principal = layer.principal.as_deref();
            match check(&self.rules_of(layer), principal) {
                Err(_) if is_open_to_members && principal.is_some() => {
                    let rules = self.with_teams(&layer.rules).await?;
                    check(&rules, principal)?;
                }
                decided => decided?,
            }
        }
        Ok(())
    }

    /// Returns the filter for a response whose parts these actions hide.
    pub async fn viewer(&self, actions: &[Action]) -> Result<Viewer<'_>, Refusal> {
        let mut viewer = self.viewer_without_teams();
        for (rules, principal) in &mut viewer.layers {
            if !actions.iter().all(|it| rules.allows_all(*it, *principal)) {
                *rules = self.with_teams(rules).await?;
            }
        }
        Ok(viewer)
    }

    /// Returns a filter by the ACLs alone. It does not know which roles belong to teams.
    pub fn viewer_without_teams(&self) -> Viewer<'_> {
        let layers = self.layers.iter();
        let layers = layers.map(|it| (self.rules_of(it), it.principal.as_deref()));
        Viewer {
            layers: layers.collect(),
        }
    }

    /// Returns the ACLs of a layer. An undecided file would allow too much without the teams.
    fn rules_of(&self, layer: &Layer) -> Common {
        match self.teams.get().filter(|_| layer.rules.is_undecided()) {
            Some(known) => layer.rules.with_teams(Arc::clone(&known.teams)),
            None => layer.rules.clone(),
        }
    }

    async fn fetch_teams(&self) -> Result<&KnownTeams, Refusal> {
        let ask = || Box::pin(self.guard.link.teams(self.member()));
        let known = self.teams.get_or_try_init(ask).await;
        known.map_err(|error| unavailable(error.to_string()))
    }

    async fn with_teams(&self, rules: &Common) -> Result<Common, Refusal> {
        let known = self.fetch_teams().await?;
        Ok(rules.with_teams(Arc::clone(&known.teams)))
    }

    /// Ends a streamed response when the caller loses a permission or its password.
    pub fn limit(self: &Arc<Self>, reply: Reply) -> Reply {
        if !cutoff::is_stream(&reply) {
            return reply;
        }
        let this = Arc::clone(self);
        cutoff::until(reply, async move { this.lost().await })
    }

    /// Completes when the caller has lost a permission or its password.
    pub async fn lost(&self) {
        tokio::select! {
            () = self.lost_in_acls() => {}
            () = Box::pin(self.lost_in_teams()) => {}
            () = Box::pin(self.lost_password()) => {}
        }
        let principal = self.member();
        tracing::info!(principal, "closing a stream whose caller has lost access");
    }

    async fn lost_in_acls(&self) {
        let mut layers = self.layers.clone();
        loop {
            for layer in &mut layers {
                let Some(now) = self.guard.rules(layer.source) else {
                    continue;
                };
                let now = now.with_groups(Arc::clone(&self.groups));
                if now.has_lost_permissions(&layer.rules, layer.principal.as_deref()) {
                    return;
                }
                layer.rules = now;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// A stream continues while no master answers.
    async fn lost_password(&self) {
        let Some((proved, headers)) = &self.password else {
            return std::future::pending().await;
        };
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            match self.guard.authenticator.passwords.check(headers).await {
                Ok(None) => return,
                Err(_) if proved.is_local => return,
                Ok(Some(_)) | Err(_) => {}
            }
        }
    }

    /// A stream continues while no master answers, and ignores one that has fallen behind.
    async fn lost_in_teams(&self) {
        let mut latest: Option<KnownTeams> = None;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some(before) = latest.as_ref().or(self.teams.get()) else {
                continue;
            };
            let answer = self.guard.link.teams(self.member()).await.ok();
            let Some(now) = answer.filter(|now| now.recency >= before.recency) else {
                continue;
            };
            let is_lost = self.layers.iter().any(|layer| {
                let rules = |known: &KnownTeams| layer.rules.with_teams(Arc::clone(&known.teams));
                rules(&now).has_lost_permissions(&rules(before), layer.principal.as_deref())
            });
            if is_lost {
                return;
            }
            latest = Some(now);
        }
    }
}

fn unavailable(text: String) -> Refusal {
    reply::retry_later(StatusCode::SERVICE_UNAVAILABLE, text, Duration::ZERO).into()
}
