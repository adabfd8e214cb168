//! The content of `--store-credentials`.

use std::fmt;

use anyhow::{anyhow, ensure};
use serde::Deserialize;

/// How the masters reach the bucket. The environment is not used. An instance's role is often
/// wider than an operator expects, so it is used only on request.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BucketCredentials {
    /// The server's URL. Without it, the server is that of AWS in the region.
    pub endpoint: Option<String>,
    pub region: String,
    /// Whether the bucket's name is in the host name, instead of the path.
    #[serde(default)]
    pub virtual_hosts: bool,
    /// Whether the operator accepts that the bucket keeps versions of deleted objects.
    #[serde(default)]
    pub versioned: bool,
    /// It is empty with `instance_role`, like the secret.
    #[serde(default)]
    pub access_key_id: String,
    #[serde(default)]
    pub secret_access_key: String,
    pub session_token: Option<String>,
    /// Whether each master gets temporary keys from the metadata service of its instance.
    #[serde(default)]
    pub instance_role: bool,
    /// The URL of that service, if it is not the usual one.
    pub metadata_endpoint: Option<String>,
}

impl fmt::Debug for BucketCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BucketCredentials").finish_non_exhaustive()
    }
}

impl BucketCredentials {
    /// Parses JSON.
    ///
    /// # Errors
    /// Fails if a field is absent or invalid. The error quotes nothing from the text.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let parsed: Self = serde_json::from_str(text).map_err(|error| {
            anyhow!(
                "invalid at line {}, column {}: expected a JSON object with the strings region, \
                 access_key_id and secret_access_key, and optionally the strings endpoint, \
                 session_token and metadata_endpoint, and the booleans instance_role, \
                 virtual_hosts and versioned",
                error.line(),
                error.column()
            )
        })?;
        let is_word = |it: &String| !it.is_empty() && it.bytes().all(|it| it.is_ascii_graphic());
        let keys = [&parsed.access_key_id, &parsed.secret_access_key];
        if parsed.instance_role {
            ensure!(
                keys.iter().all(|it| it.is_empty()) && parsed.session_token.is_none(),
                "instance_role excludes keys and a session_token: remove one or the other"
            );
        } else {
            ensure!(
                keys.into_iter().chain(&parsed.session_token).all(is_word),
                "a key or the token is absent or empty, or has a space or a character other than \
                 ASCII: give access_key_id and secret_access_key, or \"instance_role\": true"
            );
            ensure!(
                parsed.metadata_endpoint.is_none(),
                "metadata_endpoint needs \"instance_role\": true"
            );
        }
        let is_in_name = |it: char| it.is_ascii_alphanumeric() || "-_".contains(it);
        ensure!(
            !parsed.region.is_empty() && parsed.region.chars().all(is_in_name),
            "the region must be a name such as us-east-1"
        );
        let endpoints = [&parsed.endpoint, &parsed.metadata_endpoint];
        ensure!(
            endpoints.into_iter().flatten().all(|it| is_endpoint(it)),
            "an endpoint must be a URL without credentials, such as https://s3.example.com"
        );
        Ok(parsed)
    }

    /// Returns whether it uses a field that masters before log revision 13 refuse.
    pub fn has_options(&self) -> bool {
        self.instance_role || self.virtual_hosts || self.versioned
    }
}

fn is_endpoint(text: &str) -> bool {
    let is_http = |url: http::Uri| matches!(url.scheme_str(), Some("http" | "https"));
    text.parse().is_ok_and(is_http) && !text.contains(['@', '?', '#'])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn role_of_the_instance_is_used_only_on_request() {
        assert!(BucketCredentials::parse(r#"{"region": "eu-1"}"#).is_err());
        let parsed = BucketCredentials::parse(r#"{"region": "eu-1", "instance_role": true}"#);
        assert!(parsed.unwrap().has_options());
    }

    #[test]
    fn mistakes_are_refused_without_quoting_the_text() {
        let valid = json!({"region": "eu-1", "access_key_id": "id", "secret_access_key": "31337"});
        let parsed = BucketCredentials::parse(&valid.to_string()).unwrap();
        assert!(!format!("{parsed:?}").contains("31337"));
        for (field, value) in [
            ("secret_access_key", json!(31337)),
            ("secret_access_key", json!("31337\n")),
            ("access_key_id", json!("")),
            ("access_key_id", json!(null)),
            ("region", json!("example.com/31337")),
            ("endpoint", json!("s3.example.com")),
            ("endpoint", json!("https://id:31337@s3.example.com")),
            ("instance_role", json!(true)),
            ("metadata_endpoint", json!("http://127.0.0.1:31337")),
            ("31337", json!("x")),
        ] {
            let mut text = valid.clone();
            text[field] = value;
            let error = BucketCredentials::parse(&text.to_string()).unwrap_err();
            assert!(!format!("{error:#}").contains("31337"), "{error:#}");
        }
    }
}
