//! Performs the steps of a login at the provider. Clients therefore need neither its CA nor the
//! client secret, and the console calls no other origin.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use caprock_auth::jwt::Rejected;
use futures::FutureExt;
use oauth2::TokenResponse;
use serde_json::{Value, json};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

use crate::api::{LoginProgress, LoginStep, LoginTokens};
use crate::exchanges::{Answer, Outcome};
use crate::oauth::{Client, Exchanged, Grant, Issued, invalid};
use crate::{Caller, Callers, KeySource, Logins, Refusal, now};

/// How long a step waits for the provider. With the wait for its keys, this is shorter than the
/// timeout of the CLI.
const WAIT: Duration = Duration::from_secs(8);
/// How long a login waits for a userinfo that it can do without.
const VERIFICATION_WAIT: Duration = Duration::from_secs(3);

impl Logins {
    /// Performs one step of a person's login.
    pub async fn step(&self, step: LoginStep, key: KeySource) -> Result<LoginProgress, Refusal> {
        let client = self.client().await?;
        let slow = || Refusal::Unavailable("the login provider has not answered yet".to_owned());
        let (grant, deadline) = match step {
            LoginStep::Browser {
                redirect_uri,
                consent,
            } => {
                let consent = consent.unwrap_or_else(|| self.needs_consent.load(Ordering::Relaxed));
                return client.redirect(&redirect_uri, consent);
            }
            LoginStep::Device => {
                let _turn = self.take_turn()?;
                let started = timeout(WAIT, client.start_device()).await;
                return started.unwrap_or_else(|_| Err(slow()));
            }
            LoginStep::Poll { device } => (Grant::Device(device), Some(WAIT)),
            LoginStep::Code {
                redirect_uri,
                code,
                verifier,
            } => {
                let grant = Grant::Code {
                    redirect_uri,
                    code,
                    verifier,
                };
                (grant, None)
            }
            LoginStep::Refresh {
                refresh_token,
                wait_seconds,
            } => {
                let deadline = wait_seconds.map(|it| Duration::from_secs(it).min(WAIT));
                (Grant::Refresh(refresh_token), deadline)
            }
        };
        let exchange = self.exchanges.join(&grant, |previous| {
            let flow = Flow {
                client,
                grant: grant.clone(),
                callers: Arc::clone(&self.callers),
                _turn: self.take_turn()?,
            };
            Ok(flow.run(previous, key).boxed())
        })?;
        match timeout(deadline.unwrap_or(WAIT), exchange).await {
            Ok(outcome) => self.deliver(&grant, outcome),
            Err(_) if deadline.is_some() => Ok(LoginProgress::Wait {
                slower_by_seconds: 0,
            }),
            Err(_) => Err(slow()),
        }
    }

    async fn client(&self) -> Result<Client, Refusal> {
        let settings = self.settings.load_full();
        let provider = settings.config.provider.as_ref();
        let issuer = provider.and_then(|provider| settings.issuers.get(&provider.issuer));
        let Some((provider, issuer)) = provider.zip(issuer) else {
            return Err(invalid("the masters have no login provider: see --oidc"));
        };
        Ok(Client {
            provider: provider.clone(),
            published: issuer.published().await?,
            issuer: Arc::clone(issuer),
        })
    }

    fn take_turn(&self) -> Result<OwnedSemaphorePermit, Refusal> {
        Arc::clone(&self.turns).try_acquire_owned().map_err(|_| {
            let text = "too many logins are waiting for the provider: try again";
            Refusal::Unavailable(text.to_owned())
        })
    }

    fn deliver(&self, grant: &Grant, outcome: Outcome) -> Result<LoginProgress, Refusal> {
        let (mut tokens, caller) = match outcome.result? {
            Answer::Wait { slower_by_seconds } => {
                return Ok(LoginProgress::Wait { slower_by_seconds });
            }
            Answer::Done(done) => *done,
        };
        self.exchanges.note_delivery(grant);
        self.needs_consent
            .fetch_or(tokens.needs_consent, Ordering::Relaxed);
        tokens.expires_in_seconds = self.accept(caller)?.expires.saturating_sub(now());
        // A master that misses one refresh learns of the next before the token expires.
        tokens.refresh_in_seconds = (tokens.expires_in_seconds * 2 / 5).max(1);
        Ok(LoginProgress::Done(tokens))
    }
}

/// The way from a grant to a token for the cluster.
struct Flow {
    client: Client,
    grant: Grant,
    callers: Arc<Callers>,
    _turn: OwnedSemaphorePermit,
}

impl Flow {
    /// `previous` is a response to the same grant that has not reached the client.
    async fn run(self, previous: Option<Issued>, key: KeySource) -> Outcome {
        let newest = previous.as_ref().and_then(TokenResponse::refresh_token);
        let exchanged = match (&self.grant, &previous) {
            (Grant::Code { .. } | Grant::Device(_), Some(issued)) => {
                Ok(Exchanged::Issued(issued.clone()))
            }
            _ => self.client.exchange(&self.grant, newest).await,
        };
        let (issued, result) = match exchanged {
            Ok(Exchanged::Issued(mut issued)) => {
                issued.set_refresh_token(issued.refresh_token().or(newest).cloned());
                // The grant is used up, so the response is kept even if it is not accepted now.
                let result = self.finish(&issued, key).await;
                (Some(issued), result)
            }
            Ok(Exchanged::Pending { slower_by_seconds }) => {
                (None, Ok(Answer::Wait { slower_by_seconds }))
            }
            Err(refusal @ Refusal::Unavailable(_)) => (previous, Err(refusal)),
            Err(refusal) => (None, Err(refusal)),
        };
        Outcome {
            at: Instant::now(),
            issued,
            result,
        }
    }

    async fn finish(&self, issued: &Issued, key: KeySource) -> Result<Answer, Refusal> {
        let (token, caller) = self.token_for(issued, key).await?;
        if caller.expires <= now() {
            return Err(Rejected::Expired.into());
        }
        let tokens = LoginTokens {
            principal: caller.principal.clone(),
            token,
            refresh_token: issued.refresh_token().map(|it| it.secret().clone()),
            needs_consent: matches!(self.grant, Grant::Code { .. })
                && self.client.needs_consent(issued),
            expires_in_seconds: caller.expires.saturating_sub(now()),
            refresh_in_seconds: 0,
            authorities: Vec::new(),
            cross_certificate: None,
        };
        Ok(Answer::Done(Box::new((tokens, caller))))
    }

    /// Returns the ID token if it says everything, and otherwise a token of the cluster.
    async fn token_for(
        &self,
        issued: &Issued,
        key: KeySource,
    ) -> Result<(String, Caller), Refusal> {
        let Client {
            provider, issuer, ..
        } = &self.client;
        let id_token = issued.extra_fields().id_token.as_ref();
        let missing = "the login provider sent no ID token: check that it grants the scope openid";
        let claims: Value = match id_token {
            Some(token) => {
                let claims = issuer.verify(token, &provider.client_id).await?;
                provider.check_id_token(token, &claims)?;
                claims
            }
            // The response to a refresh need not have an ID token.
            None if matches!(self.grant, Grant::Refresh(_)) => {
                let lifetime = issued.expires_in().map(|it| it.as_secs());
                let lifetime = lifetime.unwrap_or(provider.max_age());
                json!({"iat": now(), "exp": now().saturating_add(lifetime)})
            }
            None => return Err(invalid(missing)),
        };
        let own = id_token.ok_or_else(|| invalid(missing));
        let own = own.and_then(|token| Ok((token.clone(), provider.caller(&claims)?)));
        if !provider.lacks_claims(&claims) {
            if own.is_ok() && provider.lacks_verification(&claims) {
                self.verify_address(issued, &claims).await?;
            }
            return own;
        }
        let completed = match self.userinfo(issued, &claims).await {
            Ok(None) => None,
            Ok(Some(userinfo)) => {
                provider.check_verification(&claims, &userinfo)?;
                provider.complete(&claims, &userinfo)
            }
            // The masters may never reach the endpoint, but an outage must not take groups away.
            Err(error) if own.as_ref().is_ok_and(|it| !self.has_groups(&it.1)) => {
                tracing::warn!(%error, "logging a person in without groups");
                None
            }
            Err(error) => return Err(error),
        };
        let Some(completed) = completed else {
            return own;
        };
        let caller = provider.caller(&completed)?;
        Ok((key.await?.sign(provider, &caller, completed)?, caller))
    }

    /// Asks the userinfo endpoint about the address of an ID token that is otherwise complete. Many
    /// providers never report a verification, so their logins must not depend on that endpoint.
    async fn verify_address(&self, issued: &Issued, claims: &Value) -> Result<(), Refusal> {
        let error = match timeout(VERIFICATION_WAIT, self.userinfo(issued, claims)).await {
            Ok(Ok(Some(it))) => return self.client.provider.check_verification(claims, &it),
            Ok(Ok(None)) => return Ok(()),
            Ok(Err(refusal)) => refusal.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::warn!(
            error,
            "cannot ask the userinfo whether an address is verified"
        );
        Ok(())
    }

    fn has_groups(&self, caller: &Caller) -> bool {
        let known = self.callers.groups();
        known
            .get(&caller.principal)
            .is_some_and(|it| !it.is_empty())
    }

    async fn userinfo(&self, issued: &Issued, claims: &Value) -> Result<Option<Value>, Refusal> {
        let Some(url) = &self.client.published.metadata.userinfo_endpoint else {
            return Ok(None);
        };
        let read = (self.client.issuer.client).userinfo(url, issued.access_token().secret());
        let userinfo = read.await.map_err(|error| {
            Refusal::Unavailable(format!("cannot read the provider's userinfo: {error:#}"))
        })?;
        let has_id_token = issued.extra_fields().id_token.is_some();
        match userinfo {
            Some(userinfo) if has_id_token && userinfo["sub"] != claims["sub"] => Err(invalid(
                "the provider's userinfo is about another subject than its ID token",
            )),
            userinfo => Ok(userinfo),
        }
    }
}
