//! Ends open streams when their caller loses access. Every master checks its own streams against
//! its own files, so this also covers those that it forwards.

use std::sync::{Arc, OnceLock};

use caprock_auth::standing::{CHECK_INTERVAL, Standing};
use caprock_auth::{credentials, logout};
use caprock_master_api::headers::DRIVER_PROOF;
use caprock_master_state::published::Published;
use caprock_model::FrameworkId;
use caprock_model::opening::Purpose;
use http::HeaderMap;
use http::request::Parts;

use crate::caller::is_unrestricted;
use crate::openings::Entrance;
use crate::{Acls, Authenticator};

/// The access with which an operator's request began.
#[derive(Debug, Clone)]
pub struct Grant<'a> {
    authenticator: &'a Arc<Authenticator>,
    acls: &'a Arc<Acls>,
    standing: Standing,
    is_unrestricted: bool,
    entrance: Entrance,
    /// The digest of the request's token.
    token: Option<String>,
}

impl<'a> Grant<'a> {
    pub fn new(
        authenticator: &'a Arc<Authenticator>,
        acls: &'a Arc<Acls>,
        principal: Option<String>,
        parts: &Parts,
    ) -> Self {
        let (headers, is_unrestricted) =
            (&parts.headers, is_unrestricted(principal.as_deref(), parts));
        let passwords = authenticator.passwords.current();
        Self {
            authenticator,
            acls,
            standing: Standing::new(principal, headers, acls.rules(is_unrestricted), passwords),
            is_unrestricted,
            entrance: authenticator.entrance(parts),
            token: logout::digest_of(headers),
        }
    }

    /// Completes when the caller has lost a permission or its password, or its token is invalid.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let (authenticator, acls) = (Arc::clone(self.authenticator), Arc::clone(self.acls));
        let (mut standing, is_unrestricted) = (self.standing.clone(), self.is_unrestricted);
        let login = standing
            .principal()
            .map(str::to_owned)
            .zip(self.token.clone());
        let entrance = self.entrance.clone();
        async move {
            while !authenticator.has_expired(standing.principal())
                && !entrance.is_closed(&authenticator, standing.principal())
                && (login.iter()).all(|(name, it)| authenticator.check_logged_in(name, it).is_ok())
                && !standing.is_lost(
                    acls.rules(is_unrestricted),
                    &authenticator.passwords.current(),
                )
            {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        }
    }
}

/// The right of a scheduler to keep its stream. Closing the stream starts the failover timeout,
/// which can kill tasks, so other losses and a changed password do not count.
#[derive(Debug)]
pub struct Tenure {
    pub authenticator: Arc<Authenticator>,
    pub acls: Arc<Acls>,
    pub published: Arc<Published>,
    pub principal: Option<String>,
    pub entrance: Entrance,
}

impl Tenure {
    /// Completes when the principal may no longer run the framework, whose ID is set once it has
    /// subscribed. `headers` are those of its SUBSCRIBE.
    pub fn lost(
        self,
        headers: &HeaderMap,
        framework: Arc<OnceLock<FrameworkId>>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let has_sent_password =
            credentials::token(headers, "basic").is_some() || headers.contains_key(DRIVER_PROOF);
        let needs_password = has_sent_password && self.has_password();
        async move {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let Some(id) = framework.get() else {
                    continue;
                };
                let has_expired = self.authenticator.has_expired(self.principal.as_deref());
                if has_expired || (needs_password && !self.has_password()) || !self.may_keep(id) {
                    let text = "closing the stream of a scheduler that has lost access";
                    return tracing::warn!(framework = %id, principal = self.principal, "{text}");
                }
            }
        }
    }

    fn has_password(&self) -> bool {
        let passwords = self.authenticator.passwords.current();
        (self.principal.as_deref()).is_some_and(|name| passwords.secret(name).is_some())
    }

    fn may_keep(&self, id: &FrameworkId) -> bool {
        let registry = self.published.registry();
        let Some(framework) = registry.framework(id) else {
            return true;
        };
        let (info, is_open) = (&framework.info, self.entrance.is_open(&self.authenticator));
        // A stream from the wide opening continues under a narrow one when that is closed.
        let is_wide = is_open && self.principal.is_none();
        if let Some(origin) = self.entrance.anonymous.as_ref().filter(|_| !is_wide) {
            let opened_as = self.authenticator.principal_at(origin, Purpose::Frameworks);
            return opened_as
                .is_some_and(|it| self.acls.may_keep_framework(is_open, Some(&it), info));
        }
        let principal = info.principal.as_deref().or(self.principal.as_deref());
        let is_master = (self.principal.as_deref()).is_some_and(caprock_tls::is_master_principal);
        (self.acls).may_keep_framework(is_open || is_master, principal, info)
    }
}
