//! `caprock status`: whether the cluster is healthy, on one screen and in the exit status.

use std::collections::BTreeMap;
use std::process::ExitCode;

use caprock_client::{Admin, ClientError, Operator};
use caprock_jobs::view::{State as JobState, Summary};
use caprock_master::OwnerLoad;
use caprock_model::sizes;
use caprock_proto::caprock::admin::{Member, QuorumStatusResponse};
use caprock_proto::caprock::identity::ListCertificatesRequest;
use caprock_proto::caprock::registry::{CertificateRecord, IdentityRole};
use caprock_proto::mesos::v1::master::{Call, call};
use serde::Serialize;

use super::agents::{Problems, state};
use super::lookup::{self, AgentState};
use super::retry::with_retries;
use crate::cli::{QueryFlags, Target};
use crate::output::{self, Format, Row, number};
use crate::teams::Listing;
use crate::{block_on, connection, operator};

/// A voter that the leader has not heard from for this long counts as down.
const CONTACT_MAX_MS: u64 = 5_000;
/// Jobs that failed longer ago are no longer reported.
const RECENT_MS: i64 = 60 * 60 * 1000;
/// Certificates are renewed at half of their lifetime. With less than this share left, the
/// renewal has failed.
const LIFETIME_LEFT_MIN: f64 = 0.25;

/// The result of a check. The values are the exit statuses of a monitoring plugin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Health {
    /// The feature is not configured, which does not affect the exit status.
    Off = -1,
    Ok = 0,
    Warning = 1,
    Critical = 2,
    Unknown = 3,
}

#[derive(Debug, Serialize)]
struct Check {
    name: &'static str,
    status: Health,
    detail: String,
}

impl Row for Check {
    const TITLES: &'static [&'static str] = &["CHECK", "STATUS", "DETAIL"];

    fn cells(&self) -> Vec<String> {
        let status = format!("{:?}", self.status).to_lowercase();
        vec![self.name.to_owned(), status, self.detail.clone()]
    }
}

type Finding = (Health, String);

fn check(name: &'static str, finding: anyhow::Result<Finding>) -> Check {
    let (status, detail) = finding.unwrap_or_else(|error| {
        let error = connection::explain(error);
        (Health::Unknown, format!("{error:#}"))
    });
    Check {
        name,
        status,
        detail,
    }
}

fn warn_if(has_problem: bool) -> Health {
    match has_problem {
        true => Health::Warning,
        false => Health::Ok,
    }
}

pub fn run(flags: &QueryFlags) -> anyhow::Result<ExitCode> {
    let target = &flags.target;
    let mut checks = vec![check("quorum", block_on(quorum(target))?)];
    if checks[0].status <= Health::Warning {
        block_on(Box::pin(workload(&lookup::operator(target), &mut checks)))?;
        checks.push(check("certificates", certificates(target)));
    }
    // A check that this user is not allowed to run does not affect the cluster's health, unless it
    // is the first check.
    let known = checks.iter().filter(|it| it.status != Health::Unknown);
    let worst = known.map(|check| check.status).max();
    let status = worst.unwrap_or(Health::Unknown);
    match flags.output {
        Format::Json => output::print_one(&serde_json::json!({"status": status, "checks": checks})),
        Format::Table => output::print(Format::Table, &checks, "checks"),
    }?;
    Ok(ExitCode::from(status as u8))
}

async fn quorum(target: &Target) -> anyhow::Result<Finding> {
    let admin = Admin::new(target.masters.clone());
    let of_leader = with_retries(target, async || {
        let address = admin.leader_address().await?;
        let status = admin.status(&address).await?;
        let not_serving = ClientError::Unreachable {
            tried: address,
            last: "the leader has lost its quorum".to_owned(),
        };
        status.serving.then_some(status).ok_or(not_serving)
    });
    match of_leader.await {
        Ok(status) => Ok(judge_quorum(&status)),
        Err(error) if error.access_problem().is_some() => Err(error.into()),
        Err(error) => Ok((Health::Critical, format!("no leader found: {error}"))),
    }
}

fn judge_quorum(leader: &QuorumStatusResponse) -> Finding {
    let own = leader.member.as_ref().map_or(0, |member| member.member_id);
    let voters = leader.members.iter().filter(|member| member.voter);
    let count = voters.clone().count();
    let is_recent = |contact_ms: u64| contact_ms <= CONTACT_MAX_MS;
    let up = voters
        .filter(|member| member.member_id == own || member.last_contact_ms.is_some_and(is_recent))
        .filter(|member| !is_stalled(member))
        .count();
    let tolerance = up.saturating_sub(count / 2 + 1);
    let mut detail =
        format!("{up} of {count} voters up, member {own} leads, failure tolerance {tolerance}");
    let mut health = warn_if(up < count);
    for member in &leader.members {
        if is_stalled(member) && member.voter {
            detail += &format!("; member {} stores no entries", member.member_id);
        }
        if member.state_differs {
            detail += &format!("; the state of member {} differs", member.member_id);
            health = Health::Critical;
        }
    }
    if leader.unreadable_secrets > 0 {
        detail += &format!(
            "; {}",
            super::secret::unreadable(&leader.unreadable_secrets)
        );
        health = health.max(Health::Warning);
    }
    (health, detail)
}

fn is_stalled(member: &Member) -> bool {
    (member.replication.as_ref()).is_some_and(|it| it.state == "stalled")
}

/// Downgrades a good result that rests on a list from which the ACLs have removed something.
fn of_visible_jobs((health, detail): Finding) -> Finding {
    let health = match health {
        Health::Ok => Health::Unknown,
        problem => problem,
    };
    (health, format!("only the jobs that you may see: {detail}"))
}

async fn workload(operator: &Operator, checks: &mut Vec<Check>) {
    // An older master does not report whether it hides anything.
    let listing = Listing::fetch(operator).await;
    let hides_roles = matches!(&listing, Ok(Some(it)) if !it.sees_all_roles);
    let hides_tasks = listing.map(|it| it.is_some_and(|it| !it.sees_all_tasks));
    match lookup::agents(operator).await {
        Ok(all) => {
            checks.push(check("agents", agents(operator, &all).await));
            checks.push(check("capacity", Ok((Health::Ok, capacity(&all)))));
        }
        Err(error) => checks.push(check("agents", Err(error.into()))),
    }
    if hides_roles {
        let detail = "the check of the agents covers only the volumes of your roles".to_owned();
        checks.push(check("volumes", Ok((Health::Unknown, detail))));
    }
    let jobs = match hides_tasks {
        Ok(true) => jobs(operator).await.map(of_visible_jobs),
        Ok(false) => jobs(operator).await,
        Err(error) => Err(error),
    };
    checks.push(check("jobs", jobs));
    checks.push(check("backup", backup(operator).await));
    // The previous check has reported it if the metrics cannot be read.
    let migration = metrics(operator).await.ok().and_then(super::migrate::judge);
    checks.extend(migration.map(|finding| check("migration", Ok(finding))));
    checks.push(check("state", state_size(operator).await));
}

/// Fetches the leader's metrics and returns a lookup in which a missing metric is 0.
async fn metrics(operator: &Operator) -> anyhow::Result<impl Fn(&str) -> usize + use<>> {
    let call = Call {
        r#type: Some(call::Type::GetMetrics.into()),
        get_metrics: Some(call::GetMetrics::default()),
        ..Call::default()
    };
    let metrics = operator.call(call).await?.get_metrics;
    let metrics = metrics.unwrap_or_default().metrics;
    Ok(move |name: &str| {
        let metric = metrics.iter().find(|metric| metric.name == name);
        metric.map_or(0, |metric| metric.value() as usize)
    })
}

async fn state_size(operator: &Operator) -> anyhow::Result<Finding> {
    let metric = metrics(operator).await?;
    let [used, quota] = ["size", "quota"].map(|it| metric(&format!("caprock/state/{it}_bytes")));
    // The verdict does not depend on the owners, which the caller may not be allowed to see.
    let rows = super::clients::fetch(operator).await.unwrap_or_default();
    let owners = Vec::from_iter(rows.into_iter().filter_map(|row| row.owner));
    Ok(judge_state(used, quota, &owners))
}

fn judge_state(used: usize, quota: usize, owners: &[OwnerLoad]) -> Finding {
    if quota == 0 {
        return (Health::Ok, "the leader's release has no quota".to_owned());
    }
    let [used_mb, quota_mb] = [used, quota].map(|bytes| bytes as f64 / f64::from(1 << 20));
    let percent = |bytes: usize| 100.0 * bytes as f64 / quota as f64;
    let all = percent(used);
    let mut parts = vec![format!(
        "{used_mb:.1} MB, {all:.0}% of the quota of {quota_mb:.1} MB"
    )];
    let largest = owners
        .iter()
        .take(3)
        .map(|it| (it, percent(it.state_bytes)));
    let largest = largest.filter(|(_, percent)| *percent >= 1.0);
    let largest = largest.map(|(it, percent)| format!("{} {percent:.0}%", it.name.escape_debug()));
    let largest = Vec::from_iter(largest).join(", ");
    parts.extend((!largest.is_empty()).then(|| format!("largest owners: {largest}")));
    let mut health = warn_if(used >= quota / 2);
    if sizes::is_nearly_full(used, quota) {
        health = Health::Critical;
        let advice = "kill tasks, cancel jobs or raise --max-state-size";
        parts.push(format!("new work of large owners may be refused: {advice}"));
    }
    (health, parts.join("; "))
}

async fn backup(operator: &Operator) -> anyhow::Result<Finding> {
    let metric = metrics(operator).await?;
    let [last_ms, interval_ms] = ["last_success_secs", "interval_secs"]
        .map(|name| metric(&format!("caprock/snapshots/{name}")) as i64 * 1000);
    Ok(judge_backup(last_ms, interval_ms, output::now_ms()))
}

fn judge_backup(last_ms: i64, interval_ms: i64, now_ms: i64) -> Finding {
    let detail = match (interval_ms, last_ms) {
        (0, _) => {
            let detail = "no backup is configured: set --snapshot-dir on the masters";
            return (Health::Off, detail.to_owned());
        }
        (_, 0) => "no scheduled snapshot has been written".to_owned(),
        _ => format!("last scheduled snapshot {}", output::utc(last_ms)),
    };
    (warn_if(now_ms - last_ms > 2 * interval_ms), detail)
}

async fn agents(operator: &Operator, agents: &[AgentState]) -> anyhow::Result<Finding> {
    let metric = metrics(operator).await?;
    let problems = Problems::fetch(operator).await?;
    let mut counts = BTreeMap::from([("active", 0)]);
    for agent in agents {
        *counts.entry(state(agent, &problems)).or_default() += 1;
    }
    let unreachable = metric("master/slaves_unreachable");
    counts.extend((unreachable > 0).then_some(("unreachable", unreachable)));
    let parts = counts.iter().map(|(state, n)| format!("{n} {state}"));
    let mut detail = parts.collect::<Vec<_>>().join(", ");
    let mut all = problems.0.values();
    if let Some((agent, first)) = all.find_map(|it| Some((it, it.conditions.first()?))) {
        detail += &format!("; {}: {}", agent.hostname, first.message);
    }
    let unclaimed = problems.0.values().map(|it| it.unclaimed_volumes.len());
    if let count @ 1.. = unclaimed.sum::<usize>() {
        detail += &format!("; {count} unclaimed volume(s): see `caprock volume list`");
    }
    let unusable = problems.unusable_volumes().next();
    if let Some((agent, volume)) = unusable {
        let (id, hostname) = (&volume.id, &agent.hostname);
        detail += &format!("; volume '{id}' on {hostname} is unusable: see `caprock volume list`");
    }
    if metric("caprock/alarm_agents_missing") > 0 {
        let detail = format!("{detail}; many agents went missing at the same time");
        return Ok((Health::Critical, detail));
    }
    let is_missing = counts.contains_key("inactive") || unreachable > 0;
    let is_short = is_missing || counts.contains_key("unhealthy") || counts["active"] == 0;
    let is_short = is_short || unusable.is_some();
    Ok((warn_if(is_short), detail))
}

fn capacity(agents: &[AgentState]) -> String {
    let part = |name: &str| {
        let (mut allocated, mut borrowed, mut total) = (0.0, 0.0, 0.0);
        for agent in agents {
            for (sum, resources, is_revocable) in [
                (&mut allocated, &agent.allocated_resources, false),
                (&mut borrowed, &agent.allocated_resources, true),
                (&mut total, &agent.total_resources, false),
            ] {
                let named = resources.iter().filter(|resource| resource.name == name);
                *sum += named
                    .filter(|it| it.revocable.is_some() == is_revocable)
                    .filter_map(|it| Some(it.scalar.as_ref()?.value))
                    .sum::<f64>();
            }
        }
        let text = format!("{name} {} of {}", number(allocated), number(total));
        match borrowed > 0.0 {
            true => format!("{text} (and {} revocable)", number(borrowed)),
            false => text,
        }
    };
    format!(
        "allocated: {}",
        ["cpus", "mem", "disk"].map(part).join(", ")
    )
}

async fn jobs(operator: &Operator) -> anyhow::Result<Finding> {
    let jobs: Vec<Summary> = serde_json::from_slice(&operator.get_path("/jobs?all").await?)?;
    let count = |state| jobs.iter().filter(|job| job.state == state).count();
    let (running, queued) = (count(JobState::Running), count(JobState::Queued));
    let since = output::now_ms() - RECENT_MS;
    let failed = jobs.iter().filter(|job| {
        job.state == JobState::Failed && job.ended_at.is_some_and(|ended| ended.0 >= since)
    });
    let failed = failed.count();
    let degraded: Vec<String> = jobs
        .iter()
        .filter(|job| job.kind == "service" && !job.state.is_finished() && job.tasks.waiting > 0)
        .map(super::job::name_of)
        .collect();
    let mut detail =
        format!("{running} running, {queued} queued, {failed} failed in the last hour");
    if !degraded.is_empty() {
        detail += &format!("; services with missing instances: {}", degraded.join(", "));
    }
    Ok((warn_if(failed > 0 || !degraded.is_empty()), detail))
}

fn certificates(target: &Target) -> anyhow::Result<Finding> {
    let request = ListCertificatesRequest {};
    let listed = operator::ask(target, &request, |mut client, request| async move {
        client.list_certificates(request).await
    })?;
    Ok(judge_certificates(&listed.certificates, output::now_ms()))
}

/// Checks the newest certificate of each process. Operators renew theirs by logging in.
fn judge_certificates(all: &[CertificateRecord], now_ms: i64) -> Finding {
    let mut newest: BTreeMap<(i32, &str), &CertificateRecord> = BTreeMap::new();
    let is_of_process = |it: &&CertificateRecord| it.role() != IdentityRole::Operator;
    let valid = all.iter().filter(|it| it.revoked_ms.is_none());
    for record in valid.filter(is_of_process) {
        let kept = newest.entry((record.role, &record.id)).or_insert(record);
        if record.ends_ms > kept.ends_ms {
            *kept = record;
        }
    }
    let overdue = newest.values().filter(|it| {
        ((it.ends_ms - now_ms) as f64) < (it.ends_ms - it.issued_ms) as f64 * LIFETIME_LEFT_MIN
    });
    let overdue = overdue.count();
    let detail = match newest.values().map(|record| record.ends_ms).min() {
        Some(first) => format!(
            "{} in use, {overdue} overdue for renewal, the first expires {}",
            newest.len(),
            output::utc(first)
        ),
        None => "none issued".to_owned(),
    };
    (warn_if(overdue > 0), detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_is_overdue_after_two_intervals() {
        let health = |last_ms, interval_ms| judge_backup(last_ms, interval_ms, 1_000).0;
        assert_eq!([health(0, 0), health(800, 100)], [Health::Off, Health::Ok]);
        assert_eq!([health(0, 100), health(799, 100)], [Health::Warning; 2]);
    }

    #[test]
    fn state_warns_from_half_of_the_quota_and_is_critical_near_it() {
        let health = |used, quota| judge_state(used, quota, &[]).0;
        assert_eq!([health(49, 100), health(0, 0)], [Health::Ok; 2]);
        assert_eq!([health(50, 100), health(89, 100)], [Health::Warning; 2]);
        assert_eq!(health(90, 100), Health::Critical);
    }

    #[test]
    fn only_a_certificate_without_a_successor_is_overdue() {
        let record = |issued_ms| CertificateRecord {
            role: IdentityRole::Agent.into(),
            id: "a".to_owned(),
            issued_ms,
            ends_ms: issued_ms + 100,
            ..CertificateRecord::default()
        };
        assert_eq!(judge_certificates(&[record(0)], 60).0, Health::Ok);
        assert_eq!(judge_certificates(&[record(0)], 80).0, Health::Warning);
        let renewed = [record(50), record(0)];
        assert_eq!(judge_certificates(&renewed, 80).0, Health::Ok);
    }
}
