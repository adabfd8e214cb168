//! `GET /secrets`, `PUT /secrets/NAME` and `DELETE /secrets/NAME`. No route returns a value.

use caprock_auth::acl::Action;
use caprock_auth::policy::Denied;
use caprock_http::{Reply, path, query, reply};
use caprock_master_api::headers::idempotency_key;
use caprock_model::account::{self, Share, Work};
use caprock_model::secrets::check_name;
use caprock_model::team;
use caprock_process::clock;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{DeleteSecret, Entry, PutSecret};
use caprock_registry::{RECEIPTS_REVISION, Registry, SECRETS_REVISION};
use caprock_tls::Mode;
use http::request::Parts;
use http::{Method, StatusCode};
use percent_encoding::percent_decode_str;
use schemars::JsonSchema;
use serde::Serialize;

use super::{SecretError, SecretStore, cipher, propose};
use crate::access::Selection;
use crate::access::selection::check_exists;
use crate::audit::Requester;
use crate::keys::KeyError;

/// The maximum size of a value. Every master keeps all secrets in memory.
const VALUE_BYTES_MAX: usize = 64 * 1024;
/// The limit that all owners share.
const SECRETS_MAX: usize = 1_000;
const NO_TLS: &str = "the masters do not run with --tls require, so anybody who can reach them or \
                      read their traffic can obtain secrets";

type Answered<T> = Result<T, Box<Reply>>;

/// A secret without its value.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Secret<'a> {
    name: &'a str,
    /// Absent for the default team.
    #[serde(skip_serializing_if = "Option::is_none")]
    team: Option<&'a str>,
    version: u64,
    updated_at: i64,
    /// The principal that set the value.
    principal: &'a str,
    /// Whether the leader has the key that decrypts it.
    readable: bool,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct StoredSecret<'a> {
    name: &'a str,
    /// It is null if the secret has been deleted in the meantime.
    version: Option<u64>,
    /// Why the secret is not safe in this cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'a str>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct DeletedSecret<'a> {
    name: &'a str,
}

pub(crate) async fn handle(
    secrets: &SecretStore,
    principal: Option<&str>,
    parts: &Parts,
    body: &[u8],
) -> Answered<Reply> {
    let request = Request {
        secrets,
        principal,
        parts,
        selection: secrets.acls.selected_team(principal, parts)?,
    };
    let answer = match parts.method {
        Method::PUT => Box::pin(request.set(&request.name()?, body)).await?,
        Method::DELETE => Box::pin(request.delete(&request.name()?)).await?,
        _ => Box::pin(request.list()).await,
    };
    Ok(reply::json(&parts.headers, None, answer))
}

fn encode(answer: &impl Serialize) -> String {
    serde_json::to_string(answer).expect("the answers are plain data")
}

fn refuse(status: StatusCode, text: impl Into<String>) -> Box<Reply> {
    Box::new(reply::text(status, text.into()))
}

/// Checks that an owner's share of the state has space for a new secret.
pub(super) fn admit_size(
    secrets: &SecretStore,
    registry: &Registry,
    owner: &str,
    size: usize,
) -> Answered<()> {
    let quota = secrets.config.sizes.max_state_size;
    let share = registry.accounts().share(owner, quota);
    caprock_model::sizes::admit(owner, share, size, Work::New).map_err(|full| {
        let term = secrets.store.status().term;
        secrets.published.state_refusals.add(term, 1);
        let text = format!("No space for a new secret: {full}");
        refuse(StatusCode::CONFLICT, text)
    })
}

pub(super) fn status_of(error: &SecretError) -> StatusCode {
    match error {
        SecretError::Log(_) => StatusCode::SERVICE_UNAVAILABLE,
        SecretError::Sharing(error) if error.is_temporary() => StatusCode::SERVICE_UNAVAILABLE,
        SecretError::Rejected(_) | SecretError::Sharing(KeyError::Refused(_)) => {
            StatusCode::CONFLICT
        }
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

fn failed(name: &str, error: &SecretError) -> Box<Reply> {
    refuse(
        status_of(error),
        format!("Cannot change the secret '{name}': {error}"),
    )
}

struct Request<'a> {
    secrets: &'a SecretStore,
    principal: Option<&'a str>,
    parts: &'a Parts,
    selection: Selection,
}

impl Request<'_> {
    async fn list(&self) -> String {
        let (registry, acls) = (
            self.secrets.published.registry_to_keep(),
            &self.secrets.acls,
        );
        let mut readable = Vec::new();
        for id in registry.secret_key_ids() {
            if cipher::key(self.secrets, &id).await.is_ok() {
                readable.push(id);
            }
        }
        let visible = super::named(&registry).filter(|secret| {
            acls.may_use_secret(self.principal, &secret.name)
                || acls.may_manage_secret(self.principal, &secret.name)
        });
        let listed = visible.filter(|it| self.selection.lists(team::split(&it.name).1));
        let rows = listed.map(|it| {
            let (name, team) = team::split(&it.name);
            Secret {
                name,
                team,
                version: it.version,
                updated_at: it.updated_ms,
                principal: &it.principal,
                readable: readable.contains(&it.key_id),
            }
        });
        encode(&rows.collect::<Vec<_>>())
    }

    /// Returns the qualified name in the path, if the caller may manage that secret.
    fn name(&self) -> Answered<String> {
        let normal = path::normalize(self.parts.uri.path(), "master").unwrap_or_default();
        let name = normal.strip_prefix("/secrets/").unwrap_or_default();
        let name = (self.selection).resolve(&percent_decode_str(name).decode_utf8_lossy());
        let team = team::split(&name).1;
        check_name(&name).map_err(|error| refuse(StatusCode::BAD_REQUEST, error.to_string()))?;
        if !self.secrets.acls.may_manage_secret(self.principal, &name) {
            let denied = Denied::in_team(self.principal, Action::ManageSecrets, team);
            let text = format!("Not authorized to change the secret '{name}': {denied}");
            return Err(refuse(StatusCode::FORBIDDEN, text));
        }
        check_exists(self.secrets.acls.common().teams(), team)?;
        Ok(name)
    }

    async fn set(&self, name: &str, value: &[u8]) -> Answered<String> {
        let secrets = self.secrets;
        if !(1..=VALUE_BYTES_MAX).contains(&value.len()) {
            let size = value.len();
            let text = format!("The value has {size} bytes: a secret needs 1 to {VALUE_BYTES_MAX}");
            return Err(refuse(StatusCode::BAD_REQUEST, text));
        }
        if secrets.store.common_revision() < SECRETS_REVISION {
            let text = "A master runs an older release that does not support secrets: try again \
                        when all masters are upgraded";
            return Err(refuse(StatusCode::CONFLICT, text));
        }
        let _writing = secrets.keys.keyring.writing.lock().await;
        let registry = secrets.published.registry_to_keep();
        if registry.secret(name).is_none() {
            self.admit(&registry, name, value.len())?;
        }
        let key = cipher::current_key(secrets).await;
        let key = key.map_err(|error| failed(name, &error))?;
        let mut secret = cipher::seal(&key, name, value).map_err(|error| failed(name, &error))?;
        secret.updated_ms = clock::wall().0;
        self.principal
            .unwrap_or_default()
            .clone_into(&mut secret.principal);
        let answer = |version: Option<u64>| {
            let warning = (secrets.tls.mode() != Mode::Require).then_some(NO_TLS);
            encode(&StoredSecret {
                name,
                version,
                warning,
            })
        };
        let version = |registry: &Registry| registry.secret(name).map(|it| it.version);
        // The lock keeps other changes out, so the next version is known.
        let expected = answer(Some(version(&registry).unwrap_or(0) + 1));
        let secret = Some(secret);
        let mut entry = self.entry(name, Command::PutSecret(PutSecret { secret }), &expected)?;
        for receipt in &mut entry.receipts {
            receipt.request_digest = cipher::fingerprint(&key, value);
        }
        propose(secrets, entry)
            .await
            .map_err(|error| failed(name, &error))?;
        Ok(answer(version(&secrets.published.registry())))
    }

    /// Checks that the owner of a new secret has space for it.
    fn admit(&self, registry: &Registry, name: &str, size: usize) -> Answered<()> {
        let secrets = self.secrets;
        let owner = account::of_secret(name, self.principal.unwrap_or_default());
        let owners = super::named(registry).map(|it| account::of_secret(&it.name, &it.principal));
        let (used, limit) = (super::named(registry).count(), SECRETS_MAX);
        let own = owners.filter(|other| *other == owner).count();
        if !(Share { own, used, limit }).fits(1, Work::New) {
            let text = format!(
                "The owner '{owner}' has {own} of the cluster's {used} secrets, which is its share \
                 of the limit of {limit}: delete one"
            );
            return Err(refuse(StatusCode::CONFLICT, text));
        }
        admit_size(secrets, registry, &owner, size)
    }

    async fn delete(&self, name: &str) -> Answered<String> {
        let secrets = self.secrets;
        let delete = DeleteSecret {
            name: name.to_owned(),
        };
        let answer = encode(&DeletedSecret { name });
        let entry = self.entry(name, Command::DeleteSecret(delete), &answer)?;
        let _writing = secrets.keys.keyring.writing.lock().await;
        let registry = secrets.published.registry_to_keep();
        // A retry gets here only while an older master prevents receipts.
        let is_retry =
            entry.receipts.is_empty() && registry.remembered(&entry.idempotency_key).is_some();
        if registry.secret(name).is_none() && !is_retry {
            let text = format!("There is no secret '{name}': see 'caprock secret list'");
            return Err(refuse(StatusCode::NOT_FOUND, text));
        }
        let parameters = query::parse(self.parts.uri.query().unwrap_or_default());
        let is_forced = parameters.get("force").is_some_and(|it| it != "false");
        if !is_forced && !is_retry {
            self.check_unused(name).await?;
        }
        propose(secrets, entry)
            .await
            .map_err(|error| failed(name, &error))?;
        Ok(answer)
    }

    async fn check_unused(&self, name: &str) -> Answered<()> {
        let secret = name.to_owned();
        let users = self
            .secrets
            .jobs
            .ask(move |jobs, _| jobs.users_of_secret(&secret), |_| None);
        let users = users.await.ok_or_else(|| {
            refuse(
                StatusCode::SERVICE_UNAVAILABLE,
                "The job runner is not ready: try again",
            )
        })?;
        users.first().map_or(Ok(()), |job| {
            let text = format!(
                "Job {job} uses the secret '{name}' and could not start tasks without it: change \
                 or cancel the job first, or use --force"
            );
            Err(refuse(StatusCode::CONFLICT, text))
        })
    }

    fn entry(&self, name: &str, command: Command, answer: &str) -> Answered<Entry> {
        let mut entry = caprock_registry::entry(clock::now(), command);
        self.principal
            .unwrap_or_default()
            .clone_into(&mut entry.principal);
        let requester = Requester::current();
        requester.stamp(&mut entry);
        let has_receipts = self.secrets.store.common_revision() >= RECEIPTS_REVISION;
        if let Some(claim) = requester.claim().filter(|_| has_receipts) {
            claim.bind(&mut entry, answer);
        } else if let Some(key) = idempotency_key(&self.parts.headers)? {
            entry.idempotency_key = format!("secret:{}:{name}:{key}", self.parts.method);
            // Expire no idempotency keys, because only the leader's state machine knows which are
            // old.
            entry.forget_keys_to = Some(0);
        }
        Ok(entry)
    }
}
