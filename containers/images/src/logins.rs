//! Logins to registries, from the configuration of Docker: `config.json`, the older `.dockercfg`,
//! or a pull secret, which is the same text.

mod helper;

use std::fmt;
use std::time::Duration;

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde_json::{Map, Value};

use crate::name::{self, DOCKER_HUB};

/// As `docker login` writes it, and as people do who leave out the end.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);
/// What a credential helper answers as the user if its secret is an identity token.
const TOKEN_USER: &str = "<token>";

/// How to log in to a registry.
#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    Password {
        user: String,
        password: String,
    },
    /// To be changed for a token at the registry's token server.
    IdentityToken(String),
    /// To be shown to the registry as it is.
    RegistryToken(String),
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Login(...)")
    }
}

/// All that a configuration has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Logins {
    /// By registry, and perhaps the beginning of the repositories that it is for.
    logins: Vec<(String, Login)>,
    /// Programs that know logins, by registry.
    helpers: Vec<(String, String)>,
    /// The program for all other registries.
    store: Option<String>,
}

impl Logins {
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = plain(text);
        if text.is_empty() {
            return Ok(Self::default());
        }
        // Secrets of Kubernetes are shown in Base64.
        let packed: String = text.split_whitespace().collect();
        let decoded = BASE64.decode(packed).ok();
        let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
        let text = decoded.as_deref().map_or(text, plain);
        let config: Value =
            serde_json::from_str(text).map_err(|error| format!("it is not JSON: {error}"))?;
        let Value::Object(config) = config else {
            return Err("it is not a JSON object, as `docker login` writes it".to_owned());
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

    /// The login for a repository, from here or from a program that the configuration names.
    /// Nobody but the operator of this machine may have programs run: `may_run`.
    pub async fn find(
        &self,
        registry: &str,
        repository: &str,
        may_run: bool,
        patience: Duration,
    ) -> Result<Option<Login>, String> {
        let helper = self.helpers.iter().find(|(of, _)| of == registry);
        let helper = helper.map(|(_, helper)| helper).or(self.store.as_ref());
        let written = self.written(registry, repository);
        match helper {
            Some(helper) if may_run || written.is_none() => {
                if !may_run {
                    return Err(format!(
                        "the pull secret leaves the login to the credential helper '{helper}'; it \
                         has to have the login itself"
                    ));
                }
                // Docker Hub has its old address there.
                let server = match registry {
                    DOCKER_HUB => "https://index.docker.io/v1/",
                    registry => registry,
                };
                // The helper takes precedence, because `auths` often holds an expired login.
                match helper::ask(helper, server, patience).await {
                    Err(error) if written.is_some() => {
                        tracing::warn!(%registry, %error, "using the login from 'auths' instead");
                        Ok(written)
                    }
                    answer => Ok(answer?.or(written)),
                }
            }
            _ => Ok(written),
        }
    }

    /// The login with the longest fitting beginning of the repository's name.
    fn written(&self, registry: &str, repository: &str) -> Option<Login> {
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

/// Without the mark that some editors put first.
fn plain(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim()
}

/// Go reads the names of fields in any case, and so Docker does.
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

fn object<'a>(value: &'a Value, name: &str) -> Result<&'a Map<String, Value>, String> {
    let object = value.as_object();
    object.ok_or_else(|| format!("'{name}' is not an object with registries as its keys"))
}

fn text_of<'a>(value: &'a Value, name: &str) -> Result<&'a str, String> {
    let text = value.as_str().map(str::trim);
    text.ok_or_else(|| format!("'{name}' does not name a program"))
}

/// `all`: whatever is there is a registry. Else it may be another setting.
fn logins(auths: &Map<String, Value>, all: bool) -> Result<Vec<(String, Login)>, String> {
    let mut logins = Vec::new();
    for (registry, entry) in auths {
        let login = match entry.as_object() {
            Some(entry) => login(entry),
            None if all => Err("it is not an object".to_owned()),
            None => Ok(None),
        };
        let named = |cause| format!("the login for '{registry}': {cause}");
        // An empty entry says that a credential helper knows it.
        if let Some(login) = login.map_err(named)? {
            logins.push((key(registry), login));
        }
    }
    Ok(logins)
}

fn login(entry: &Map<String, Value>) -> Result<Option<Login>, String> {
    let text = |name: &str| match field(entry, name) {
        None => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned())),
        Some(_) => Err(format!("'{name}' is not a text")),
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
        (Some(_), None) => Err("it has a 'username' and no 'password'".to_owned()),
        (None, Some(_)) => Err("it has a 'password' and no 'username'".to_owned()),
        (None, None) => Ok(None),
    }
}

/// `user:password` in Base64.
fn password(auth: &str) -> Result<Login, String> {
    let packed: String = auth.split_whitespace().collect();
    let wrong = "'auth' has to be user:password in Base64, as `docker login` writes it";
    let bytes = BASE64.decode(packed).map_err(|_| wrong)?;
    let text = String::from_utf8(bytes).map_err(|_| wrong)?;
    let (user, password) = text.split_once(':').ok_or(wrong)?;
    Ok(Login::Password {
        user: user.to_owned(),
        // `echo` and some versions of Docker leave these behind it.
        password: password.trim_end_matches(['\0', '\r', '\n']).to_owned(),
    })
}

/// A registry as people write it here: with `https://`, the path of an API, or a slash too many.
fn key(text: &str) -> String {
    let text = text.trim();
    let address = text.split_once("://").map_or(text, |(_, address)| address);
    let (host, path) = address.split_once('/').unwrap_or((address, ""));
    let host = host.strip_suffix(":443").unwrap_or(host);
    let path = path.trim_matches('/');
    match path {
        "" | "v1" | "v2" => name::usual(host),
        path => {
            let path = path.trim_start_matches("v2/").trim_start_matches("v1/");
            format!("{}/{path}", name::usual(host))
        }
    }
}

#[cfg(test)]
mod tests;
