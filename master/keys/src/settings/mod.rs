//! Commits the settings of the cluster. The leader decrypts them, applies a command or the flags of
//! a master, and encrypts them again.

mod submission;

use std::sync::Arc;

use bytes::Bytes;
use caprock_master_state::audit::{Kind, Requester};
use caprock_master_state::settings::{self, Decrypt, EXTRA_NAMES, Setting};
use caprock_process::clock;
use caprock_proto::Protobuf;
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{
    AuditRecord, ChangeSettings, Entry, SecretRecord, SettingsRecord,
};
use caprock_registry::Registry;
use caprock_registry::settings::{Settings, secret_name};
use futures::future::BoxFuture;
use http::StatusCode;

use crate::keyring::{Keyring, Wanted};
use crate::secrets::{SecretError, SecretStore, cipher, status_of};
pub use submission::in_use;
pub(crate) use submission::{keep, receive};

/// Why settings were not changed. No variant contains an encrypted value.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Commit(#[from] SecretError),
}

impl ChangeError {
    /// Returns the status of a response that reports this error.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Invalid(_) => StatusCode::BAD_REQUEST,
            Self::Commit(error) => status_of(error),
        }
    }
}

impl Decrypt for Keyring {
    fn decrypt(&self, secret: &SecretRecord) -> Option<Bytes> {
        let key = self.find(&Wanted::Secrets(secret.key_id.clone()))?;
        cipher::open(&key, secret).ok()
    }
}

fn stored(secrets: &SecretStore, registry: &Registry) -> Settings {
    let keyring: &Keyring = &secrets.keys.keyring;
    settings::read(registry, Some(keyring))
}

/// Applies the flags of this master, which leads. They come first in each commit, so that they win
/// a conflict with those of a follower.
fn apply_own_flags(
    secrets: &SecretStore,
    settings: &mut Settings,
    registry: &Registry,
) -> Vec<AuditRecord> {
    let own = Arc::clone(&secrets.published.settings.own().borrow());
    submission::apply(secrets, settings, registry, own.id, &own.given)
}

/// Returns the settings that are in effect on the leader, in plaintext.
pub fn current(secrets: &SecretStore) -> Settings {
    let registry = secrets.published.registry_to_keep();
    let mut settings = stored(secrets, &registry);
    apply_own_flags(secrets, &mut settings, &registry);
    settings
}

/// Returns the settings that no master has as a flag any more, but that running tasks may need.
pub fn kept(secrets: &SecretStore) -> Vec<String> {
    let settings = stored(secrets, &secrets.published.registry_to_keep());
    settings.kept().map(str::to_owned).collect()
}

/// Validates, commits and audits new values as one change; `None` restores a default. This master
/// must be the leader, and the caller must have checked the rights of the current request.
pub fn change<'a>(
    secrets: &'a SecretStore,
    principal: Option<&'a str>,
    values: &'a [(&'a str, Option<&'a str>)],
) -> BoxFuture<'a, Result<(), ChangeError>> {
    Box::pin(async move {
        let checked = values.iter().map(|(name, text)| checked(name, *text));
        let checked = checked.collect::<Result<Vec<_>, _>>()?;
        let requester = Requester::current();
        let edit = |settings: &mut Settings, registry: &Registry| {
            let (before, mut records) = (settings.clone(), Vec::new());
            for (setting, text) in &checked {
                let (name, text) = (setting.name, text.as_deref());
                if !setting.is_in(registry.revision()) {
                    return Err(ChangeError::Invalid(format!(
                        "--{name} belongs to each master until the upgrade is complete: see \
                         `caprock quorum status`"
                    )));
                }
                if settings.value(name) != text || settings.locked.contains(name) {
                    let change = describe(setting, text);
                    records.push(requester.record(principal, Kind::Setting, &change));
                }
                settings.set(name, text);
            }
            if let Some(need) = settings.new_conflict(&before, &settings::needs()) {
                return Err(ChangeError::Invalid(format!(
                    "{need}: change the other setting first, or both with `caprock settings apply`"
                )));
            }
            if settings.value(EXTRA_NAMES) != before.value(EXTRA_NAMES) {
                check_names(secrets, settings)?;
            }
            Ok(records)
        };
        commit(secrets, principal, edit).await
    })
}

fn checked(
    name: &str,
    text: Option<&str>,
) -> Result<(&'static Setting, Option<String>), ChangeError> {
    let setting = settings::find(name).ok_or_else(|| {
        ChangeError::Invalid(format!(
            "'{name}' is not a setting of the cluster: `caprock settings show --all` lists them"
        ))
    })?;
    let contents = text.map(|text| settings::contents::of_text(setting, text)?.for_command());
    let invalid = |error: anyhow::Error| ChangeError::Invalid(format!("{name}: {error:#}"));
    Ok((setting, contents.transpose().map_err(invalid)?))
}

/// A master cannot renew its certificate with an invalid name.
fn check_names(secrets: &SecretStore, settings: &Settings) -> Result<(), ChangeError> {
    let records = settings.records.iter();
    let values = records.filter_map(|(name, it)| Some((name.clone(), it.value.clone()?)));
    let own = Arc::clone(&secrets.published.settings.own().borrow());
    let checked = settings::overlaid(&own, &values.collect())
        .and_then(|config| crate::pki::names::of_master(&config, config.listen.ip()).map(drop));
    checked.map_err(|error| ChangeError::Invalid(format!("{error:#}")))
}

/// Describes a change for the audit trail, without passwords or the contents of files.
fn describe(setting: &Setting, text: Option<&str>) -> String {
    let name = setting.name;
    match text {
        None => format!("unset {name}"),
        Some(_) if setting.is_encrypted || setting.is_file => format!("set {name}"),
        Some(text) => format!("set {name} to {text}"),
    }
}

/// Lets `edit` change the current settings, and commits the result with the audit records that it
/// returns.
pub(crate) async fn commit(
    secrets: &SecretStore,
    principal: Option<&str>,
    edit: impl FnOnce(&mut Settings, &Registry) -> Result<Vec<AuditRecord>, ChangeError>,
) -> Result<(), ChangeError> {
    let _writing = secrets.keys.keyring.writing.lock().await;
    let registry = secrets.published.registry_to_keep();
    let encrypted = registry.encrypted_settings();
    let key_ids: Vec<Bytes> = encrypted.map(|(_, it)| it.key_id.clone()).collect();
    for id in &key_ids {
        match cipher::key(secrets, id).await {
            Ok(_) | Err(SecretError::KeyMissing) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let before = stored(secrets, &registry);
    let mut after = before.clone();
    let mut audit = apply_own_flags(secrets, &mut after, &registry);
    audit.extend(edit(&mut after, &registry)?);
    if after == before {
        return Ok(());
    }
    let mut next = SettingsRecord {
        version: registry.settings().version + 1,
        plain: Vec::new(),
        encrypted: after.locked.into_iter().collect(),
        founders: after.founders,
        submitters: after.submitters,
    };
    let mut sealed = Vec::new();
    for (name, record) in after.records {
        // The digest of a flag would let a reader of the log guess its passwords.
        let has_content = record.value.is_some() || !record.given.is_empty();
        if !has_content || !settings::find(&name).is_some_and(|it| it.is_encrypted) {
            next.plain.push(record);
            continue;
        }
        if before.records.get(&name) != Some(&record) {
            let key = cipher::current_key(secrets).await?;
            let plaintext = record.to_protobuf();
            sealed.push(cipher::seal(&key, &secret_name(&name), &plaintext)?);
        }
        next.encrypted.push(name);
    }
    let command = Command::ChangeSettings(ChangeSettings {
        settings: Some(next),
        sealed,
    });
    let mut entry = Entry {
        principal: principal.unwrap_or_default().to_owned(),
        audit,
        ..caprock_registry::entry(clock::now(), command)
    };
    Requester::current().stamp(&mut entry);
    Ok(crate::secrets::propose(secrets, entry).await?)
}
