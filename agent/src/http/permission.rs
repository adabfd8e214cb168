//! Decides what the sender of one request may do. The masters are asked for its teams only if the
//! agent's own ACL file does not already allow the request.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use caprock_auth::acl::{Action, Common, Groups};
use caprock_auth::containers::Forbidden;
use caprock_auth::proxied;
use caprock_auth::standing::{CHECK_INTERVAL, Standing};
use caprock_http::{Reply, cutoff, reply};
use caprock_model::owner::RunOwner;
use http::{HeaderMap, StatusCode};
use tokio::sync::OnceCell;

use super::Refusal;
use crate::access_link::{AccessLink, KnownTeams};
use crate::acl::{Acls, Viewer};
use crate::auth::Authenticator;

/// The sources of an agent's decisions about access.
#[derive(Debug)]
pub struct Guard {
    pub authenticator: Authenticator,
    pub acls: Acls,
    pub link: Arc<AccessLink>,
}

/// The permissions of the sender of one request.
#[derive(Debug)]
pub struct Permission {
    guard: Arc<Guard>,
    standing: Standing,
    /// The master that has named them ends the request when they change.
    groups: Arc<Groups>,
    /// Set once a decision has depended on the teams.
    teams: OnceCell<KnownTeams>,
    /// The owner of the sandbox that the request was allowed to read.
    pub sandbox_owner: OnceLock<RunOwner>,
}

impl Permission {
    pub fn new(guard: &Arc<Guard>, principal: Option<&str>, headers: &HeaderMap) -> Arc<Self> {
        let groups = Arc::new(proxied::groups(headers, principal).unwrap_or_default());
        let rules = guard.acls.file().with_groups(Arc::clone(&groups));
        let (principal, passwords) = (principal.map(str::to_owned), &guard.authenticator.passwords);
        Arc::new(Self {
            guard: Arc::clone(guard),
            standing: Standing::new(principal, headers, rules, passwords.current()),
            groups,
            teams: OnceCell::new(),
            sandbox_owner: OnceLock::new(),
        })
    }

    /// Returns the caller's principal. Executors have none, nor has anyone without authentication.
    pub fn principal(&self) -> Option<&str> {
        self.standing.principal()
    }

    /// Applies a check to the file. If that fails and `is_open_to_members` is set, it is repeated
    /// with the teams.
    pub async fn require(
        &self,
        is_open_to_members: bool,
        check: impl Fn(&Common, Option<&str>) -> Result<(), Forbidden>,
    ) -> Result<(), Refusal> {
        let principal = self.principal();
        match check(self.standing.rules(), principal) {
            Err(_) if is_open_to_members && principal.is_some() => {
                Ok(check(&self.with_teams().await?, principal)?)
            }
            decided => Ok(decided?),
        }
    }

    /// Returns the filter for a response whose parts these actions hide.
    pub async fn viewer(&self, actions: &[Action]) -> Result<Viewer<'_>, Refusal> {
        let mut viewer = self.viewer_without_teams();
        let sees_all = |action: &Action| viewer.rules.allows_all(*action, viewer.principal);
        if !actions.iter().all(sees_all) {
            viewer.rules = self.with_teams().await?;
        }
        Ok(viewer)
    }

    /// Returns a filter by the file alone. It does not know which roles belong to teams.
    pub fn viewer_without_teams(&self) -> Viewer<'_> {
        let (rules, principal) = (self.standing.rules().clone(), self.principal());
        Viewer { rules, principal }
    }

    async fn with_teams(&self) -> Result<Common, Refusal> {
        let ask = || Box::pin(self.guard.link.teams(self.principal()));
        let known = self.teams.get_or_try_init(ask).await.map_err(|error| {
            let status = StatusCode::SERVICE_UNAVAILABLE;
            reply::retry_later(status, error.to_string(), Duration::ZERO)
        })?;
        Ok(self.standing.rules().with_teams(Arc::clone(&known.teams)))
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
            () = self.lost_in_files() => {}
            () = Box::pin(self.lost_in_teams()) => {}
        }
    }

    async fn lost_in_files(&self) {
        let (guard, mut standing) = (&self.guard, self.standing.clone());
        let rules = || guard.acls.file().with_groups(Arc::clone(&self.groups));
        while !standing.is_lost(rules(), &guard.authenticator.passwords.current()) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// A stream continues while no master answers, and ignores one that has fallen behind.
    async fn lost_in_teams(&self) {
        let principal = self.principal();
        let rules = |known: &KnownTeams| self.standing.rules().with_teams(Arc::clone(&known.teams));
        let mut latest = None;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some(before) = latest.as_ref().or(self.teams.get()) else {
                continue;
            };
            let answer = self.guard.link.teams(principal).await.ok();
            let Some(now) = answer.filter(|now| now.recency >= before.recency) else {
                continue;
            };
            if rules(&now).has_lost_permissions(&rules(before), principal) {
                return tracing::info!(principal, "closing a stream whose caller has lost access");
            }
            latest = Some(now);
        }
    }
}
