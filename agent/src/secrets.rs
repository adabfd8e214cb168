//! Replaces references to secrets with their values, which it gets from the masters. It runs just
//! before a container or a check starts, so the values never reach the state machine or its
//! checkpoints.

use std::collections::BTreeMap;
use std::time::Duration;

use backon::Retryable;
use bytes::Bytes;
use caprock_model::secrets::HasSecrets;
use caprock_pki::MasterList;
use caprock_proto::caprock::secrets::secrets_client::SecretsClient;
use caprock_proto::caprock::secrets::{IdentityFiles, ResolveRequest, ResolveResponse};
use caprock_proto::mesos::v1::secret::{Reference, Type, Value};
use caprock_tls::Connector;
use serde_json::Value as Json;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::container::sandbox::Owner;
use crate::master_link;

/// How long a launch waits for a master to answer. It outlasts a restart of all masters.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(300);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum response size, which exceeds all secrets together.
const RESPONSE_MAX_BYTES: usize = 128 * 1024 * 1024;

type Values = BTreeMap<String, Bytes>;

/// A reference cannot be resolved. No message contains a part of a value.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Missing(String),
    #[error("a reference has no name")]
    Unnamed,
    #[error("no master delivered them: {0}")]
    Unavailable(String),
    #[error("the secret '{0}' is not a JSON object, so a reference cannot have a 'key'")]
    NotAnObject(String),
    #[error("the secret '{name}' has no key '{key}'")]
    NoKey { name: String, key: String },
}

/// Gets secrets from the masters.
#[derive(Debug, Clone)]
pub struct Resolver {
    masters: MasterList,
    connector: Connector,
}

impl Resolver {
    /// Creates a resolver that asks these masters.
    pub fn new(masters: MasterList, connector: Connector) -> Self {
        Self { masters, connector }
    }

    /// Returns the masters that it asks.
    pub fn masters(&self) -> &MasterList {
        &self.masters
    }

    /// Returns the connector with which it reaches them.
    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Resolves all references in a message. Without references, it makes no request.
    pub async fn resolve(&self, owner: Owner, message: &mut impl HasSecrets) -> Result<(), Error> {
        let names = message.secret_names();
        if names.is_empty() {
            return Ok(());
        }
        if names.contains("") {
            return Err(Error::Unnamed);
        }
        let request = ResolveRequest {
            agent_id: owner.agent,
            framework_id: owner.framework,
            executor_id: owner.executor,
            names: names.into_iter().collect(),
            identity: None,
        };
        // The future is large, and most containers do not need it.
        let response = Box::pin(self.ask_until_answered(&request)).await?;
        substitute(message, &response.values)
    }

    /// Gets new tokens for the task that a request names.
    pub async fn identity_files(&self, request: &ResolveRequest) -> Result<IdentityFiles, Error> {
        let response = Box::pin(self.ask_until_answered(request)).await?;
        Ok(response.identity.unwrap_or_default())
    }

    /// Asks the masters until one answers or the timeout expires. Every master can answer once it
    /// has applied the task's launch.
    async fn ask_until_answered(&self, request: &ResolveRequest) -> Result<ResolveResponse, Error> {
        let deadline = Instant::now() + RESOLVE_TIMEOUT;
        let mut has_warned = false;
        (|| self.ask_each(request))
            .retry(master_link::CALL_PAUSES)
            .when(|error| matches!(error, Error::Unavailable(_)))
            .adjust(|_, pause| pause.filter(|pause| Instant::now() + *pause <= deadline))
            .notify(|error, _| {
                if !std::mem::replace(&mut has_warned, true) {
                    let executor = &request.executor_id;
                    tracing::warn!(%executor, %error, "cannot get secrets or tokens yet; retrying");
                }
            })
            .await
    }

    /// Asks one master after another, and returns the first answer.
    async fn ask_each(&self, request: &ResolveRequest) -> Result<ResolveResponse, Error> {
        let known = self.masters.addresses();
        let (connector, addresses) = self.connector.clone().with_addresses(&known);
        let mut failures = Vec::new();
        for address in addresses {
            let asked = ask(&address, connector.clone(), request.clone());
            let answer = tokio::time::timeout(CALL_TIMEOUT, asked).await;
            match answer.unwrap_or_else(|_| Err(Status::unavailable("no answer"))) {
                Ok(response) => return Ok(response),
                Err(status) if status.code() == Code::NotFound => {
                    return Err(Error::Missing(status.message().to_owned()));
                }
                Err(status) => failures.push(format!("{address}: {}", status.message())),
            }
        }
        Err(Error::Unavailable(failures.join("; ")))
    }
}

async fn ask(
    address: &str,
    connector: Connector,
    request: ResolveRequest,
) -> Result<ResolveResponse, Status> {
    let unreachable = |_| Status::unavailable("cannot connect");
    let endpoint = master_link::endpoint(address).map_err(unreachable)?;
    let channel = connector.with_timeout(CONNECT_TIMEOUT).channel(endpoint);
    let channel = channel.await.map_err(unreachable)?;
    let mut client = SecretsClient::new(channel).max_decoding_message_size(RESPONSE_MAX_BYTES);
    Ok(client.resolve(request).await?.into_inner())
}

fn substitute(message: &mut impl HasSecrets, values: &Values) -> Result<(), Error> {
    let mut outcome = Ok(());
    message.visit_secrets(&mut |secret| {
        let Some(reference) = secret.reference.take() else {
            return;
        };
        match value_of(&reference, values) {
            Ok(data) => {
                secret.set_type(Type::Value);
                secret.value = Some(Value { data });
            }
            Err(error) => outcome = Err(error),
        }
    });
    outcome
}

/// Returns the value of a reference. A reference with a key selects one member of a JSON object.
fn value_of(reference: &Reference, values: &Values) -> Result<Bytes, Error> {
    let name = &reference.name;
    let missing = || Error::Missing(format!("there is no secret '{name}'"));
    let value = values.get(name).ok_or_else(missing)?;
    let Some(key) = reference.key.as_ref().filter(|key| !key.is_empty()) else {
        return Ok(value.clone());
    };
    // The parser's error is dropped, because it may quote the value.
    let members: Result<BTreeMap<String, Json>, _> = serde_json::from_slice(value);
    let mut members = members.map_err(|_| Error::NotAnObject(name.clone()))?;
    match members.remove(key) {
        Some(Json::String(text)) => Ok(text.into()),
        Some(other) => Ok(other.to_string().into()),
        None => Err(Error::NoKey {
            name: name.clone(),
            key: key.clone(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::mesos::v1::Secret;

    use super::*;

    fn resolved(stored: &'static str, key: Option<&str>) -> Result<Bytes, String> {
        let reference = Reference {
            name: "db".into(),
            key: key.map(String::from),
        };
        let mut secret = Secret {
            reference: Some(reference),
            ..Secret::default()
        };
        let values = Values::from([("db".into(), Bytes::from(stored))]);
        substitute(&mut secret, &values).map_err(|error| error.to_string())?;
        assert_eq!((secret.r#type(), secret.reference), (Type::Value, None));
        Ok(secret.value.unwrap().data)
    }

    #[test]
    fn a_key_selects_a_member_of_a_json_object() {
        let stored = r#"{"user": "a\nb", "port": 5432}"#;
        assert_eq!(resolved(stored, None).unwrap(), stored);
        assert_eq!(resolved(stored, Some("user")).unwrap(), "a\nb");
        assert_eq!(resolved(stored, Some("port")).unwrap(), "5432");
        let error = resolved(stored, Some("host")).unwrap_err();
        assert_eq!(error, "the secret 'db' has no key 'host'");
    }

    #[test]
    fn an_error_does_not_quote_the_value() {
        let error = resolved(r#""sesame""#, Some("user")).unwrap_err();
        assert!(!error.contains("sesame"), "{error}");
    }
}
