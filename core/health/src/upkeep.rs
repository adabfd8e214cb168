//! The checks of the migration from Mesos, the size of the state and certificates.

use std::collections::BTreeMap;

use caprock_model::sizes;
use caprock_proto::caprock::admin::Validity;
use caprock_proto::caprock::registry::{CertificateRecord, IdentityRole, JoinTokenRecord};
use jiff::Timestamp;

use crate::Status::{Critical, Ok, Warning};
use crate::{Check, Problem};

/// The number of owners that the check of the state names.
const OWNERS_NAMED: usize = 3;
/// The number of holders of expiring certificates that are named.
const HOLDERS_NAMED: usize = 3;
/// The earliest warning about a certificate that does not renew itself.
const EXPIRY_NOTICE_MAX_MS: i64 = 14 * 86_400_000;

pub(crate) fn utc(ms: i64) -> String {
    match Timestamp::from_millisecond(ms).ok() {
        Some(time) => time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string(),
        None => format!("{ms} ms after 1970"),
    }
}

/// What remains to be done of a migration from Mesos.
#[derive(Clone, Debug, Default)]
pub struct Migration {
    pub awaits_import: bool,
    /// The addresses of the Mesos masters that still run.
    pub old_masters: Vec<String>,
    /// Whether the first of them has taken over.
    pub old_master_leads: bool,
}

impl Migration {
    pub(crate) fn check(&self) -> Option<Check> {
        let problem = match self.old_masters.first() {
            Some(first) if self.old_master_leads => {
                let message = format!(
                    "the old Mesos master {first} has taken over in ZooKeeper; stop and disable it"
                );
                Problem::new("mesos_master_leads", Critical, message).with_alarm()
            }
            Some(_) => {
                let all = self.old_masters.join(", ");
                let message = format!("old Mesos masters run at {all}; stop and disable them");
                Problem::new("mesos_masters_running", Warning, message).with_alarm()
            }
            None if self.awaits_import => {
                let message =
                    "no Mesos agent is accepted until `caprock migrate import` has completed";
                Problem::new("import_pending", Warning, message)
            }
            None => return None,
        };
        let detail = format!("{} (see `caprock migrate status`)", problem.message);
        let mut check = Check::new("migration", Ok, detail);
        check.add(problem);
        Some(check)
    }
}

/// The size of the replicated state, in bytes.
#[derive(Clone, Debug, Default)]
pub struct StateSize {
    pub used: usize,
    /// 0 if the leader's release has none.
    pub quota: usize,
    /// The owners that the caller may see, the largest first.
    pub owners: Vec<(String, usize)>,
}

impl StateSize {
    pub(crate) fn check(&self) -> Check {
        let (used, quota) = (self.used, self.quota);
        if quota == 0 {
            return Check::new("state", Ok, "the leader's release has no quota");
        }
        let [used_mb, quota_mb] = [used, quota].map(|bytes| bytes as f64 / f64::from(1 << 20));
        let percent = |bytes: usize| 100.0 * bytes as f64 / quota as f64;
        let all = percent(used);
        let detail = format!("{used_mb:.1} MB, {all:.0}% of the quota of {quota_mb:.1} MB");
        let mut check = Check::new("state", Ok, detail);
        let largest = self.owners.iter().take(OWNERS_NAMED);
        let largest = largest
            .filter(|(_, bytes)| percent(*bytes) >= 1.0)
            .map(|(name, bytes)| format!("{} {:.0}%", name.escape_debug(), percent(*bytes)));
        let largest = Vec::from_iter(largest).join(", ");
        if !largest.is_empty() {
            check.mention(&format!("largest owners: {largest}"));
        }
        // A full state has both problems, because the end of an alarm is reported as a recovery.
        // Their messages name no owner, because every user may read alarms.
        let advice = "see 'caprock client list', and kill tasks, cancel jobs or raise the quota";
        if sizes::is_nearly_full(used, quota) {
            check.mention(
                "new work of large owners may be refused: kill tasks, cancel jobs or raise \
                 --max-state-size",
            );
            let message = format!(
                "the cluster's state has reached 90% of its quota of {quota} bytes \
                 (--max-state-size), so new work of its largest owners may be refused: {advice}"
            );
            check.add(Problem::new("state_full", Critical, message).with_alarm());
        }
        if used >= quota / 2 {
            let message = format!(
                "the cluster's state has reached half of its quota of {quota} bytes \
                 (--max-state-size): {advice}"
            );
            check.add(Problem::new("state_half_full", Warning, message).with_alarm());
        }
        check
    }
}

/// A summary of the newest certificate of each process. A login is renewed only while it is in use.
#[derive(Clone, Debug, Default)]
pub struct Certificates {
    pub in_use: usize,
    /// The number of failed renewals. Processes renew at half of the lifetime, so a renewal has
    /// failed if less than a quarter is left.
    pub overdue: usize,
    first_overdue: Option<String>,
    first_end_ms: Option<i64>,
    /// The number of certificates from `--tls-cert`, and the first expiry among them.
    files: usize,
    first_file_end_ms: Option<i64>,
    /// The holders of those that expire soon, the most urgent first.
    expiring: Vec<String>,
    has_expired_file: bool,
    /// The warnings about the join tokens of templates.
    tokens: Vec<String>,
}

impl Certificates {
    /// Summarizes all certificates that the cluster has issued.
    pub fn of<'a>(all: impl IntoIterator<Item = &'a CertificateRecord>, now_ms: i64) -> Self {
        let mut newest: BTreeMap<(i32, &str), &CertificateRecord> = BTreeMap::new();
        for record in all {
            if record.revoked_ms.is_none() && record.role() != IdentityRole::Operator {
                let kept = newest.entry((record.role, &record.id)).or_insert(record);
                if record.ends_ms > kept.ends_ms {
                    *kept = record;
                }
            }
        }
        let overdue = newest.values();
        let overdue = overdue.filter(|it| (it.ends_ms - now_ms) * 4 < it.ends_ms - it.issued_ms);
        let first = overdue.clone().min_by_key(|it| it.ends_ms);
        Self {
            in_use: newest.len(),
            overdue: overdue.count(),
            first_overdue: first
                .map(|it| format!("{}/{}", it.role().as_str_name().to_lowercase(), it.id)),
            first_end_ms: newest.values().map(|it| it.ends_ms).min(),
            ..Self::default()
        }
    }

    /// Returns whether it is time to warn about a certificate that Caprock does not renew. Tools
    /// commonly renew when a third of the lifetime is left, or 30 days.
    pub fn is_expiring(validity: Validity, now_ms: i64) -> bool {
        let lifetime_ms = validity.ends_ms.saturating_sub(validity.starts_ms);
        validity.ends_ms.saturating_sub(now_ms) < EXPIRY_NOTICE_MAX_MS.min(lifetime_ms / 4)
    }

    /// Adds the certificates that processes read from `--tls-cert`, with their holders.
    #[must_use]
    pub fn with_files(self, mut files: Vec<(String, Validity)>, now_ms: i64) -> Self {
        files.sort_by_key(|(_, it)| it.ends_ms);
        let first_file_end_ms = files.first().map(|(_, it)| it.ends_ms);
        let count = files.len();
        files.retain(|(_, it)| Self::is_expiring(*it, now_ms));
        let describe = |(holder, it): (String, Validity)| format!("{holder} ({})", utc(it.ends_ms));
        Self {
            files: count,
            first_file_end_ms,
            expiring: files.into_iter().map(describe).collect(),
            has_expired_file: first_file_end_ms.is_some_and(|it| it <= now_ms),
            ..self
        }
    }

    /// Adds the join tokens, each with the time at which it stops working, or with `None` if its CA
    /// is retired.
    #[must_use]
    pub fn with_tokens<'a>(
        self,
        all: impl Iterator<Item = (&'a JoinTokenRecord, Option<i64>)>,
        now_ms: i64,
    ) -> Self {
        let warnings = all.filter_map(|(it, ends_ms)| crate::tokens::warning(it, ends_ms, now_ms));
        let tokens = warnings.collect();
        Self { tokens, ..self }
    }

    pub(crate) fn check(&self) -> Check {
        let (in_use, overdue) = (self.in_use, self.overdue);
        let detail = match self.first_end_ms.map(utc) {
            Some(first) => {
                format!("{in_use} in use, {overdue} overdue for renewal, the first expires {first}")
            }
            None if self.files > 0 => String::new(),
            None => "none issued".to_owned(),
        };
        let mut check = Check::new("certificates", Ok, detail);
        if let Some(first) = self.first_file_end_ms.map(utc) {
            let files = self.files;
            check.mention(&format!(
                "{files} from --tls-cert, the first expires {first}"
            ));
        }
        if !self.expiring.is_empty() {
            let count = self.expiring.len();
            let mut holders = self.expiring[..count.min(HOLDERS_NAMED)].join(", ");
            if count > HOLDERS_NAMED {
                holders = format!("{holders} and {} more", count - HOLDERS_NAMED);
            }
            let state = match self.has_expired_file {
                true => "expired or expiring",
                false => "expiring",
            };
            let message = format!("renew the {state} --tls-cert, or its CA, of {holders}");
            let problem = Problem::new("certificates_expiring", Warning, message);
            check.report(problem.times(count).with_alarm());
        }
        if let Some(first) = self.tokens.first() {
            let problem = Problem::new("token_expiring", Warning, first.clone());
            check.report(problem.times(self.tokens.len()).with_alarm());
        }
        if let Some(first) = &self.first_overdue {
            let message = format!("certificates overdue for renewal: {overdue}, first {first}");
            let problem = Problem::new("certificates_overdue", Warning, message);
            check.add(problem.times(overdue).with_alarm());
        }
        check
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_reported_in_the_last_quarter_of_its_life_but_at_most_two_weeks_ahead() {
        for (lifetime, left, status) in [
            (8, 2, Ok),
            (8, 1, Warning),
            (365, 14, Ok),
            (365, 13, Warning),
            (365, -1, Warning),
        ] {
            let [starts_ms, ends_ms] = [left - lifetime, left].map(|days| days * 86_400_000);
            let files = vec![("agent a".to_owned(), Validity { starts_ms, ends_ms })];
            let check = Certificates::default().with_files(files, 0).check();
            assert_eq!(check.status, status, "{check:?}");
            assert_eq!(check.detail.contains("agent a"), status == Warning);
        }
    }
}
