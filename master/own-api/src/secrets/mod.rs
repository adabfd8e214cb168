//! `GET /secrets`, `PUT /secrets/NAME` and `DELETE /secrets/NAME`. No route returns a value.

mod count;
pub(crate) mod token_keys;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caprock_http::{Reply, reply};
use caprock_master_access::{self as access, Approved, Caller, Selection};
use caprock_master_driver::jobs::JobsHandle;
use caprock_master_keys::secrets::{SecretError, SecretStore, admit_size, cipher, status_of};
use caprock_master_state::audit::{self, Requester};
use caprock_master_state::machine::Leading;
use caprock_master_state::secret_names::named;
use caprock_model::{account, team};
use caprock_process::clock;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{DeleteSecret, Entry, PutSecret, SecretRecord};
use caprock_raft_store::{LeadershipId, ProposeError};
use caprock_registry::Registry;
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::{
    self, Condition, FromRef, Input, Json, MayCreate, NoQuery, Operation, Path, Query,
};

/// The maximum size of a value. Every master keeps all secrets in memory.
const VALUE_BYTES_MAX: usize = 64 * 1024;
/// How long a list waits for the job runner. Secrets must be listable without it.
const RUNNER_TIMEOUT: Duration = Duration::from_secs(2);
const NO_TLS: &str = "the masters have a wide opening (--open), so anybody in those networks can \
                      obtain secrets";

type Answered<T> = Result<T, Box<Reply>>;

/// A secret without its value.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Secret<'a> {
    name: &'a str,
    /// Absent for the default team.
    #[serde(skip_serializing_if = "Option::is_none")]
    team: Option<&'a str>,
    version: u64,
    /// The value of `If-Match` for a change of this version.
    revision: String,
    updated_at: i64,
    /// The principal that set the value.
    principal: &'a str,
    /// Whether the leader has the key that decrypts it.
    readable: bool,
    /// The services whose instances still have an earlier value, and need a restart. It is absent
    /// while the job runner does not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    outdated_services: Option<Vec<String>>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct StoredSecret<'a> {
    name: &'a str,
    /// It is null if the secret has been deleted in the meantime.
    version: Option<u64>,
    /// The value of `If-Match` for a change of the version that the request has stored.
    revision: String,
    /// Why the secret is not safe in this cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'a str>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct DeletedSecret<'a> {
    name: &'a str,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct SecretName {
    /// The name of the secret.
    name: String,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct Deletion {
    /// Deletes the secret although a job uses it.
    #[serde(default)]
    force: bool,
}

/// The body of a request that sets a secret.
pub(crate) struct Value(Bytes);

impl<S> Input<S> for Value {
    fn extract(_: &S, request: &Arc<api::Request>) -> Answered<Self> {
        Ok(Self(request.body.clone()))
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.binary_body("The value, of up to 64 KB.")
    }
}

/// Identifies a value. Versions start again after a deletion, so the time is a part of it.
fn revision(version: u64, updated_ms: i64) -> String {
    format!("{version}-{updated_ms:x}")
}

fn check(condition: &Condition, name: &str, stored: Option<&SecretRecord>) -> Answered<()> {
    let revision = stored.map(|it| revision(it.version, it.updated_ms));
    condition.check(&format!("the secret '{name}'"), revision.as_deref())
}

fn refuse(status: StatusCode, text: impl Into<String>) -> Box<Reply> {
    Box::new(reply::text(status, text.into()))
}

fn failed(name: &str, error: &SecretError) -> Box<Reply> {
    refuse(
        status_of(error),
        format!("Cannot change the secret '{name}': {error}"),
    )
}

/// A request about secrets. Its public methods are the handlers.
pub(crate) struct Request {
    secrets: Arc<SecretStore>,
    jobs: JobsHandle,
    caller: Caller,
    selection: Selection,
    /// A change is proposed only in this leadership, in which its checks were made.
    leadership: Option<LeadershipId>,
}

impl<S> Input<S> for Request
where
    Arc<SecretStore>: FromRef<S>,
    JobsHandle: FromRef<S>,
{
    const HAS_CALLER: bool = true;

    fn extract(state: &S, request: &Arc<api::Request>) -> Answered<Self> {
        let secrets: Arc<SecretStore> = FromRef::from_ref(state);
        let leadership = secrets.store.current_leadership().serving();
        Ok(Self {
            secrets,
            jobs: FromRef::from_ref(state),
            caller: Caller::extract(state, request)?,
            selection: Selection::extract(state, request)?,
            leadership,
        })
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.in_team()
    }
}

impl Request {
    pub async fn list(self) -> Answered<Json<Vec<Secret<'static>>>> {
        let registry = self.secrets.published.registry_to_keep();
        let mut readable = Vec::new();
        for id in registry.secret_key_ids() {
            if cipher::has_key(&self.secrets, &id).await {
                readable.push(id);
            }
        }
        let jobs = &self.jobs;
        let outdated = jobs.ask_as(&self.caller, |jobs, _| jobs.outdated_services(), |_| None);
        let outdated = tokio::time::timeout(RUNNER_TIMEOUT, outdated).await;
        let outdated = outdated.ok().flatten();
        let visible = self.caller.secrets(&registry);
        let listed = visible.filter(|it| self.selection.lists(team::split(&it.name).1));
        let rows = listed.map(|it| {
            let (name, team) = team::split(&it.name);
            Secret {
                name,
                team,
                version: it.version,
                revision: revision(it.version, it.updated_ms),
                updated_at: it.updated_ms,
                principal: &it.principal,
                readable: readable.contains(&it.key_id),
                outdated_services: outdated
                    .as_ref()
                    .map(|all| all.get(&it.name).cloned().unwrap_or_default()),
            }
        });
        Ok(Json::of(&rows.collect::<Vec<_>>()))
    }

    pub async fn set(
        self,
        Path(path): Path<SecretName>,
        _: Query<NoQuery>,
        MayCreate(condition): MayCreate,
        Value(value): Value,
    ) -> Answered<Json<StoredSecret<'static>>> {
        let approved = self.caller.approve_secret(&path.name)?;
        let (secrets, name, value) = (&*self.secrets, approved.0.as_str(), &*value);
        if !(1..=VALUE_BYTES_MAX).contains(&value.len()) {
            let size = value.len();
            let text = format!("The value has {size} bytes: a secret needs 1 to {VALUE_BYTES_MAX}");
            return Err(refuse(StatusCode::BAD_REQUEST, text));
        }
        let _writing = secrets.keys.keyring.writing.lock().await;
        let registry = secrets.published.registry_to_keep();
        check(&condition, name, registry.secret(name))?;
        if registry.secret(name).is_none() {
            self.admit(&registry, name, value.len())?;
        }
        let key = cipher::Sealer::current(secrets).await;
        let key = key.map_err(|error| failed(name, &error))?;
        let mut secret = key
            .seal(name, value)
            .map_err(|error| failed(name, &error))?;
        secret.updated_ms = clock::wall().0;
        self.caller
            .principal()
            .unwrap_or_default()
            .clone_into(&mut secret.principal);
        let version = |registry: &Registry| registry.secret(name).map(|it| it.version);
        // The lock keeps other changes out, so the next version is known.
        let (next, updated_ms) = (version(&registry).unwrap_or(0) + 1, secret.updated_ms);
        let answer = |version: Option<u64>| {
            let warning = (!secrets.tls.open_networks().is_empty()).then_some(NO_TLS);
            Json::of(&StoredSecret {
                name,
                version,
                revision: revision(next, updated_ms),
                warning,
            })
        };
        let (secret, expected) = (Some(secret), answer(Some(next)));
        let mut entry = self.entry(Command::PutSecret(PutSecret { secret }), expected.text());
        for receipt in &mut entry.receipts {
            receipt.request_digest = key.fingerprint(value);
        }
        self.propose(&approved, entry).await?;
        Ok(answer(version(&secrets.published.registry())))
    }

    /// Checks that the owner of a new secret has space for it.
    fn admit(&self, registry: &Registry, name: &str, size: usize) -> Answered<()> {
        let secrets = &*self.secrets;
        let owner = account::of_secret(name, self.caller.principal().unwrap_or_default());
        let owners = named(registry).map(|it| account::of_secret(&it.name, &it.principal));
        count::admit(&owner, owners).map_err(|it| refuse(StatusCode::CONFLICT, it.0))?;
        admit_size(secrets, registry, &owner, size)
    }

    pub async fn delete(
        self,
        Path(path): Path<SecretName>,
        Query(Deletion { force }): Query<Deletion>,
        condition: Condition,
    ) -> Answered<Json<DeletedSecret<'static>>> {
        let approved = self.caller.approve_secret(&path.name)?;
        let (secrets, name) = (&*self.secrets, approved.0.as_str());
        let delete = DeleteSecret {
            name: name.to_owned(),
        };
        let answer = Json::of(&DeletedSecret { name });
        let entry = self.entry(Command::DeleteSecret(delete), answer.text());
        let _writing = secrets.keys.keyring.writing.lock().await;
        let registry = secrets.published.registry_to_keep();
        check(&condition, name, registry.secret(name))?;
        if registry.secret(name).is_none() {
            let text = format!("There is no secret '{name}': see 'caprock secret list'");
            return Err(refuse(StatusCode::NOT_FOUND, text));
        }
        if !force {
            self.check_unused(&approved).await?;
        }
        self.propose(&approved, entry).await?;
        Ok(answer)
    }

    async fn propose(&self, secret: &Approved<access::SecretName>, entry: Entry) -> Answered<()> {
        let (store, name) = (&self.secrets.store, &secret.0);
        let not_leader = || failed(name, &ProposeError::NotLeader { leader: None }.into());
        let leadership = self.leadership.ok_or_else(not_leader)?;
        let proposed = store.propose_in(leadership, audit::encode(store, entry));
        let applied = proposed.await.map_err(|it| failed(name, &it.into()))?;
        let rejection = applied.outcome.rejection().map(SecretError::Rejected);
        rejection.map_or(Ok(()), |error| Err(failed(name, &error)))
    }

    async fn check_unused(&self, secret: &Approved<access::SecretName>) -> Answered<()> {
        let (name, users) = (&secret.0, self.jobs.users_of_secret(secret));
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

    fn entry(&self, command: Command, answer: &str) -> Entry {
        let mut entry = caprock_registry::entry(clock::now(), command);
        self.caller
            .principal()
            .unwrap_or_default()
            .clone_into(&mut entry.principal);
        let requester = Requester::current();
        requester.stamp(&mut entry);
        if let Some(claim) = requester.claim() {
            claim.bind(&mut entry, answer);
        }
        entry
    }
}
