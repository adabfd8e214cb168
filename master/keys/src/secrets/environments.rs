//! Stores the environments of batch scripts as secrets that no user can name.
//!
//! Jobs of one principal with the same environment share a secret, so a sweep stores one. The
//! leader deletes it when no job can start a task with it any more.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_http::{Reply, reply};
use caprock_job_runner::access::owns_environment;
use caprock_jobs::Spec;
use caprock_jobs::spec::slurm::{ENVIRONMENT_PREFIX, check_environment, environment_file};
use caprock_master_state::machine::Leading;
use caprock_process::clock;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{DeleteSecret, PutSecret};
use caprock_registry::LogIndex;
use futures::future::BoxFuture;
use http::StatusCode;
use tokio::sync::RwLockReadGuard;

use super::{SecretError, SecretStore, cipher, propose};

/// Submissions wait for one batch of deletions.
const DELETIONS_MAX: usize = 256;
const NO_TLS: &str = "the masters have a wide opening (--open), so the script's environment may \
                      cross the network unencrypted: pass --export=NONE if it holds tokens";

/// Asks the job runner which environments its jobs use. It returns `None` if that is not known.
pub type InUse = Arc<dyn Fn() -> BoxFuture<'static, Option<BTreeSet<String>>> + Send + Sync>;

/// Keeps new environments from being deleted before their jobs exist.
#[derive(Debug)]
pub struct Stored<'a> {
    pub warning: Option<String>,
    _submitting: Option<RwLockReadGuard<'a, ()>>,
}

fn refuse(status: StatusCode, spec: &Spec, text: &dyn std::fmt::Display) -> Box<Reply> {
    let name = &spec.name;
    let text = format!("job '{name}': cannot store its environment: {text}");
    Box::new(reply::text(status, text))
}

/// Replaces the environments of these jobs with the names of secrets.
pub async fn store<'a>(
    secrets: &'a SecretStore,
    principal: Option<&str>,
    specs: &mut [Spec],
) -> Result<Stored<'a>, Box<Reply>> {
    let principal = principal.unwrap_or_default();
    let (mut warning, mut submitting) = (None, None);
    for spec in specs {
        let Some(mut slurm) = spec.slurm.take() else {
            continue;
        };
        let environment = std::mem::take(&mut slurm.environment);
        if submitting.is_none() {
            submitting = Some(secrets.submitting.read().await);
        }
        if !environment.is_empty() {
            check_environment(&environment)
                .map_err(|error| refuse(StatusCode::BAD_REQUEST, spec, &error))?;
            let value = environment_file(&environment);
            slurm.stored_environment = Some(put(secrets, principal, spec, &value).await?);
            let is_local = secrets.config.listen.ip().is_loopback();
            if !secrets.tls.open_networks().is_empty() && !is_local {
                warning = Some(NO_TLS.to_owned());
            }
        } else if let Some(name) = &slurm.stored_environment {
            // Every reader of a job sees this name, and could print the values with a new job.
            if !owns_environment(&secrets.published.registry(), name, principal) {
                let text = "'stored_environment' names none that you have submitted: submit the \
                            script again, or remove the field";
                return Err(refuse(StatusCode::BAD_REQUEST, spec, &text));
            }
        }
        spec.slurm = Some(slurm);
    }
    Ok(Stored {
        warning,
        _submitting: submitting,
    })
}

/// Stores a value unless it exists, and returns its name.
async fn put(
    secrets: &SecretStore,
    principal: &str,
    spec: &Spec,
    value: &str,
) -> Result<String, Box<Reply>> {
    let failed = |error: SecretError| refuse(super::status_of(&error), spec, &error);
    let _writing = secrets.keys.keyring.writing.lock().await;
    let key = cipher::current_key(secrets).await.map_err(failed)?;
    let fingerprint = cipher::fingerprint(&key, format!("{principal}\0{value}").as_bytes());
    let name = format!("{ENVIRONMENT_PREFIX}{fingerprint:x}");
    let registry = secrets.published.registry_to_keep();
    if registry.secret(&name).is_some() {
        return Ok(name);
    }
    let owner = caprock_model::account::of_secret(&name, principal);
    super::admit_size(secrets, &registry, &owner, value.len())?;
    let mut secret = cipher::seal(&key, &name, value.as_bytes()).map_err(failed)?;
    secret.updated_ms = clock::wall().0;
    principal.clone_into(&mut secret.principal);
    let secret = Some(secret);
    let entry = caprock_registry::entry(clock::now(), Command::PutSecret(PutSecret { secret }));
    propose(secrets, entry).await.map_err(failed)?;
    Ok(name)
}

/// Returns some of the environments that no job needs, or `None` if that is not known.
async fn unused(secrets: &SecretStore, in_use: &InUse) -> Option<Vec<String>> {
    let registry = secrets.published.registry_to_keep();
    let names = Vec::from_iter(
        registry
            .secrets_under(ENVIRONMENT_PREFIX)
            .map(|it| &it.name),
    );
    if names.is_empty() {
        return Some(Vec::new());
    }
    let used = in_use().await?;
    let unused = names.into_iter().filter(|name| !used.contains(*name));
    Some(unused.take(DELETIONS_MAX).cloned().collect())
}

/// Deletes unused environments, if this master is the leader. The search visits every job, so it is
/// skipped while the log stays at `clean_at`, where the last one has found nothing.
pub(super) async fn delete_unused(
    secrets: &SecretStore,
    in_use: &InUse,
    clean_at: &mut Option<LogIndex>,
) -> Result<(), SecretError> {
    let applied = Some(secrets.published.registry().applied());
    if !secrets.store.leads() || *clean_at == applied {
        return Ok(());
    }
    let Some(found) = unused(secrets, in_use).await else {
        return Ok(());
    };
    if found.is_empty() {
        *clean_at = applied;
        return Ok(());
    }
    let _submitting = secrets.submitting.write().await;
    let _writing = secrets.keys.keyring.writing.lock().await;
    let names = unused(secrets, in_use).await.unwrap_or_default();
    let deletions = names.into_iter().map(|name| {
        let command = Command::DeleteSecret(DeleteSecret { name });
        propose(secrets, caprock_registry::entry(clock::now(), command))
    });
    // All must have finished when the lock is released, also after an error.
    let results = futures::future::join_all(deletions).await;
    results.into_iter().collect()
}
