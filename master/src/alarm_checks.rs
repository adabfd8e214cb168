//! The leader checks all parts of the cluster every second, and records problems as alarms.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_leader::LeaderView;
use caprock_model::Millis;
use caprock_process::metrics::Values;
use caprock_process::{clock, pauses};
use caprock_proto::caprock::registry::event_details::Severity;
use caprock_proto::caprock::registry::{CertificateRecord, IdentityRole};
use caprock_raft_store::{Finding, ReplicationState};
use caprock_registry::{EVENTS_REVISION, Registry};

use crate::backups::Backups;
use crate::config::MasterConfig;
use crate::consistency::{self, Verdicts};
use crate::events::alarms::{Alarms, Problems, STATE_DIFFERS};
use crate::events::{agent_conditions, notice};
use crate::jobs::JobsHandle;
use crate::machine::RegistryStore;
use crate::member::MemberInfo;
use crate::mesos_agents::takeover::Takeover;
use crate::published::Published;
use crate::secrets::SecretStore;
use crate::state_size;

const TICK: Duration = Duration::from_secs(1);
/// The time without a response after which a member counts as down.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// How long a damaged snapshot is reported, although it is replaced immediately.
const DAMAGE_ALARM: Duration = Duration::from_secs(3_600);
/// The interval between certificate checks. Reading all certificates is too slow for every check.
const CERTIFICATES_INTERVAL: Duration = Duration::from_secs(30);

/// The parts that the leader checks.
#[derive(Debug)]
pub(crate) struct AlarmChecks {
    pub config: Arc<MasterConfig>,
    pub member: MemberInfo,
    pub started_at: Millis,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub jobs: JobsHandle,
    pub backups: Arc<Backups>,
    pub secrets: Arc<SecretStore>,
    pub takeover: Arc<Takeover>,
    pub verdicts: Arc<Verdicts>,
}

/// Runs until it is dropped.
pub(crate) async fn run(checks: Arc<AlarmChecks>) {
    let mut leadership = checks.store.leadership();
    loop {
        let leading = leadership.wait_for(|now| now.leading_term().is_some());
        let Ok(Some(own)) = leading.await.map(|now| now.own()) else {
            return;
        };
        let deposed = async {
            leadership
                .wait_for(|now| now.own() != Some(own))
                .await
                .is_ok()
        };
        tokio::select! {
            () = lead(&checks, own.0) => {}
            _ = deposed => {}
        }
    }
}

async fn lead(checks: &AlarmChecks, term: u64) {
    // After this delay, every running member has responded to this leader.
    tokio::time::sleep(SILENCE_MAX).await;
    let mut alarms = Alarms::recorded(&checks.published.registry_to_keep());
    let (mut certificates, mut certificates_due) = (Problems::new(), Instant::now());
    loop {
        tokio::time::sleep(TICK).await;
        // Older members do not keep the names of alarms.
        if checks.store.common_revision() < EVENTS_REVISION {
            continue;
        }
        if Instant::now() >= certificates_due {
            certificates_due = Instant::now() + CERTIFICATES_INTERVAL;
            certificates = of_certificates(&checks.published.registry_to_keep(), clock::wall().0);
        }
        let mut problems = of_members(checks);
        problems.extend(of_leader(checks));
        let used = checks.published.registry().state_bytes();
        problems.extend(state_size::problems(
            used,
            checks.config.sizes.max_state_size,
        ));
        problems.extend(of_digests(checks, term, &alarms));
        problems.extend(certificates.clone());
        let (registry, view) = (checks.published.registry_to_keep(), checks.published.view());
        problems.extend(agent_conditions::problems(&registry, &view, &alarms.raised));
        let ping_timeout = Duration::from_millis(checks.config.agent_ping_timeout_ms);
        problems.extend(of_mass_loss(
            &view,
            &alarms.raised,
            ping_timeout,
            pauses::running(),
        ));
        let notices = alarms.check(&registry, &problems);
        drop((registry, view));
        if notices.is_empty() {
            continue;
        }
        let records = notices.into_iter().map(|it| it.record(None)).collect();
        if let Err(error) = notice::write(&checks.store, term, records).await {
            tracing::warn!(%error, "cannot record an alarm");
        }
        alarms.raised = Alarms::recorded(&checks.published.registry_to_keep()).raised;
    }
}

fn of_members(checks: &AlarmChecks) -> Problems {
    let contacts = checks.store.contacts();
    let is_up =
        |id| id == checks.member.id || contacts.get(&id).is_some_and(|ago| *ago <= SILENCE_MAX);
    let mut problems = Problems::new();
    let members = checks.store.status().members;
    let is_voter = |id| members.iter().any(|member| member.id == id && member.voter);
    for member in &members {
        if member.voter && !is_up(member.id) {
            let mut message = format!("member {} ({}) is down", member.id, member.address);
            let mut severity = Severity::Warning;
            if checks.store.failure_tolerance() == Some(0) {
                message += ", and one more failure would lose the quorum";
                severity = Severity::Error;
            }
            problems.insert(format!("member_down/{}", member.id), (severity, message));
        }
    }
    for (id, report) in checks.store.replication() {
        let (name, severity) = match report.state {
            ReplicationState::CatchingUp | ReplicationState::Snapshot => ("behind", Severity::Info),
            ReplicationState::Stalled => ("stalled", Severity::Warning),
            // A learner is not covered by `member_down`.
            ReplicationState::Unreachable if !is_voter(id) => ("stalled", Severity::Warning),
            ReplicationState::Current | ReplicationState::Unreachable => continue,
        };
        let message = format!("member {id} {report}");
        problems.insert(format!("member_{name}/{id}"), (severity, message));
    }
    problems
}

/// Reports a mass loss of agents. The previous leader's alarm lasts until this one has counted the
/// missing agents, which it does one ping timeout after the last has had its turn to attach.
fn of_mass_loss(
    view: &LeaderView,
    raised: &BTreeMap<String, String>,
    ping_timeout: Duration,
    now: Millis,
) -> Option<(String, (Severity, String))> {
    const NAME: &str = "agents_missing";
    let waited = Duration::from_millis(now.since(view.announced_by).0.try_into().unwrap_or(0));
    let is_unknown = view.unconfirmed_agents > 0 && waited < ping_timeout + TICK;
    let message = match view.mass_loss {
        Some(count) => format!("{count} agents went missing at the same time"),
        None => raised.get(NAME).filter(|_| is_unknown)?.clone(),
    };
    Some((NAME.to_owned(), (Severity::Error, message)))
}

/// Finds the members whose state differs. An alarm lasts until this leader has compared the member,
/// or the member is removed.
fn of_digests(checks: &AlarmChecks, term: u64, alarms: &Alarms) -> Problems {
    let mut findings = checks.verdicts.of_term(term);
    // A leader that finds its own state to differ stops before it can record the alarm.
    for (id, index) in checks.store.differing_members() {
        findings.insert(id, consistency::describe(id, index, Finding::Differs));
    }
    let problem = |id: u64| {
        let name = format!("{STATE_DIFFERS}{id}");
        let earlier = || alarms.raised.get(&name).cloned();
        let message = findings.get(&id).cloned().unwrap_or_else(earlier)?;
        Some((name, (Severity::Error, message)))
    };
    let members = checks.store.status().members.into_iter();
    members.filter_map(|member| problem(member.id)).collect()
}

fn of_leader(checks: &AlarmChecks) -> Problems {
    let mut problems = Problems::new();
    let mut add = |name: &str, severity, message| {
        problems.insert(name.to_owned(), (severity, message));
    };
    let (member, config) = (checks.member.id, &checks.config);
    let rivals = crate::mesos_agents::takeover::rivals(&checks.takeover, &checks.published);
    if let Some(first) = rivals.addresses.first().filter(|_| rivals.leads) {
        let message = format!("the old Mesos master {first} has taken over in ZooKeeper");
        add("mesos_master_leads", Severity::Error, message);
    } else if !rivals.addresses.is_empty() {
        let message = format!("old Mesos masters run at {}", rivals.addresses.join(", "));
        add("mesos_masters_running", Severity::Warning, message);
    }
    let unreadable = crate::secrets::count_unreadable(&checks.secrets);
    if unreadable > 0 {
        let advice = crate::secrets::UNREADABLE_ADVICE;
        let message = format!("secrets that cannot be decrypted: {unreadable}; {advice}");
        add("secrets_unreadable", Severity::Error, message);
    }
    let fsync_ms = checks.store.fsync_p99().as_millis();
    if config.leader_max_fsync_ms > 0 && fsync_ms > config.leader_max_fsync_ms.into() {
        let message = format!("the disk of leader {member} is slow: fsync takes {fsync_ms} ms");
        add("slow_disk", Severity::Warning, message);
    }
    if let Some((found, error)) = checks.store.snapshot_damage()
        && found.elapsed() < DAMAGE_ALARM
    {
        let message = format!(
            "the stored snapshot of member {member} was damaged, so it writes a new one from \
             memory; check its disk: {error}"
        );
        add("snapshot_damaged", Severity::Error, message);
    }
    let mut values = Values::default();
    checks.jobs.gauges(&mut values);
    checks.backups.gauges(&config.backups, &mut values);
    let value = |name: &str| values.named.get(name).copied().unwrap_or_default();
    if config.job_runner && value("caprock/jobs/runner_disabled") > 0.0 {
        let message = format!("the job runner has crashed: see the log of member {member}");
        add("job_runner_down", Severity::Error, message);
    }
    let interval = value("caprock/snapshots/interval_secs");
    let since_saved = clock::wall().seconds_f64() - value("caprock/snapshots/last_success_secs");
    let since_started = clock::now().seconds_f64() - checks.started_at.seconds_f64();
    if interval > 0.0 && since_saved.min(since_started) > 2.0 * interval {
        let message = format!("member {member} has written no snapshot for two intervals");
        add("snapshots_overdue", Severity::Warning, message);
    }
    problems
}

/// Finds overdue certificates. Processes renew at half of the lifetime, so a renewal has failed if
/// only a quarter is left.
fn of_certificates(registry: &Registry, now_ms: i64) -> Problems {
    let mut newest: BTreeMap<(i32, &str), &CertificateRecord> = BTreeMap::new();
    for record in registry.pki().certificates() {
        if record.revoked_ms.is_none() && record.role() != IdentityRole::Operator {
            let kept = newest.entry((record.role, &record.id)).or_insert(record);
            if record.ends_ms > kept.ends_ms {
                *kept = record;
            }
        }
    }
    let is_overdue =
        |it: &&&CertificateRecord| (it.ends_ms - now_ms) * 4 < it.ends_ms - it.issued_ms;
    let overdue: Vec<_> = newest.values().filter(is_overdue).collect();
    let first = overdue.iter().min_by_key(|it| it.ends_ms).map(|first| {
        let role = first.role().as_str_name().to_lowercase();
        let (count, id) = (overdue.len(), &first.id);
        let message = format!("certificates overdue for renewal: {count}, first {role}/{id}");
        (
            "certificates_overdue".to_owned(),
            (Severity::Warning, message),
        )
    });
    first.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_of_the_previous_leader_lasts_until_the_agents_are_counted() {
        let none = BTreeMap::new();
        let raised = BTreeMap::from([("agents_missing".to_owned(), "6 agents".to_owned())]);
        let is_raised = |unconfirmed_agents, raised, now| {
            let view = LeaderView {
                announced_by: Millis(25_000),
                unconfirmed_agents,
                ..LeaderView::default()
            };
            of_mass_loss(&view, raised, Duration::from_secs(15), Millis(now)).is_some()
        };
        assert!(is_raised(6, &raised, 6_000));
        assert!(is_raised(6, &raised, 40_000));
        assert!(!is_raised(6, &raised, 41_000));
        assert!(!is_raised(0, &raised, 6_000));
        assert!(!is_raised(6, &none, 6_000));
    }
}
