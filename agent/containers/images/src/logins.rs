//! Registry logins from a Docker configuration: `config.json`, the older `.dockercfg`, or a pull
//! secret in either format.

mod helper;

use std::fmt;
use std::time::Duration;

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde_json::{Map, Value};

use crate::error::{ConfigError, PullError};

use crate::name::{self, DOCKER_HUB};

/// Accepts Base64 with or without padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);
/// The user name with which a credential helper marks an identity token.
const TOKEN_USER: &str = "<token>";

/// How to log in to a registry.
#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    Password {
        user: String,
        password: String,
    },
    /// Exchanged for an access token at the registry's token server.
    IdentityToken(String),
    /// Sent to the registry as a bearer token.
    RegistryToken(String),
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Login(...)")
    }
}

/// The logins and credential helpers of a configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Logins {
    /// Keyed by registry, optionally followed by a repository prefix.
    logins: Vec<(String, Login)>,
    /// Credential helpers by registry.
    helpers: Vec<(String, String)>,
    /// The credential helper for all other registries.
    store: Option<String>,
}

impl Logins {
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let text = plain(text);
        if text.is_empty() {
            return Ok(Self::default());
        }
        // Kubernetes shows secrets in Base64.
        let packed: String = text.split_whitespace().collect();
        let decoded = BASE64.decode(packed).ok();
        let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
        let text = decoded.as_deref().map_or(text, plain);
        let config: Value = serde_json::from_str(text)?;
        let Value::Object(config) = config else {
            return Err(ConfigError::NotAnObject);
        };
        let known = ["auths", "credHelpers", "credsStore"];
        let logins = match field(&config, "auths") {
            Some(auths) => logins(object(auths, "auths")?, true)?,
            None if known.iter().any(|name| field(&config, name).is_some()) => Vec::new(),
            // The older form has the registries at the top.
            None => logins(&config, false)?,
        };
        let mut helpers = Vec::new();
        if let Some(named) = field(&config, "credHelpers") {
            for (registry, helper) in object(named, "credHelpers")? {
                let helper = text_of(helper, "credHelpers")?;
                helpers.push((key(registry), helper.to_owned()));
            }
        }
        let store = field(&config, "credsStore").map(|store| text_of(store, "credsStore"));
        let store = store.transpose()?.filter(|store| !store.is_empty());
        Ok(Self {
            logins,
            helpers,
            store: store.map(str::to_owned),
        })
    }

    /// Finds the login for a repository. Credential helpers run only if `may_run` is set, which it
    /// must be only for the operator's own configuration.
    pub async fn find(
        &self,
        registry: &str,
        repository: &str,
        may_run: bool,
        timeout: Duration,
    ) -> Result<Option<Login>, PullError> {
        let helper = self.helpers.iter().find(|(of, _)| of == registry);
        let helper = helper.map(|(_, helper)| helper).or(self.store.as_ref());
        let stored = self.stored(registry, repository);
        match helper {
            Some(helper) if may_run || stored.is_none() => {
                if !may_run {
                    return Err(PullError::HelperInPullSecret(helper.clone()));
                }
                // Helpers know Docker Hub by its legacy address.
                let server = match registry {
                    DOCKER_HUB => "https://index.docker.io/v1/",
                    registry => registry,
                };
                // The helper takes precedence, because `auths` often holds an expired login.
                match helper::ask(helper, server, timeout).await {
                    Err(error) if stored.is_some() => {
                        tracing::warn!(%registry, %error, "using the login from 'auths' instead");
                        Ok(stored)
                    }
                    answer => Ok(answer?.or(stored)),
                }
            }
            _ => Ok(stored),
        }
    }

    /// Returns the stored login with the longest matching repository prefix.
    fn stored(&self, registry: &str, repository: &str) -> Option<Login> {
        let path = format!("{registry}/{repository}");
        let fits = |key: &str| {
            path.strip_prefix(key)
                .is_some_and(|rest| rest.starts_with('/'))
        };
        let fitting = self.logins.iter().filter(|(key, _)| fits(key));
        let best = fitting.max_by_key(|(key, _)| key.len());
        best.map(|(_, login)| login.clone())
    }
}

/// Strips a byte-order mark and surrounding whitespace.
fn plain(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim()
}

/// Looks up a field case-insensitively, as Docker and Go do.
fn field<'a>(object: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    let exact = object.get(name);
    let other = || {
        object
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
    };
    let found = exact.or_else(|| other().map(|(_, value)| value));
    found.filter(|value| !value.is_null())
}

fn object<'a>(value: &'a Value, name: &str) -> Result<&'a Map<String, Value>, ConfigError> {
    let object = value.as_object();
    object.ok_or_else(|| wrong_type(name, "an object with registries as keys"))
}

fn text_of<'a>(value: &'a Value, name: &str) -> Result<&'a str, ConfigError> {
    let text = value.as_str().map(str::trim);
    text.ok_or_else(|| wrong_type(name, "the name of a credential helper"))
}

fn wrong_type(field: &str, expected: &'static str) -> ConfigError {
    ConfigError::WrongType {
        field: field.into(),
        expected,
    }
}

/// Parses the logins. With `all`, every key is a registry. Otherwise some keys may be other
/// settings.
fn logins(auths: &Map<String, Value>, all: bool) -> Result<Vec<(String, Login)>, ConfigError> {
    let mut logins = Vec::new();
    for (registry, entry) in auths {
        let login = match entry.as_object() {
            Some(entry) => login(entry),
            None if all => Err(ConfigError::NotAnObject),
            None => Ok(None),
        };
        let named = |error| ConfigError::Login {
            registry: registry.clone(),
            source: Box::new(error),
        };
        // An empty entry means that a credential helper has the login.
        if let Some(login) = login.map_err(named)? {
            logins.push((key(registry), login));
        }
    }
    Ok(logins)
}

fn login(entry: &Map<String, Value>) -> Result<Option<Login>, ConfigError> {
    let text = |name: &str| match field(entry, name) {
        None => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned())),
        Some(_) => Err(wrong_type(name, "a string")),
    };
    let text = |name: &str| text(name).map(|text| text.filter(|text| !text.is_empty()));
    if let Some(token) = text("registrytoken")? {
        return Ok(Some(Login::RegistryToken(token)));
    }
    if let Some(token) = text("identitytoken")? {
        return Ok(Some(Login::IdentityToken(token)));
    }
    if let Some(auth) = text("auth")? {
        return password(&auth).map(Some);
    }
    match (text("username")?, text("password")?) {
        (Some(user), Some(password)) => Ok(Some(Login::Password {
            user: user.trim().to_owned(),
            password,
        })),
        (Some(_), None) => Err(ConfigError::Incomplete {
            present: "username",
            missing: "password",
        }),
        (None, Some(_)) => Err(ConfigError::Incomplete {
            present: "password",
            missing: "username",
        }),
        (None, None) => Ok(None),
    }
}

/// Decodes `user:password` from Base64.
fn password(auth: &str) -> Result<Login, ConfigError> {
    let packed: String = auth.split_whitespace().collect();
    let bytes = BASE64.decode(packed).map_err(|_| ConfigError::Auth)?;
    let text = String::from_utf8(bytes).map_err(|_| ConfigError::Auth)?;
    let (user, password) = text.split_once(':').ok_or(ConfigError::Auth)?;
    Ok(Login::Password {
        user: user.to_owned(),
        // `echo` and some versions of Docker append these characters to the password.
        password: password.trim_end_matches(['\0', '\r', '\n']).to_owned(),
    })
}

/// Normalizes a registry key, which may have a scheme, an API path or extra slashes.
fn key(text: &str) -> String {
    let text = text.trim();
    let address = text.split_once("://").map_or(text, |(_, address)| address);
    let (host, path) = address.split_once('/').unwrap_or((address, ""));
    let host = host.strip_suffix(":443").unwrap_or(host);
    let path = path.trim_matches('/');
    match path {
        "" | "v1" | "v2" => name::normalize_registry(host),
        path => {
            let path = path.trim_start_matches("v2/").trim_start_matches("v1/");
            format!("{}/{path}", name::normalize_registry(host))
        }
    }
}

#[cfg(test)]
mod tests;
