//! Authenticates to a registry with a password, or with a token from the server that the registry
//! names (<https://distribution.github.io/distribution/spec/auth/token/>).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_auth::{ChallengeRef, parse_challenges};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use reqwest::{Response, StatusCode, Url};
use serde_json::Value;

use super::endpoint::is_local;
use super::retry::{Failure, Retries, StallTimer, failed, retry_after};
use super::{MAX_ANSWER, Registry, error_details};
use crate::error::RegistryError;
use crate::logins::Login;

const CLIENT: &str = "caprock";

impl Login {
    /// Describes the user, for messages.
    pub fn user(&self) -> String {
        match self {
            Self::Password { user, .. } => format!("'{}'", user.escape_debug()),
            Self::IdentityToken(_) | Self::RegistryToken(_) => "the owner of the token".to_owned(),
        }
    }
}

pub fn bearer(token: &str) -> Result<HeaderValue, RegistryError> {
    header(format!("Bearer {token}"))
}

fn basic(user: &str, password: &str) -> Result<HeaderValue, RegistryError> {
    let packed = STANDARD.encode(format!("{user}:{password}"));
    header(format!("Basic {packed}"))
}

fn header(text: String) -> Result<HeaderValue, RegistryError> {
    let mut value = HeaderValue::try_from(text)?;
    value.set_sensitive(true);
    Ok(value)
}

impl Registry {
    /// Computes the `Authorization` header that answers a registry's challenge.
    pub(super) async fn authorize(&self, response: &Response) -> Result<HeaderValue, Failure> {
        let headers = response.headers().get_all(WWW_AUTHENTICATE).iter();
        let texts: Vec<&str> = headers.filter_map(|value| value.to_str().ok()).collect();
        let parsed = texts.iter().filter_map(|text| parse_challenges(text).ok());
        let challenges: Vec<ChallengeRef<'_>> = parsed.flatten().collect();
        let of = |scheme: &str| {
            let mut challenges = challenges.iter();
            challenges.find(|challenge| challenge.scheme.eq_ignore_ascii_case(scheme))
        };
        if let Some(challenge) = of("Bearer") {
            return self.token(challenge).await;
        }
        let registry = self.endpoint.registry.clone();
        match (&self.login, of("Basic")) {
            (Some(Login::Password { user, password }), Some(_)) => {
                basic(user, password).map_err(Failure::Final)
            }
            (Some(_), Some(_)) => Err(RegistryError::NeedsPassword(registry).into()),
            (None, Some(_)) => Err(RegistryError::NeedsLogin(registry).into()),
            (_, None) => Err(RegistryError::UnknownScheme {
                registry,
                challenge: texts.join(", "),
            }
            .into()),
        }
    }

    /// Fetches a token from the server that the registry names.
    async fn token(&self, challenge: &ChallengeRef<'_>) -> Result<HeaderValue, Failure> {
        let parameter = |name: &str| {
            let mut parameters = challenge.params.iter();
            let found = parameters.find(|(key, _)| key.eq_ignore_ascii_case(name));
            found.map(|(_, value)| value.to_unescaped())
        };
        let realm = parameter("realm").unwrap_or_default();
        let scope = parameter("scope")
            .unwrap_or_else(|| format!("repository:{}:pull", self.endpoint.repository));
        let url = Url::parse(&realm).map_err(|error| RegistryError::InvalidRealm {
            realm,
            source: error.into(),
        })?;
        self.check_encrypted(&url)?;
        let mut asked = vec![("scope", scope)];
        asked.extend(parameter("service").map(|service| ("service", service)));
        let mut retries = Retries::new(self.timeouts.retry_delay);
        loop {
            match self.ask_for_token(url.clone(), &asked).await {
                Err(failure @ (Failure::Temporary(_) | Failure::Throttled(..))) => {
                    retries.again(failure).await.map_err(Failure::Final)?;
                }
                answer => return answer,
            }
        }
    }

    /// Refuses to send the login in plaintext if the registry itself uses TLS.
    fn check_encrypted(&self, server: &Url) -> Result<(), Failure> {
        let host = server.host_str().unwrap_or_default();
        let secret = server.scheme() == "https" || is_local(host);
        if self.login.is_none() || secret || self.address.starts_with("http://") {
            return Ok(());
        }
        Err(RegistryError::PlaintextLogin(host.into()).into())
    }

    async fn ask_for_token(
        &self,
        mut url: Url,
        asked: &[(&str, String)],
    ) -> Result<HeaderValue, Failure> {
        let mut asked = asked.to_vec();
        let request = match &self.login {
            Some(Login::IdentityToken(token)) => {
                asked.extend([
                    ("grant_type", "refresh_token".to_owned()),
                    ("client_id", CLIENT.to_owned()),
                    ("refresh_token", token.clone()),
                ]);
                let form = "application/x-www-form-urlencoded";
                let post = self.client.post(url.clone()).header(CONTENT_TYPE, form);
                // A form body has the same encoding as a query string.
                url.query_pairs_mut().clear().extend_pairs(&asked);
                post.body(url.query().unwrap_or_default().to_owned())
            }
            login => {
                if let Some(Login::Password { user, .. }) = login {
                    asked.push(("account", user.clone()));
                }
                url.query_pairs_mut().extend_pairs(&asked);
                let get = self.client.get(url);
                match login {
                    Some(Login::Password { user, password }) => {
                        let header = basic(user, password).map_err(Failure::Final)?;
                        get.header(AUTHORIZATION, header)
                    }
                    _ => get,
                }
            }
        };
        let mut timer = StallTimer::new(self.timeouts.stall_timeout);
        let response = timer.wait(request.send()).await?;
        let response = response.map_err(failed)?;
        let status = response.status();
        let delay = retry_after(response.headers());
        let body = self.body(response, MAX_ANSWER).await?;
        if !status.is_success() {
            return Err(self.no_token(status, &body).after(delay));
        }
        let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
        let token = answer["token"].as_str().or(answer["access_token"].as_str());
        let Some(token) = token.filter(|token| !token.is_empty()) else {
            return Err(RegistryError::NoToken.into());
        };
        bearer(token).map_err(Failure::Final)
    }

    fn no_token(&self, status: StatusCode, body: &[u8]) -> Failure {
        let (registry, details) = (self.endpoint.registry.clone(), error_details(body));
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            let server = format!("the token server of {registry}");
            return Failure::Temporary(RegistryError::Status {
                server,
                status,
                details,
            });
        }
        Failure::Final(match &self.login {
            Some(login) => RegistryError::LoginRefused {
                registry,
                user: login.user(),
                details,
            },
            None => RegistryError::AnonymousRefused { registry, details },
        })
    }
}
