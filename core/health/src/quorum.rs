//! The check of the masters.

use std::collections::BTreeMap;

use caprock_proto::caprock::admin::{Member, MemberIntent, QuorumStatusResponse};
use caprock_quorum::ReplicationState::{self, CatchingUp, Current, Snapshot, Stalled, Unreachable};

use crate::Status::{Critical, Ok, Unknown, Warning};
use crate::{Check, Problem, seats};

/// What to do about secrets whose key is missing.
pub const UNREADABLE_SECRETS_ADVICE: &str = "if --unlock-key-file has changed, give the masters \
    the old key in --previous-unlock-key-file; otherwise set these secrets again";

/// What to do about a voter that has never joined. A majority of empty masters forms a new cluster,
/// so the one that kept its disk looks like the odd one out.
pub const NEVER_JOINED_ADVICE: &str = "has never joined this cluster. If the other masters were \
    reinstalled, its directory may be the only copy of the real cluster: inspect it with `caprock \
    quorum recover --data-dir DIR` before you replace or wipe it";

/// A voter that has not answered the leader for this long counts as down.
const SILENCE_MAX_MS: u64 = 5_000;

/// What one member knows about itself and the others.
#[derive(Clone, Debug, Default)]
pub struct Quorum {
    pub own: QuorumStatusResponse,
    /// Whether the member knows of no leader that has a majority.
    pub is_leaderless: bool,
    /// The members whose state differs, each with a description.
    pub differing: BTreeMap<u64, String>,
    /// Whether certificates are in use, and the member cannot open the CA that renews them.
    pub lacks_ca_key: bool,
    /// The member's `--leader-max-fsync`, or 0 for no limit.
    pub fsync_max_ms: u64,
    /// Why the member has recently found its stored snapshot damaged.
    pub snapshot_damage: Option<String>,
}

impl Quorum {
    pub(crate) fn check(&self) -> Check {
        let (own, id) = (&self.own, self.own_id());
        let not_ready = own.not_ready.as_deref().filter(|it| !it.is_empty());
        let mut check = match own.serving {
            true => self.check_as_leader(),
            false => Check::new("quorum", Unknown, ""),
        };
        match not_ready {
            Some(reason) if self.is_leaderless => {
                let message = format!(
                    "no leader found: member {id} reports '{reason}'; running tasks continue, but \
                     nothing new starts (see `caprock quorum status`)"
                );
                check.report(Problem::new("no_leader", Critical, message));
            }
            Some(reason) => {
                let message = format!("member {id} is not ready: {reason}");
                check.report(Problem::new("member_not_ready", Warning, message).about(id));
            }
            None if own.serving => {}
            None => check.mention(&format!(
                "member {id} follows, so it knows only its own state"
            )),
        }
        if own.other_epoch != 0 {
            let message = format!(
                "masters or agents follow epoch {}, but member {id} is in epoch {}; stop the \
                 masters of the epoch that should end, and run `caprock quorum recover` if agents \
                 reject the remaining ones",
                own.other_epoch, own.epoch
            );
            check.report(Problem::new("other_epoch", Critical, message).with_alarm());
        }
        self.check_storage(&mut check);
        check
    }

    fn own_id(&self) -> u64 {
        self.own.member.as_ref().map_or(0, |it| it.member_id)
    }

    fn answers(&self, member: &Member) -> bool {
        let silence = member.last_contact_ms;
        member.member_id == self.own_id() || silence.is_some_and(|ms| ms <= SILENCE_MAX_MS)
    }

    /// Returns whether a member has this address, and responds.
    pub(crate) fn is_up_at(&self, address: &str) -> bool {
        let mut members = self.own.members.iter();
        members.any(|it| it.address == address && self.answers(it))
    }

    fn check_as_leader(&self) -> Check {
        let members = &self.own.members;
        let voters = members.iter().filter(|member| member.voter);
        let count = voters.clone().count();
        let is_stalled = |it: &Member| matches!(replication(it), Some((Stalled, _)));
        let up = voters
            .filter(|it| self.answers(it) && !is_stalled(it))
            .count();
        let tolerance = self.own.failure_tolerance.unwrap_or(0);
        let detail = format!(
            "{up} of {count} voters up, member {} leads, failure tolerance {tolerance}",
            self.own_id()
        );
        let mut check = Check::new("quorum", Ok, detail);
        for member in members {
            self.check_member(member, tolerance, &mut check);
        }
        seats::check(members, &mut check);
        // In the middle of a takeover, there is one voter fewer than intended.
        let is_intended = |it: &&Member| {
            seats::is_displaced(it) || (it.voter && it.intent() != MemberIntent::Spare)
        };
        let count = count.max(members.iter().filter(is_intended).count());
        // One or two voters never tolerate a failure. A voter that lags for a moment is no problem.
        if tolerance == 0 && count > 2 {
            let status = if up < count { Warning } else { Ok };
            let mut message = "the cluster stops if one more master fails".to_owned();
            if let Some(advice) = seats::advise_takeover(members) {
                message += &format!("; {advice}");
            }
            check.add(Problem::new("no_failure_tolerance", status, message));
        }
        for (id, finding) in &self.differing {
            check.mention(&format!("the state of member {id} differs"));
            let problem = Problem::new("state_differs", Critical, finding);
            check.add(problem.about(*id).with_alarm());
        }
        // If another member has the key, the leader is reported like any member that lacks it.
        let is_own = |it: &&Member| it.member_id == self.own_id();
        if self.lacks_ca_key
            && members
                .iter()
                .filter(is_own)
                .all(|it| it.missing_key.is_empty())
        {
            let message = "no running master has the unlock key of the CA, so certificates cannot \
                be issued or renewed; start the masters with the right --unlock-key-file or, if \
                the key is lost, run `caprock cert rotate-ca`";
            check.report(Problem::new("ca_locked", Warning, message).with_urgent_alarm(true));
        }
        if let count @ 1.. = self.own.unreadable_secrets {
            let message =
                format!("secrets that cannot be decrypted: {count}; {UNREADABLE_SECRETS_ADVICE}");
            let problem = Problem::new("secrets_unreadable", Warning, message);
            check.report(problem.times(count as usize).with_urgent_alarm(true));
        }
        check
    }

    fn check_member(&self, member: &Member, tolerance: u32, check: &mut Check) {
        let id = member.member_id;
        let is_relied_on =
            member.voter || matches!(member.intent(), MemberIntent::Voter | MemberIntent::Spare);
        if is_relied_on && !self.answers(member) {
            let mut message = format!("member {id} ({}) is down", member.address);
            if tolerance == 0 {
                message += ", and one more failure would lose the quorum";
            }
            if member.never_joined {
                message += &format!("; it {NEVER_JOINED_ADVICE}");
            }
            let problem = Problem::new("member_down", Warning, message);
            check.report(problem.about(id).with_urgent_alarm(tolerance == 0));
        }
        if !member.missing_key.is_empty() {
            let message = format!("member {id} {}", member.missing_key);
            let problem = Problem::new("member_lacks_key", Warning, message);
            check.report(problem.about(id).with_alarm());
        }
        let Some((state, description)) = replication(member) else {
            return;
        };
        let (kind, status) = match state {
            CatchingUp | Snapshot => ("member_behind", Ok),
            Stalled => ("member_stalled", Warning),
            // A learner is not covered by `member_down`.
            Unreachable if !is_relied_on => ("member_stalled", Warning),
            Unreachable | Current => return,
        };
        let problem = Problem::new(kind, status, format!("member {id} {description}"));
        check.report(problem.about(id).with_alarm());
    }

    fn check_storage(&self, check: &mut Check) {
        let (id, fsync_ms) = (self.own_id(), self.own.fsync_p99_ms());
        if self.fsync_max_ms > 0 && fsync_ms > self.fsync_max_ms {
            let role = if self.own.serving { "leader" } else { "member" };
            let message = format!("the disk of {role} {id} is slow: fsync takes {fsync_ms} ms");
            check.report(Problem::new("slow_disk", Warning, message).with_alarm());
        }
        if let Some(error) = &self.snapshot_damage {
            let message = format!(
                "the stored snapshot of member {id} was damaged, so it writes a new one from \
                 memory; check its disk: {error}"
            );
            let problem = Problem::new("snapshot_damaged", Warning, message);
            check.report(problem.with_urgent_alarm(true));
        }
    }
}

/// Returns the state of the replication to a member, and its description.
fn replication(member: &Member) -> Option<(ReplicationState, &str)> {
    let report = member.replication.as_ref()?;
    Some((ReplicationState::named(&report.state)?, &report.description))
}
