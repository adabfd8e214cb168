//! What a caller was allowed when it opened a stream. Losing any of it ends the stream.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;

use crate::acl::Common;
use crate::credentials::{self, Credentials};

/// The interval at which an open stream compares its caller's standing with the current rules.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The body of the 403 response that ends a request whose caller has lost its standing.
pub const LOST: &str =
    "the caller lost a permission or its password during this request; send the request again";

/// The permissions and the password of one caller.
#[derive(Debug, Clone)]
pub struct Standing {
    principal: Option<String>,
    rules: Common,
    /// The passwords at the time of the request, unless it carried none.
    passwords: Option<Arc<Credentials>>,
}

impl Standing {
    /// Notes the standing of the sender of a request.
    pub fn new(
        principal: Option<String>,
        headers: &HeaderMap,
        rules: Common,
        passwords: Arc<Credentials>,
    ) -> Self {
        let passwords = credentials::token(headers, "basic").map(|_| passwords);
        Self {
            principal,
            rules,
            passwords,
        }
    }

    pub fn principal(&self) -> Option<&str> {
        self.principal.as_deref()
    }

    pub fn rules(&self) -> &Common {
        &self.rules
    }

    /// Returns whether the caller's password was changed or removed, or it has lost a permission
    /// since the previous call.
    pub fn is_lost(&mut self, rules: Common, passwords: &Credentials) -> bool {
        let principal = self.principal.as_deref();
        let used = self.passwords.as_ref().zip(principal);
        let has_changed = used.is_some_and(|(before, name)| {
            let secret = before.secret(name);
            secret.is_some_and(|secret| !passwords.has(name, secret))
        });
        let is_lost = has_changed || rules.has_lost_permissions(&self.rules, principal);
        if is_lost {
            tracing::info!(principal, "closing a stream whose caller has lost access");
        }
        self.rules = rules;
        is_lost
    }
}

#[cfg(test)]
mod tests {
    use http::header::AUTHORIZATION;

    use super::*;

    #[test]
    fn only_the_password_that_the_caller_used_matters() {
        let is_lost = |headers: &HeaderMap, now: &str| {
            let before = Arc::new(Credentials::parse("ann a\nben b").unwrap());
            let (ann, rules) = (Some("ann".to_owned()), Common::default());
            let mut standing = Standing::new(ann, headers, rules.clone(), before);
            standing.is_lost(rules, &Credentials::parse(now).unwrap())
        };
        let login = HeaderMap::from_iter([(AUTHORIZATION, "Basic YW5uOmE=".parse().unwrap())]);
        assert!(!is_lost(&login, "ann a"));
        assert!(is_lost(&login, "ann other") && is_lost(&login, "ben b"));
        assert!(!is_lost(&HeaderMap::new(), "ben b"));
    }
}
