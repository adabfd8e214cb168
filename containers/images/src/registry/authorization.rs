//! What a registry wants to see before it gives something: a password, or a token of a server
//! that it names (<https://distribution.github.io/distribution/spec/auth/token/>).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_auth::{ChallengeRef, parse_challenges};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use reqwest::{Response, StatusCode, Url};
use serde_json::Value;

use super::endpoint::is_local;
use super::patience::{Failure, Patience, Tries, failed, retry_after};
use super::{MAX_ANSWER, Registry, said};
use crate::logins::Login;

const CLIENT: &str = "caprock";

impl Login {
    /// Who logs in, for messages.
    pub fn user(&self) -> String {
        match self {
            Self::Password { user, .. } => format!("'{}'", user.escape_debug()),
            Self::IdentityToken(_) | Self::RegistryToken(_) => "the owner of the token".to_owned(),
        }
    }
}

pub fn bearer(token: &str) -> Result<HeaderValue, String> {
    header(format!("Bearer {token}"))
}

fn basic(user: &str, password: &str) -> Result<HeaderValue, String> {
    let packed = STANDARD.encode(format!("{user}:{password}"));
    header(format!("Basic {packed}"))
}

fn header(text: String) -> Result<HeaderValue, String> {
    let wrong = "the token has characters that no token has";
    let mut value = HeaderValue::try_from(text).map_err(|_| wrong)?;
    value.set_sensitive(true);
    Ok(value)
}

impl Registry {
    /// Answers the question of a registry who asks.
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
        let registry = &self.endpoint.registry;
        match (&self.login, of("Basic")) {
            (Some(Login::Password { user, password }), Some(_)) => {
                basic(user, password).map_err(Failure::Final)
            }
            (Some(_), Some(_)) => Err(Failure::Final(format!(
                "{registry} wants a user and a password, and the login for it has a token"
            ))),
            (None, Some(_)) => Err(Failure::Final(format!(
                "{registry} needs a login: put one into the agent's Docker configuration or give \
                 the task a pull secret"
            ))),
            (_, None) => Err(Failure::Final(format!(
                "{registry} wants a login of an unknown kind: '{}'",
                texts.join(", ")
            ))),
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
        let url = Url::parse(&realm).map_err(|error| {
            let text = format!("the registry names no server for tokens: '{realm}': {error}");
            Failure::Final(text)
        })?;
        self.may_tell(&url)?;
        let mut asked = vec![("scope", scope)];
        asked.extend(parameter("service").map(|service| ("service", service)));
        let mut tries = Tries::new(self.waiting.retry_delay);
        loop {
            match self.ask_for_token(url.clone(), &asked).await {
                Err(failure @ (Failure::Passing(_) | Failure::Throttled(..))) => {
                    tries.again(failure).await.map_err(Failure::Final)?;
                }
                answer => return answer,
            }
        }
    }

    /// A registry that is reached with encryption cannot have the login sent without.
    fn may_tell(&self, server: &Url) -> Result<(), Failure> {
        let host = server.host_str().unwrap_or_default();
        let secret = server.scheme() == "https" || is_local(host);
        if self.login.is_none() || secret || self.address.starts_with("http://") {
            return Ok(());
        }
        Err(Failure::Final(format!(
            "the registry wants the login sent to {host} without encryption"
        )))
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
                // A form is written as a query is.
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
                        let shown = basic(user, password).map_err(Failure::Final)?;
                        get.header(AUTHORIZATION, shown)
                    }
                    _ => get,
                }
            }
        };
        let mut patience = Patience::new(self.waiting.stall_timeout);
        let response = patience.wait(request.send()).await?;
        let response = response.map_err(|error| failed(&error))?;
        let status = response.status();
        let delay = retry_after(response.headers());
        let body = self.body(response, MAX_ANSWER).await?;
        if !status.is_success() {
            return Err(self.no_token(status, &body).after(delay));
        }
        let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
        let token = answer["token"].as_str().or(answer["access_token"].as_str());
        let Some(token) = token.filter(|token| !token.is_empty()) else {
            let text = "the registry's server for tokens answered without a token";
            return Err(Failure::Final(text.to_owned()));
        };
        bearer(token).map_err(Failure::Final)
    }

    fn no_token(&self, status: StatusCode, body: &[u8]) -> Failure {
        let (registry, said) = (&self.endpoint.registry, said(body));
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            let text = format!("the server for tokens of {registry} answered {status}{said}");
            return Failure::Passing(text);
        }
        Failure::Final(match &self.login {
            Some(login) => format!("{registry} refuses the login of {}{said}", login.user()),
            None => format!("{registry} gives no token without a login{said}"),
        })
    }
}
