//! HTTP basic authentication against a list of principals and secrets (Mesos:
//! docs/authentication.md, src/authentication/http/basic_authenticator_factory.cpp).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use arc_swap::ArcSwap;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use caprock_http::{Reply, reply};
use caprock_process::doubtful_files::{self, Doubtful};
use caprock_process::source;
use http::header::{AUTHORIZATION, HeaderValue, WWW_AUTHENTICATE};
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde_json::Value;

/// Principals with their secrets.
#[derive(Default)]
pub struct Credentials {
    secrets: BTreeMap<String, String>,
    mistakes: Vec<String>,
}

// Secrets must not appear in logs.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.secrets.keys()).finish()
    }
}

/// The credentials that a flag names, which can be replaced while the process runs.
#[derive(Debug, Default)]
pub struct Passwords {
    current: ArcSwap<Credentials>,
    is_required: bool,
}

impl Passwords {
    /// Reads the list like [`Credentials::read`].
    pub fn read(flag: Option<&str>, is_required: bool) -> Result<Self, BadCredentials> {
        let current = ArcSwap::from_pointee(Credentials::read(flag, is_required)?);
        Ok(Self {
            current,
            is_required,
        })
    }

    /// Replaces the list, unless the new one is invalid or has [mistakes](Credentials::mistakes).
    pub fn reload(&self, flag: Option<&str>) -> Result<(), BadCredentials> {
        let credentials = Credentials::read(flag, self.is_required)?;
        doubtful_files::refuse(credentials.mistakes())?;
        self.current.store(Arc::new(credentials));
        Ok(())
    }

    /// Replaces the list with one that has been checked elsewhere.
    pub fn replace(&self, credentials: Credentials) {
        self.current.store(Arc::new(credentials));
    }

    pub fn current(&self) -> Arc<Credentials> {
        self.current.load_full()
    }
}

/// Why the credentials cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum BadCredentials {
    /// Authentication is enabled, but `--credentials` is not set.
    #[error("authentication is enabled, but no credentials are given")]
    Missing,
    /// No caller could authenticate with this list.
    #[error(
        "authentication is enabled, but the list has no principal with a secret: add a line \
         'principal secret' for each user"
    )]
    Empty,
    /// The file cannot be read as text.
    #[error(transparent)]
    Unreadable(#[from] io::Error),
    /// The file starts like JSON, but is invalid or has the wrong structure.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// A line of the plain text format is malformed.
    #[error("line {0} is not 'principal secret': two words with a space between them")]
    Line(usize),
    /// A reload has found a mistake.
    #[error(transparent)]
    Doubtful(#[from] Doubtful),
}

#[derive(Deserialize)]
struct List {
    credentials: Vec<Credential>,
}

#[derive(Deserialize)]
struct Credential {
    principal: String,
    #[serde(default)]
    secret: String,
}

impl Credentials {
    /// Reads the list that a flag names; if it is `required`, it must not be empty.
    pub fn read(flag: Option<&str>, required: bool) -> Result<Self, BadCredentials> {
        let credentials = match flag {
            Some(value) => Self::parse(&source::read(value)?)?,
            None if required => return Err(BadCredentials::Missing),
            None => Self::default(),
        };
        match required && credentials.secrets.is_empty() {
            true => Err(BadCredentials::Empty),
            false => Ok(credentials),
        }
    }

    /// Parses Mesos' JSON format, or its older format with one principal and secret per line.
    pub fn parse(text: &str) -> Result<Self, BadCredentials> {
        let mut mistakes = unknown_keys(text);
        let entries = match text.trim_start().chars().next() {
            None => {
                // A failed write leaves such a file, and a reload would lock out every user.
                mistakes.push("the file is empty; write [] for no credentials".to_owned());
                Vec::new()
            }
            Some('{') => by_principal(serde_json::from_str::<List>(text)?.credentials),
            Some('[') => by_principal(serde_json::from_str(text)?),
            Some(_) => by_line(text)?,
        };
        let mut secrets = BTreeMap::new();
        for (principal, secret) in entries {
            if secrets
                .get(&principal)
                .is_some_and(|first| *first != secret)
            {
                mistakes.push(format!(
                    "the principal '{principal}' is repeated with another secret, and only the \
                     last counts: remove one"
                ));
            }
            secrets.insert(principal, secret);
        }
        secrets.retain(|principal, _| {
            let is_external = crate::names::is_external(principal);
            if is_external {
                tracing::warn!(principal, "ignoring a credential with a reserved prefix");
            }
            !is_external
        });
        Ok(Self { secrets, mistakes })
    }

    /// Describes what is doubtful about the file, such as an entry that a later one has replaced.
    pub fn mistakes(&self) -> &[String] {
        &self.mistakes
    }

    /// Returns the principal of a request, if its secret is correct.
    pub fn principal(&self, headers: &HeaderMap) -> Option<String> {
        let token = token(headers, "basic")?;
        let decoded = String::from_utf8(STANDARD.decode(token).ok()?).ok()?;
        let (principal, secret) = decoded.split_once(':')?;
        self.has(principal, secret).then(|| principal.to_owned())
    }

    /// Returns whether the list has no principal.
    pub fn is_empty(&self) -> bool {
        self.secrets.is_empty()
    }

    /// Returns the secret of each principal.
    pub fn secrets(&self) -> &BTreeMap<String, String> {
        &self.secrets
    }

    /// Returns the secret, for challenge-response authentication.
    pub fn secret(&self, principal: &str) -> Option<&str> {
        self.secrets.get(principal).map(String::as_str)
    }

    /// Returns whether this is the secret of the principal.
    pub fn has(&self, principal: &str, secret: &str) -> bool {
        let expected = self.secrets.get(principal);
        expected.is_some_and(|expected| same(expected.as_bytes(), secret.as_bytes()))
    }
}

/// Describes the keys of a JSON file that the parser ignores. With `"disabled": true`, a user could
/// still log in.
fn unknown_keys(text: &str) -> Vec<String> {
    let describe = |object: &Value, known: &[&str]| {
        let mut keys = object.as_object()?.keys();
        let key = keys.find(|key| !known.contains(&key.as_str()))?;
        Some(format!(
            "unknown key '{key:.100}'; use only '{}'",
            known.join("' and '")
        ))
    };
    let file: Value = serde_json::from_str(text).unwrap_or_default();
    let mut mistakes = Vec::from_iter(describe(&file, &["credentials"]));
    let entries = file.get("credentials").unwrap_or(&file).as_array();
    for (index, entry) in entries.into_iter().flatten().enumerate() {
        let mistake = describe(entry, &["principal", "secret"]);
        mistakes.extend(mistake.map(|text| format!("entry {}: {text}", index + 1)));
    }
    mistakes
}

/// Skips entries without a secret, which would otherwise accept an empty password.
fn by_principal(credentials: Vec<Credential>) -> Vec<(String, String)> {
    let mut secrets = Vec::new();
    for Credential { principal, secret } in credentials {
        if secret.is_empty() {
            tracing::warn!(principal, "ignoring a credential without a secret");
        } else {
            secrets.push((principal, secret));
        }
    }
    secrets
}

fn by_line(text: &str) -> Result<Vec<(String, String)>, BadCredentials> {
    let mut secrets = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let mut words = line.split_whitespace();
        match (words.next(), words.next(), words.next()) {
            (None, ..) => {}
            // Otherwise `# monitoring` would be a principal and its secret, as it is in Mesos.
            (Some(first), ..) if first.starts_with('#') => {}
            (Some(principal), Some(secret), None) => {
                secrets.push((principal.to_owned(), secret.to_owned()));
            }
            _ => return Err(BadCredentials::Line(index + 1)),
        }
    }
    Ok(secrets)
}

/// Returns the credentials in the `Authorization` header, if it uses this scheme.
pub fn token<'a>(headers: &'a HeaderMap, scheme: &str) -> Option<&'a str> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (given, token) = value.split_once(' ')?;
    given.eq_ignore_ascii_case(scheme).then(|| token.trim())
}

/// Builds a 401 response with this challenge, such as `Basic realm="mesos-master-readonly"`.
pub fn unauthorized(challenge: &str) -> Reply {
    let mut reply = reply::status_line(StatusCode::UNAUTHORIZED);
    if let Ok(value) = HeaderValue::from_str(challenge) {
        reply.headers_mut().insert(WWW_AUTHENTICATE, value);
    }
    reply
}

/// Compares in constant time.
pub fn same(expected: &[u8], given: &[u8]) -> bool {
    let difference = expected
        .iter()
        .zip(given)
        .fold(0, |sum, (a, b)| sum | (a ^ b));
    expected.len() == given.len() && difference == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(value: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, value.parse().unwrap());
        headers
    }

    #[test]
    fn repeated_principal_keeps_its_last_secret_and_is_refused_by_a_reload() {
        let list = r#"[{"principal": "ann", "secret": "a"}, {"principal": "ann", "secret": "b"}]"#;
        let passwords = Passwords::read(Some(list), true).unwrap();
        assert!(passwords.current().has("ann", "b"));
        let refused = passwords.reload(Some(list));
        assert!(matches!(refused, Err(BadCredentials::Doubtful(_))));
        let count = |text| Credentials::parse(text).unwrap().mistakes().len();
        assert_eq!([count("ann a\nann b"), count("ann a\nann a")], [1, 0]);
    }

    #[test]
    fn empty_file_is_tolerated_at_startup_and_refused_by_a_reload() {
        let empty = Some("/dev/null");
        let started = Passwords::read(empty, false).unwrap();
        assert_eq!(started.current().mistakes().len(), 1);
        let list = r#"[{"principal": "ann", "secret": "a"}]"#;
        let passwords = Passwords::read(Some(list), false).unwrap();
        let refused = passwords.reload(empty);
        assert!(matches!(refused, Err(BadCredentials::Doubtful(_))));
        assert!(passwords.current().has("ann", "a"));
        passwords.reload(Some("[]")).unwrap();
        assert!(passwords.current().is_empty());
    }

    #[test]
    fn unknown_key_is_tolerated_at_startup_and_refused_by_a_reload() {
        for (file, expected) in [
            (
                r#"[ANN, {"principal": "bob", "password": "hunter2"}]"#,
                "entry 2: unknown key 'password'",
            ),
            (
                r#"{"credentials": [ANN, {"principal": "bob", "secret": "b", "disabled": true}]}"#,
                "entry 2: unknown key 'disabled'",
            ),
            (
                r#"{"credentials": [ANN], "users": []}"#,
                "unknown key 'users'",
            ),
        ] {
            let file = file.replace("ANN", r#"{"principal": "ann", "secret": "a"}"#);
            let passwords = Passwords::read(Some(&file), true).unwrap();
            assert!(passwords.current().has("ann", "a"));
            let error = passwords.reload(Some(&file)).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn only_the_correct_secret_authenticates() {
        let json = r#"{"credentials":[{"principal":"alice","secret":"won:der"}]}"#;
        let credentials = Credentials::parse(json).unwrap();
        let check = |pair: &str| {
            let value = format!("Basic {}", STANDARD.encode(pair));
            credentials.principal(&headers(&value))
        };
        assert_eq!(check("alice:won:der").as_deref(), Some("alice"));
        for wrong in ["alice:wonder", "alice:won:derr", "bob:won:der", "alice"] {
            assert_eq!(check(wrong), None, "{wrong}");
        }
        assert_eq!(credentials.principal(&headers("Basic !!!")), None);
        assert_eq!(credentials.principal(&headers("Bearer abc")), None);
        assert_eq!(credentials.principal(&HeaderMap::new()), None);
        assert_eq!(format!("{credentials:?}"), r#"{"alice"}"#);
    }

    #[test]
    fn line_format_is_parsed_and_malformed_files_are_rejected() {
        let parsed = Credentials::parse("alice wonder\n\nbob  builder\n").unwrap();
        assert_eq!(parsed.secrets["bob"], "builder");
        assert!(Credentials::parse("alice\n").is_err());
        assert!(Credentials::parse("{\"credentials\":3}").is_err());
        let array = r#"[{"principal":"alice","secret":"wonder"}]"#;
        assert_eq!(
            Credentials::parse(array).unwrap().secrets["alice"],
            "wonder"
        );
    }

    #[test]
    fn comment_is_not_a_login() {
        let text = "# monitoring\n#carl old\n  # left in May\n#\nann #1\n";
        let parsed = Credentials::parse(text).unwrap();
        assert_eq!(format!("{parsed:?}"), r#"{"ann"}"#);
        assert!(parsed.has("ann", "#1"));
    }

    #[test]
    fn no_password_stands_for_a_name_of_a_provider() {
        let parsed = Credentials::parse("oidc:ann a\ngroup:ops b\nci:deploy c").unwrap();
        assert!(parsed.is_empty());
    }

    #[test]
    fn entry_without_a_secret_accepts_no_password() {
        let json = r#"[{"principal":"alice"},{"principal":"bob","secret":""}]"#;
        let credentials = Credentials::parse(json).unwrap();
        assert!(!credentials.has("alice", "") && !credentials.has("bob", ""));
        assert_eq!(credentials.secret("alice"), None);
    }

    #[test]
    fn empty_list_is_rejected_when_authentication_is_enabled() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("credentials");
        let flag = path.to_str();
        for nobody in ["", " \r\n\r\n", r#"{"credentials":[]}"#] {
            std::fs::write(&path, nobody).unwrap();
            let refused = Credentials::read(flag, true).unwrap_err();
            assert!(matches!(refused, BadCredentials::Empty), "{refused}");
            assert!(Credentials::read(flag, false).is_ok());
        }
        let refused = Credentials::read(None, true).unwrap_err();
        assert!(matches!(refused, BadCredentials::Missing), "{refused}");
    }
}
