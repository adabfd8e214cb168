//! Brings the flags of each master to the leader: at its start, and after SIGHUP.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_master_state::audit::{Kind, Requester};
use caprock_master_state::events::Notice;
use caprock_master_state::machine::Leading;
use caprock_master_state::settings::{self, BACKUP_COMMAND, EXTRA_NAMES};
use caprock_process::clock;
use caprock_proto::caprock::registry::AuditRecord;
use caprock_proto::caprock::registry::event_details::Severity;
use caprock_proto::caprock::secrets::SubmitFlagsRequest;
use caprock_proto::caprock::secrets::secrets_client::SecretsClient;
use caprock_registry::Registry;
use caprock_registry::settings::{Effect, Flags, Settings, Submission};
use caprock_tls::{Mode, Peer};
use tonic::Status;

use super::{commit, describe, kept, stored};
use crate::keyring::ask;
use crate::secrets::SecretStore;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The pause between attempts after a warning.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The interval at which the leader checks whether tasks still need a value that has no flag.
const RELEASE_INTERVAL: Duration = Duration::from_secs(2);
/// The leader may have to share a key first.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Shorter failures are normal, such as while a new master waits for its certificate.
const WARN_AFTER: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Runs until the task is aborted.
pub(crate) async fn keep(secrets: Arc<SecretStore>) {
    let (published, store) = (&secrets.published, &secrets.store);
    let (mut own, mut leadership) = (published.settings.own(), store.leadership());
    let (mut settled, mut warn_at) = (None::<Flags>, None::<Instant>);
    let mut release_at = Instant::now();
    loop {
        if store.leads() && release_at <= Instant::now() {
            release_at = Instant::now() + RELEASE_INTERVAL;
            // Each submission releases the values that are no longer needed.
            if !kept(&secrets).is_empty() {
                settled = None;
            }
        }
        let locked = published.settings.locked().borrow().clone();
        if !locked.is_empty() && stored(&secrets, &published.registry()).locked != locked {
            published.refresh_settings();
            settled = None;
        }
        let config = Arc::clone(&own.borrow_and_update());
        let flags = shared(&config.given, &published.registry());
        let may_submit =
            leadership.borrow_and_update().leader().is_some() && store.readiness().is_ok();
        if may_submit && settled.as_ref() != Some(&flags) {
            match Box::pin(submit(&secrets, &flags)).await {
                Ok(()) => (settled, warn_at) = (Some(flags), None),
                Err(status) => {
                    let now = Instant::now();
                    if *warn_at.get_or_insert(now + WARN_AFTER) <= now {
                        let error = status.message();
                        tracing::warn!(error, "cannot submit the flags of this master");
                        warn_at = Some(now + WARNING_INTERVAL);
                    }
                }
            }
        }
        let is_stuck = warn_at.is_some_and(|at| at > Instant::now() + WARN_AFTER);
        let pause = if is_stuck {
            RETRY_INTERVAL
        } else {
            CHECK_INTERVAL
        };
        tokio::select! {
            Ok(()) = own.changed() => {}
            Ok(()) = leadership.changed() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Returns the flags without those that are not yet settings of this cluster. A leader of the
/// previous release would refuse a submission that has one.
fn shared(flags: &Flags, registry: &Registry) -> Flags {
    let mut flags = flags.clone();
    flags.retain(|name, _| settings::find(name).is_some_and(|it| it.is_in(registry.revision())));
    flags
}

/// Sends the flags to the leader, which may be this master.
async fn submit(secrets: &SecretStore, flags: &Flags) -> Result<(), Status> {
    let store = &secrets.store;
    if store.leads() {
        // Every commit begins with the leader's own flags.
        let committed = commit(secrets, None, |_, _| Ok(Vec::new())).await;
        return committed.map_err(|error| Status::unavailable(error.to_string()));
    }
    let has_passwords = flags
        .keys()
        .any(|name| settings::find(name).is_some_and(|it| it.is_encrypted));
    let awaits_certificate =
        secrets.tls.mode() != Mode::Off && secrets.tls.material().own.is_none();
    if has_passwords && awaits_certificate {
        return Err(Status::unavailable("this master has no certificate yet"));
    }
    let leader = store.current_leadership().leader().map(|it| it.member_id);
    let mut members = store.status().members.into_iter();
    let leader = members.find(|member| Some(member.id) == leader);
    let leader = leader.ok_or_else(|| Status::unavailable("there is no leader"))?;
    let request = SubmitFlagsRequest {
        member: store.id(),
        flags: flags.clone(),
    };
    let call = |channel| async move { SecretsClient::new(channel).submit_flags(request).await };
    let submitted = ask(&secrets.tls, &leader, TIMEOUT, call).await;
    submitted.map(|_: tonic::Response<_>| ())
}

/// Applies the flags of a follower. The caller has checked that the peer is a member.
pub(crate) async fn receive(
    secrets: &SecretStore,
    peer: Option<&Peer>,
    request: &SubmitFlagsRequest,
) -> Result<(), Status> {
    let (member, flags) = (request.member, &request.flags);
    if !secrets.store.leads() {
        return Err(Status::unavailable("this master is not the leader"));
    }
    let identity = peer.and_then(Peer::identity);
    let certified = identity.and_then(|it| it.id().parse::<u64>().ok());
    if !members(secrets).contains(&member) || certified.is_some_and(|id| id != member) {
        let text = format!("the sender is not member {member}");
        return Err(Status::permission_denied(text));
    }
    for (name, text) in flags {
        let setting = settings::find(name).filter(|it| it.name == name.as_str());
        let checked = setting.map(|setting| settings::contents::of_text(setting, text));
        let checked = checked.unwrap_or_else(|| Err(anyhow::anyhow!("it is not a setting")));
        checked.map_err(|error| Status::invalid_argument(format!("--{name}: {error:#}")))?;
    }
    // Within an opening, any process can pose as a member.
    let (is_certified, mut is_withheld) = (identity.is_some(), false);
    let edit = |settings: &mut Settings, registry: &Registry| {
        let command = flags.get(BACKUP_COMMAND).map(String::as_str);
        is_withheld = !is_certified
            && command.is_some_and(|it| settings.value(BACKUP_COMMAND) != Some(it))
            && settings.locked.insert(BACKUP_COMMAND.to_owned());
        let records = apply(secrets, settings, registry, member, flags);
        if is_withheld {
            settings.locked.remove(BACKUP_COMMAND);
        }
        Ok(records)
    };
    let committed = commit(secrets, None, edit).await;
    committed.map_err(|error| Status::unavailable(error.to_string()))?;
    if is_withheld {
        return Err(Status::failed_precondition(
            "--snapshot-command is accepted only over TLS, or from the leader",
        ));
    }
    Ok(())
}

fn members(secrets: &SecretStore) -> BTreeSet<u64> {
    let members = secrets.store.status().members;
    members.iter().map(|member| member.id).collect()
}

/// Returns the settings whose default could cut off an agent or a framework that has tasks.
pub fn in_use(secrets: &SecretStore, registry: &Registry) -> Vec<&'static str> {
    let mut names = registry.settings_in_use(clock::wall());
    // Such a leader already refuses the sources of the opening.
    if secrets.published.config().tls.tls == Some(Mode::Require) {
        names.retain(|name| *name != "open");
    }
    names
}

/// Applies the flags of a master, and returns the records for the audit trail and the events.
pub(super) fn apply(
    secrets: &SecretStore,
    settings: &mut Settings,
    registry: &Registry,
    member: u64,
    flags: &Flags,
) -> Vec<AuditRecord> {
    let effects = settings.submit(Submission {
        member,
        flags: &shared(flags, registry),
        members: Some(&members(secrets)),
        in_use: &in_use(secrets, registry),
        needs: &settings::needs(),
    });
    let record = |(name, effect): (String, Effect)| {
        let warn = |action: &str, text: String| {
            let notice = Notice::new("setting", action, text).severity(Severity::Warning);
            let notice = notice.with("setting", &name).with("member", &member);
            Some(notice.record(None))
        };
        match effect {
            Effect::Set | Effect::Cleared => {
                let change = describe(settings::find(&name)?, settings.value(&name));
                let text = format!("{change}, by the flags of member {member}");
                Some(Requester::current().record(None, Kind::Setting, &text))
            }
            Effect::Released => {
                let text = format!("unset {name}, which no master has and no task needs");
                Some(Requester::current().record(None, Kind::Setting, &text))
            }
            Effect::Ignored if name == EXTRA_NAMES => None,
            Effect::Ignored => warn(
                "ignored",
                format!(
                    "--{name} of member {member} differs from the cluster's setting, and has no \
                     effect: remove the flag, or run `caprock settings set {name}`"
                ),
            ),
            Effect::Refused(need) => warn(
                "refused",
                format!(
                    "the change of --{name} on member {member} has no effect, because {need}: \
                     change both with `caprock settings apply`"
                ),
            ),
            Effect::Kept => warn(
                "kept",
                format!(
                    "no master has --{name} any more, but running tasks may depend on it, so it \
                     stays in effect until they have finished"
                ),
            ),
        }
    };
    effects.into_iter().filter_map(record).collect()
}
