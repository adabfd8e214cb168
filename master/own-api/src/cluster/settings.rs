//! The JSON API behind `caprock settings`.

use std::sync::Arc;

use caprock_auth::acl::Action;
use caprock_http::problem::{self, ErrorCode};
use caprock_http::reply;
use caprock_master_access::Caller;
use caprock_master_api::headers;
use caprock_master_api::responses::settings::{
    ClusterSetting, ClusterSettings, SettingChanges, SettingSource,
};
use caprock_master_keys::secrets::SecretStore;
use caprock_master_keys::settings as store;
use caprock_master_state::settings::{self, BACKUP_COMMAND, EXTRA_NAMES, Setting, TABLE};
use caprock_master_store::Store;
use caprock_model::{format_duration, parse_duration};
use http::StatusCode;
use http::request::Parts;

use crate::api::{Answer, Body, Head, Json, NoQuery, Query, State};
use crate::jobs::JobContext;
use crate::jobs::http::not_ready;

pub(crate) async fn show(
    State(secrets): State<Arc<SecretStore>>,
    _: Query<NoQuery>,
) -> Answer<Json<ClusterSettings>> {
    Ok(Json::of(&view(&secrets)))
}

pub(crate) async fn change(
    State(secrets): State<Arc<SecretStore>>,
    State(trees): State<Arc<Store>>,
    State(master): State<Arc<JobContext>>,
    caller: Caller,
    head: Head,
    body: Body<SettingChanges>,
) -> Answer<Json<ClusterSettings>> {
    let changes = body.expecting(r#"{"settings": {"root-submissions": "false"}}"#)?;
    let values = changes.settings.iter();
    let values = Vec::from_iter(values.map(|(name, it)| (name.as_str(), it.as_deref())));
    let refuse = |status, text: String| Box::new(reply::text(status, text));
    let (current, config) = (store::current(&secrets), secrets.published.config());
    let in_use = store::in_use(&secrets, &secrets.published.registry());
    for (name, value) in &values {
        let Some(setting) = settings::find(name) else {
            continue;
        };
        let name = setting.name;
        if name == BACKUP_COMMAND && !is_administrator_without_opening(&secrets, &head) {
            let text = "An opening cannot change snapshot-command, which runs on the masters: log \
                        in as an administrator";
            return Err(refuse(StatusCode::FORBIDDEN, text.to_owned()));
        }
        let is_removal = (current.value(name)).is_some_and(|before| removes(name, before, *value));
        if is_removal && in_use.contains(&name) && !changes.force {
            let remedy = match name {
                "open" => "`caprock cluster close` names them, and --force overrides this check",
                _ => "use --force if they do not need it",
            };
            let text = format!("Agents or frameworks that have tasks may need {name}: {remedy}");
            return Err(refuse(StatusCode::CONFLICT, text));
        }
        if let Some(reason) = setting.why_cancelled(&config)
            && value.is_some()
            && !is_removal
            && !changes.force
        {
            let text = format!(
                "The setting {reason}, such as the leader: remove that flag first, or use --force"
            );
            return Err(refuse(StatusCode::CONFLICT, text));
        }
    }
    let checked = Box::pin(trees.check_settings(&values, changes.force)).await;
    checked.map_err(|error| {
        let text = format!("Cannot change the settings: {error}");
        refuse(StatusCode::CONFLICT, text)
    })?;
    // This is the last check that `force` skips, so a client may ask its user and then set it.
    if !changes.force {
        check_retention(&master, &values).await?;
    }
    let changed = store::change(&secrets, caller.principal(), &values).await;
    changed.map_err(|error| {
        let text = format!("Cannot change the settings: {error}");
        refuse(error.status(), text)
    })?;
    Ok(Json::of(&view(&secrets)))
}

/// Refuses a retention under which results would expire before the date that `job status` shows.
async fn check_retention(master: &JobContext, values: &[(&str, Option<&str>)]) -> Answer<()> {
    let current_ms = master.published.config().store.store_retention_ms;
    for (name, value) in values {
        let Some(setting) = settings::find(name).filter(|it| it.name == "store-retention") else {
            continue;
        };
        let text = value.map(str::to_owned);
        let text = text.or_else(|| settings::default_of(setting));
        // The change itself refuses an invalid value.
        let text = text.filter(|text| setting.range.is_some_and(|it| !it.excludes(text)));
        let retention = text.and_then(|text| parse_duration(&text).ok());
        let Some(retention) = retention.filter(|it| it.0.unsigned_abs() < current_ms) else {
            continue;
        };
        let early = master.jobs.early_expiry(retention).await;
        if let Some(early) = early.ok_or_else(not_ready)? {
            let noun = if early.jobs == 1 { "job" } else { "jobs" };
            let text = format!(
                "A store-retention of {} deletes the results of {} finished {noun} earlier than \
                 announced, {} of them immediately, so it needs a confirmation",
                format_duration(retention),
                early.jobs,
                early.jobs_now
            );
            let refusal = reply::text(StatusCode::CONFLICT, text);
            return Err(Box::new(problem::mark(ErrorCode::DeletesResults, refusal)));
        }
    }
    Ok(())
}

/// Returns whether a change removes a setting, or one of the networks of the wide opening.
fn removes(name: &str, before: &str, after: Option<&str>) -> bool {
    after.is_none_or(|after| {
        let is_kept = |old: &str| after.split(',').any(|new| new.trim() == old.trim());
        name == "open" && !before.split(',').all(is_kept)
    })
}

/// Returns whether the sender could change the settings from any source.
fn is_administrator_without_opening(secrets: &SecretStore, parts: &Parts) -> bool {
    let access = &secrets.access;
    let is_administrator = |name: String| {
        caprock_tls::is_master_principal(&name)
            || (access.acls.common()).allows(Action::ManageTokens, Some(&name), None)
    };
    !headers::is_open(parts) || (access.authenticator.identify(parts)).is_some_and(is_administrator)
}

fn view(secrets: &SecretStore) -> ClusterSettings {
    let current = store::current(secrets);
    let (members, config) = (secrets.store.status().members, secrets.published.config());
    let mut conflicts = settings::needs();
    conflicts.retain(|it| it.is_unmet_by(&current));
    let row = |setting: &Setting| {
        let (name, value) = (setting.name, current.value(setting.name));
        let source = match current.records.get(name) {
            _ if current.locked.contains(name) => SettingSource::Unreadable,
            Some(record) if value.is_some() && record.by_command => SettingSource::Command,
            _ if value.is_some() => SettingSource::Flag,
            _ => SettingSource::Default,
        };
        let mut overridden_members = current.overridden(name);
        overridden_members
            .retain(|id| name != EXTRA_NAMES && members.iter().any(|it| it.id == *id));
        let conflict = conflicts.iter().find(|it| it.setting == name);
        let warning = conflict.map(ToString::to_string);
        let warning = warning.or_else(|| setting.warning(value?, &config));
        let value = value.map(str::to_owned);
        let value = value.or_else(|| settings::default_of(setting));
        ClusterSetting {
            name: name.to_owned(),
            value: value.filter(|_| !setting.is_encrypted),
            source,
            encrypted: setting.is_encrypted,
            overridden_members,
            range: setting.range.map(|it| it.to_string()),
            warning,
        }
    };
    ClusterSettings {
        settings: TABLE.iter().map(row).collect(),
        replicated: true,
    }
}
