//! Verifies the passwords of an agent's callers: in its own `--http-credentials`, or else by asking
//! the masters.

use std::collections::BTreeMap;

use caprock_auth::credentials::{self, Passwords};
use caprock_pki::{MasterList, sha256};
use caprock_tls::{Role, Tls};
use http::HeaderMap;
use http::header::AUTHORIZATION;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::access_link::{AccessLink, Unanswered};

/// The maximum number of concurrent questions, so that a stranger cannot flood the masters.
const QUESTIONS_MAX: usize = 16;

/// A principal that has proved its password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proved {
    pub principal: String,
    /// Whether the password is in the agent's own file.
    pub is_local: bool,
}

/// Both sources of passwords.
#[derive(Debug)]
pub struct PasswordCheck {
    pub own: Passwords,
    tls: Tls,
    masters: AccessLink,
    questions: Semaphore,
    /// The hash of the header that the masters last accepted for each principal. It keeps the
    /// metrics readable while no master answers.
    accepted: Mutex<BTreeMap<String, [u8; 32]>>,
}

impl PasswordCheck {
    pub fn new(own: Passwords, masters: MasterList, tls: Tls) -> Self {
        Self {
            own,
            masters: AccessLink::new(masters, tls.link(Role::Master).with_tls_only()),
            tls,
            questions: Semaphore::new(QUESTIONS_MAX),
            accepted: Mutex::default(),
        }
    }

    /// Returns the principal of a request, if it has a correct password.
    pub async fn check(&self, headers: &HeaderMap) -> Result<Option<Proved>, Unanswered> {
        let proved = |is_local| {
            move |principal| Proved {
                principal,
                is_local,
            }
        };
        if let Some(principal) = self.own.current().principal(headers) {
            return Ok(Some(proved(true)(principal)));
        }
        // An agent without a certificate cannot tell a master from any other server.
        let may_ask =
            credentials::token(headers, "basic").is_some() && self.tls.identity().is_some();
        let Some(header) = headers.get(AUTHORIZATION).filter(|_| may_ask) else {
            return Ok(None);
        };
        let principal = Box::pin(self.ask_masters(header.as_bytes())).await?;
        Ok(principal.map(proved(false)))
    }

    async fn ask_masters(&self, header: &[u8]) -> Result<Option<String>, Unanswered> {
        let _turn = self.questions.acquire().await;
        let answer = self.masters.check_password(header).await;
        let (mut accepted, hash) = (self.accepted.lock(), sha256(header));
        match answer {
            Ok(principal) => {
                accepted.retain(|_, known| *known != hash);
                accepted.extend(principal.clone().map(|name| (name, hash)));
                Ok(principal)
            }
            Err(error) => {
                let known = accepted.iter().find(|(_, known)| **known == hash);
                known.map(|(name, _)| Some(name.clone())).ok_or(error)
            }
        }
    }
}
