//! The file of `--oidc`, and the rules by which the claims of a token become a pipeline.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use caprock_auth::jwt::Rejected;
use caprock_auth::names::PIPELINE;
use caprock_process::source;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use serde_saphyr::UserMessageFormatter;

use crate::claims::{claim, is_name, text_of, texts_of, time};
use crate::{Caller, Refusal, fetch};

/// The claims in which GitHub, GitLab and Buildkite name a run, and the user who started it.
const RUN_CLAIMS: [(&str, &[&str]); 2] = [
    ("run", &["run_id", "pipeline_id", "build_number"]),
    ("by", &["actor", "user_login"]),
];

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    pub provider: Option<Provider>,
    pipelines: Vec<Pipeline>,
    ca_file: Option<PathBuf>,
    /// Certificates in PEM, instead of `ca_file`.
    ca: Option<String>,
    /// The certificates of `ca`.
    #[serde(skip)]
    pub authorities: Vec<CertificateDer<'static>>,
    /// What the parser has ignored.
    #[serde(skip)]
    pub mistakes: Vec<String>,
}

/// The provider through which people log in. Masters of different versions compare its serialized
/// form, so a new field must be skipped while it has its default.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Provider {
    pub issuer: String,
    pub client_id: String,
    #[serde(skip_serializing)]
    client_secret_file: Option<PathBuf>,
    #[serde(default, skip_serializing)]
    pub client_secret: Option<Secret>,
    pub name_claim: Option<String>,
    pub groups_claim: Option<String>,
    /// A person needs an e-mail address in one of these domains.
    #[serde(default, deserialize_with = "required")]
    pub required_domains: Option<BTreeSet<String>>,
    /// One of these organizations must manage a person's Google account.
    #[serde(default, deserialize_with = "required")]
    pub required_hosted_domains: Option<BTreeSet<String>>,
    /// A person needs one of these groups.
    #[serde(default, deserialize_with = "required")]
    pub required_groups: Option<BTreeSet<String>>,
    pub scopes: Option<Vec<String>>,
    /// Further parameters of the authorization request.
    pub parameters: Option<BTreeMap<String, String>>,
    #[serde(default)]
    pub redirect_port: u16,
    #[serde(default, deserialize_with = "seconds")]
    pub max_age: Option<u64>,
}

#[derive(Clone, PartialEq, Deserialize)]
#[serde(transparent)]
pub(crate) struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

/// Gives a name to the tokens that have all of these claims.
#[derive(Debug, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pipeline {
    name: String,
    issuer: String,
    audience: String,
    #[serde(deserialize_with = "patterns")]
    claims: BTreeMap<String, String>,
}

/// Reads values as they are written. As a number, the branch `1.10` would admit `1.1`.
fn patterns<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    // The parser's own message would give advice to programmers.
    let advice = "each claim takes exactly one value; repeat the pipeline for another";
    BTreeMap::deserialize(deserializer).map_err(|_| D::Error::custom(advice))
}

/// An empty list could mean everybody or nobody, so it is refused.
fn required<'de, D>(deserializer: D) -> Result<Option<BTreeSet<String>>, D::Error>
where
    D: Deserializer<'de>,
{
    let names = BTreeSet::<String>::deserialize(deserializer)?;
    match names.is_empty() || !names.iter().all(|it| is_name(it)) {
        true => Err(D::Error::custom(
            "required domains and groups take a list of names: add one, or remove the key",
        )),
        false => Ok(Some(names)),
    }
}

fn seconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    let duration = caprock_model::parse_duration(&String::deserialize(deserializer)?);
    let seconds = u64::try_from(duration.map_err(D::Error::custom)?.0 / 1000).ok();
    let seconds = seconds.filter(|seconds| *seconds >= 5);
    let too_short = || D::Error::custom("max_age must be at least 5s");
    seconds.map(Some).ok_or_else(too_short)
}

/// Returns the principals of the pipelines that a value of `--oidc` trusts.
///
/// # Errors
/// Fails if the file is unreadable or invalid.
pub fn pipelines(flag: &str) -> anyhow::Result<Vec<String>> {
    let pipelines = Config::read(flag)?.pipelines.into_iter();
    Ok(pipelines
        .map(|it| format!("{PIPELINE}{}", it.name))
        .collect())
}

impl Config {
    pub fn read(flag: &str) -> anyhow::Result<Self> {
        Self::parse(&source::read(flag)?, true)
    }

    pub fn parse(text: &str, may_read_files: bool) -> anyhow::Result<Self> {
        let advice = "the file is empty; write {} to trust no issuer";
        ensure!(!text.trim().is_empty(), advice);
        let mut config: Self = serde_saphyr::from_str(text)
            .map_err(|error| anyhow!(error.render_with_formatter(&UserMessageFormatter)))?;
        config.validate()?;
        let strict = serde_saphyr::options! { reject_unsupported_tags: true };
        if let Err(error) = serde_saphyr::from_str_with_options::<Self>(text, strict) {
            let line = error.location().map_or(1, |it| it.line());
            config.mistakes.push(format!(
                "the YAML tag in line {line} is ignored: remove it, or write a value that starts \
                 with '!' in quotes"
            ));
        }
        let mut providers = config.provider.iter();
        let has_secret_file = providers.any(|it| it.client_secret_file.is_some());
        ensure!(
            may_read_files || !(has_secret_file || config.ca_file.is_some()),
            "a request cannot name files: give their contents as client_secret and ca"
        );
        let mut name = "ca".to_owned();
        if let Some(file) = &config.ca_file {
            name = format!("ca_file {}", file.display());
            let pem = source::read_file(file).with_context(|| format!("cannot read {name}"))?;
            config.ca = Some(pem);
        }
        if let Some(pem) = &config.ca {
            let read: Result<_, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
            config.authorities = read.with_context(|| format!("cannot read {name}"))?;
            let is_empty = config.authorities.is_empty();
            ensure!(!is_empty, "{name} has no certificate in PEM");
        }
        if let Some(provider) = &mut config.provider
            && let Some(file) = &provider.client_secret_file
        {
            let secret = source::read_file(file).context("cannot read client_secret_file")?;
            provider.client_secret = Some(Secret(secret.trim().to_owned()));
        }
        Ok(config)
    }

    fn validate(&self) -> anyhow::Result<()> {
        for issuer in self.issuers() {
            fetch::secure_url(issuer)?;
        }
        let providers = self.provider.iter();
        let domains = providers.flat_map(|it| [&it.required_domains, &it.required_hosted_domains]);
        for domain in domains.flatten().flatten() {
            ensure!(
                !domain.contains(['@', '*', ' ', ',']),
                "invalid required domain {domain:?}: write each one like example.com"
            );
        }
        for pipeline in &self.pipelines {
            let name = &pipeline.name;
            ensure!(is_name(name), "invalid name of a pipeline: {name:?}");
            // Every customer of a public CI service gets tokens from the same issuer.
            ensure!(
                pipeline.claims.values().any(|pattern| pattern != "*"),
                "pipeline '{name}' would accept every token of its issuer: add claims, such as \
                 the repository"
            );
            let is_shared =
                |it: &Provider| it.issuer == pipeline.issuer && it.client_id == pipeline.audience;
            ensure!(
                !self.provider.as_ref().is_some_and(is_shared),
                "pipeline '{name}' has the provider's client_id as its audience: choose another"
            );
        }
        Ok(())
    }

    /// Returns the settings as JSON that [`Self::parse`] accepts, and that names no file.
    pub fn to_json(&self) -> Value {
        let provider = self.provider.as_ref().map(|provider| {
            let mut fields = json!(provider);
            fields["client_secret"] = json!(provider.client_secret.as_ref().map(|it| &it.0));
            fields["max_age"] = json!(provider.max_age.map(|it| format!("{it}secs")));
            if let Some(fields) = fields.as_object_mut() {
                fields.retain(|_, value| !value.is_null());
            }
            fields
        });
        json!({"provider": provider, "pipelines": self.pipelines, "ca": self.ca})
    }

    pub fn issuers(&self) -> BTreeSet<&str> {
        let of_people = self.provider.iter().map(|it| it.issuer.as_str());
        let of_pipelines = self.pipelines.iter().map(|it| it.issuer.as_str());
        of_people.chain(of_pipelines).collect()
    }

    pub fn rules_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Pipeline> {
        self.pipelines.iter().filter(move |it| it.name == name)
    }

    /// Returns the first entry that applies to a token with these claims, or else the closest
    /// pipeline, which will refuse it.
    pub fn entry_for(&self, issuer: &str, claims: &Value) -> Result<Entry<'_>, Refusal> {
        let audiences = texts_of(&claims["aud"]);
        let is_for = |url: &str, audience: &str| url == issuer && audiences.contains(audience);
        if let Some(provider) = &self.provider
            && is_for(&provider.issuer, &provider.client_id)
        {
            return Ok(Entry::Person(provider));
        }
        let pipelines = self.pipelines.iter();
        let pipelines = pipelines.filter(|it| is_for(&it.issuer, &it.audience));
        let closest = pipelines.min_by_key(|pipeline| pipeline.unmatched(claims).count());
        Ok(Entry::Pipeline(closest.ok_or(Rejected::Audience)?))
    }
}

/// The part of the file that applies to a token.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Entry<'a> {
    Person(&'a Provider),
    Pipeline(&'a Pipeline),
}

impl<'a> Entry<'a> {
    pub fn audience(self) -> &'a str {
        match self {
            Self::Person(provider) => &provider.client_id,
            Self::Pipeline(pipeline) => &pipeline.audience,
        }
    }

    pub fn caller(self, token: &str, claims: &Value) -> Result<Caller, Refusal> {
        match self {
            Self::Person(provider) => {
                provider.check_id_token(token, claims)?;
                provider.caller(claims)
            }
            Self::Pipeline(pipeline) => pipeline.caller(claims),
        }
    }
}

impl Pipeline {
    fn caller(&self, claims: &Value) -> Result<Caller, Refusal> {
        if let Some(name) = self.unmatched(claims).next() {
            let value = claim(claims, name).unwrap_or(&Value::Null);
            return Err(Refusal::Invalid(format!(
                "no pipeline in the masters' --oidc matches the claims of the token: the closest \
                 does not accept {value} as '{name}'"
            )));
        }
        Ok(Caller {
            principal: format!("{PIPELINE}{}", self.name),
            groups: Arc::default(),
            issued: time(claims, "iat").unwrap_or_default(),
            expires: time(claims, "exp")?,
            missing_claim: None,
            run: run_of(claims),
        })
    }

    /// Returns the names of the claims that do not match. Of a list, one element has to match.
    fn unmatched<'a>(&'a self, claims: &'a Value) -> impl Iterator<Item = &'a String> {
        self.claims.iter().filter_map(|(name, pattern)| {
            let values = claim(claims, name).map(texts_of).unwrap_or_default();
            let matches = |value: &String| match pattern.strip_suffix('*') {
                Some(prefix) => value.starts_with(prefix),
                None => value == pattern,
            };
            (!values.iter().any(matches)).then_some(name)
        })
    }
}

/// Describes the run that a pipeline's token was issued to.
fn run_of(claims: &Value) -> Option<String> {
    let details = RUN_CLAIMS.iter().filter_map(|(word, names)| {
        let value = names.iter().find_map(|name| text_of(&claims[*name]))?;
        Some(format!("{word} {value}"))
    });
    let parts = Vec::from_iter(text_of(&claims["sub"]).into_iter().chain(details));
    (!parts.is_empty()).then(|| parts.join(", "))
}
