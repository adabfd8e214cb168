//! The field `identity` of a job, and the grant with which a task carries it to the masters.

use std::collections::BTreeMap;

use caprock_model::job_task::PseudoSecret;
use caprock_model::team;
use caprock_proto::mesos::v1::Secret;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::fields::{Form, Pairs};
use super::{Span, Spec};
use crate::ids::JobId;

/// The prefix of the audience of Caprock's own API. The ID of the cluster follows it.
pub const OWN_AUDIENCE: &str = "urn:caprock:";

/// The tokens that each task of a job gets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// The audiences of tokens for outside services, each under the name of its file.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(with = "Pairs::<String>")]
    pub audiences: BTreeMap<String, String>,
    /// How long a token is valid. Default: `10m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<Span>,
    /// Lets the tasks discover the services of all teams. Only an administrator may set it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_teams: bool,
    /// The signature of the tokens for `audiences`. Azure needs RS256. Default: `ES256`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub algorithm: Option<Algorithm>,
}

/// How a token is signed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
#[schemars(rename = "TokenAlgorithm")]
pub enum Algorithm {
    #[default]
    Es256,
    Rs256,
}

impl Identity {
    /// The default of `ttl`.
    pub const TTL: Span = Span::secs(10 * 60);
    pub const TTL_MIN: Span = Span::secs(10);
    pub const TTL_MAX: Span = Span::secs(60 * 60);
}

/// What the tokens of a task state. It travels as a [`PseudoSecret::Identity`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub team: String,
    pub job: String,
    pub job_id: u64,
    pub user: String,
    pub ttl_ms: i64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_teams: bool,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub audiences: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub algorithm: Option<Algorithm>,
}

impl Grant {
    /// Reads the name of a reference. Only the job runner's tasks can be trusted with one.
    pub fn parse(reference: &str) -> Option<Self> {
        let PseudoSecret::Identity(json) = PseudoSecret::named(reference)? else {
            return None;
        };
        serde_json::from_str(json).ok()
    }
}

/// Returns the reference with which a task asks for its tokens, if its job has an identity.
pub fn reference(spec: &Spec, job: JobId) -> Option<Secret> {
    let identity = spec.identity.as_ref()?;
    let grant = Grant {
        team: spec.team().unwrap_or(team::DEFAULT).to_owned(),
        job: spec.name.clone(),
        job_id: job.0,
        user: spec.user.clone(),
        ttl_ms: identity.ttl.unwrap_or(Identity::TTL).0.0,
        all_teams: identity.all_teams,
        audiences: identity.audiences.clone(),
        algorithm: identity.algorithm,
    };
    Some(PseudoSecret::Identity(&serde_json::json!(grant).to_string()).encode())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn job(mut fields: Value) -> Spec {
        for (name, value) in [("name", "web"), ("command", "x"), ("user", "www")] {
            fields[name] = value.into();
        }
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn reference_carries_the_grant_and_names_no_secret() {
        let identity = json!({"audiences": {"vault": "https://vault"}, "all_teams": true});
        let spec = job(json!({"team": "shop", "identity": identity}));
        let name = reference(&spec, JobId(7)).unwrap().reference.unwrap().name;
        let expected = json!({"team": "shop", "job": "web", "job_id": 7, "user": "www",
            "ttl_ms": 600_000, "all_teams": true, "audiences": {"vault": "https://vault"}});
        assert_eq!(json!(Grant::parse(&name)), expected);
        assert_eq!(reference(&job(json!({"identity": false})), JobId(7)), None);
        // Otherwise a job could write its own grant.
        for fields in [
            json!({"secrets": {"A": name}}),
            json!({"files": {"a": {"secret": name}}}),
            json!({"sidecars": {"name": "a", "command": "x", "secrets": {"A": name}}}),
        ] {
            assert!(crate::check(&job(fields)).is_err());
        }
    }

    #[test]
    fn invalid_settings_name_their_field() {
        let field = |fields| crate::check(&job(fields)).unwrap_err().field;
        for ttl in ["9s", "61m"] {
            assert_eq!(field(json!({"identity": {"ttl": ttl}})), "identity.ttl");
        }
        let fields = json!({"identity": {"algorithm": "RS256"}});
        assert_eq!(field(fields), "identity.algorithm");
        for audiences in [
            json!({"../a": "b"}),
            json!({"a": ""}),
            json!({"a": "urn:caprock:other"}),
        ] {
            let fields = json!({"identity": {"audiences": audiences}});
            assert_eq!(field(fields), "identity.audiences");
        }
        let fields = json!({"identity": true, "env": {"CAPROCK_TOKENS": "a"}});
        assert_eq!(field(fields), "identity");
    }
}
