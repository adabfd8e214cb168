//! `caprock quorum status`: asks each member for its own status, and the leader for the others'.

mod upgrade;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use caprock_client::{AccessProblem, ClientError};
use caprock_health::{Mismatch, ReplicationState, describe_seat};
use caprock_proto::caprock::admin::{
    Member, MemberIntent, MemberRole, QuorumStatusResponse, Replication,
};
use serde::Serialize;

use super::survey::{self, Answer};
use crate::block_on;
use crate::cli::QueryFlags;
use crate::cmd::retry::PAUSE;
use crate::output::{self, Format, Row};

/// The role of a member that still claims to lead although another member is in a newer term.
const DEPOSED: &str = "deposed";
const LEADER: &str = "leader";
/// How the table shows a leader that has lost its majority. In JSON, its role remains `leader`.
const ISOLATED: &str = "isolated";
/// The intent of a spare, and its role in the table while it has no vote. In JSON, that role is
/// `learner`.
const SPARE: &str = "spare";
const LEARNER: &str = "learner";
/// The role shown for an address at which another master than the expected one answers.
const MISMATCH: &str = "mismatch";
/// How long to wait for an elected leader to serve.
const SETTLE: Duration = Duration::from_secs(1);

/// One member in the output.
#[derive(Debug, Default, Serialize)]
struct MemberRow {
    address: String,
    /// Why the member denies this user access.
    #[serde(skip)]
    access_problem: Option<AccessProblem>,
    member_id: Option<u64>,
    role: String,
    /// It was elected, but a majority has not acknowledged it recently.
    isolated: bool,
    epoch: Option<u64>,
    term: Option<u64>,
    leader_id: Option<u64>,
    applied_index: Option<u64>,
    /// Whether it is a voter, according to the log.
    voter: Option<bool>,
    /// Whether a change that promotes or demotes it is in progress.
    vote_changes: bool,
    /// What the operator intends for it: `voter`, `joining`, `spare` or `learner`.
    intent: Option<&'static str>,
    /// The member that it is about to replace.
    replaces: Option<u64>,
    /// Whether the quorum can rely on it, according to the leader.
    usable: Option<bool>,
    /// How its vote relates to the intent, unless it is an ordinary voter or learner.
    #[serde(skip)]
    seat: Option<String>,
    /// How many entries it is behind the leader, if the leader knows.
    lag_entries: Option<u64>,
    /// How long ago it answered the leader.
    last_contact_ms: Option<u64>,
    cluster_id: Option<String>,
    version: Option<String>,
    /// Unknown for members that are down.
    log_revision: Option<upgrade::Revisions>,
    serving: bool,
    /// The result of `/ready`; unknown for members that are down.
    ready: Option<bool>,
    not_ready_reason: Option<String>,
    /// The member stopped because its disk was rolled back.
    rolled_back: bool,
    /// The member's digest differs from that of the others.
    state_differs: bool,
    /// A key that the member lacks, and the remedy.
    missing_key: Option<String>,
    /// How many more voters can fail before the quorum is lost. Only the leader's row has it.
    failure_tolerance: Option<u32>,
    error: Option<String>,
    /// How the log reaches it, according to the leader.
    replication: Option<ReplicationRow>,
}

/// The leader's report on a member.
#[derive(Debug, Serialize)]
struct ReplicationRow {
    state: String,
    description: String,
    bytes_per_second: u64,
    snapshot_bytes: u64,
    snapshot_received_bytes: u64,
}

impl From<Replication> for ReplicationRow {
    fn from(report: Replication) -> Self {
        Self {
            state: report.state,
            description: report.description,
            bytes_per_second: report.bytes_per_second,
            snapshot_bytes: report.snapshot_bytes,
            snapshot_received_bytes: report.snapshot_received_bytes,
        }
    }
}

impl Row for MemberRow {
    const TITLES: &'static [&'static str] = &[
        "MEMBER", "ADDRESS", "ROLE", "EPOCH", "TERM", "LEADER", "APPLIED", "LAG", "CONTACT",
        "VERSION", "REMARK",
    ];

    fn cells(&self) -> Vec<String> {
        let shown = |n: &Option<u64>| n.map_or_else(|| "-".to_owned(), |n| n.to_string());
        let (role, leader_id) = if self.isolated && self.role == LEADER {
            (ISOLATED, None)
        } else if self.role == LEARNER && self.intent == Some(SPARE) {
            (SPARE, self.leader_id)
        } else {
            (self.role.as_str(), self.leader_id)
        };
        vec![
            shown(&self.member_id),
            self.address.clone(),
            role.to_owned(),
            shown(&self.epoch),
            shown(&self.term),
            shown(&leader_id),
            shown(&self.applied_index),
            shown(&self.lag_entries),
            self.last_contact_ms.map_or_else(|| "-".to_owned(), since),
            self.version.clone().unwrap_or_else(|| "-".to_owned()),
            self.remark(),
        ]
    }
}

impl MemberRow {
    fn remark(&self) -> String {
        let condition = Some(self.condition()).filter(|it| !it.is_empty());
        let parts = Vec::from_iter(self.seat.clone().into_iter().chain(condition));
        parts.join("; ")
    }

    fn condition(&self) -> String {
        if self.rolled_back {
            return "stopped because its disk was rolled back; replace this member".to_owned();
        }
        if self.state_differs {
            return "its state differs from the others'; see `caprock cluster events`".to_owned();
        }
        if let Some(error) = &self.error {
            return error.trim_end().to_owned();
        }
        if self.role == DEPOSED {
            return "led an earlier term, and is unaware of the current one".to_owned();
        }
        if let Some(key) = &self.missing_key {
            return key.clone();
        }
        if let Some(report) = &self.replication
            && report.state != ReplicationState::Current.name()
        {
            return report.description.clone();
        }
        let remark = match (self.voter, self.vote_changes) {
            (Some(voter), true) => return vote_change(voter).to_owned(),
            (Some(false), false) if self.seat.is_none() => "has no vote",
            (None, _) if self.leader_id.is_some() => "is not a member",
            _ => match &self.not_ready_reason {
                Some(reason) => return format!("not ready: {reason}"),
                None => "",
            },
        };
        remark.to_owned()
    }
}

/// Describes the effect of a membership change in progress, which the leader finishes by itself.
pub fn vote_change(voter: bool) -> &'static str {
    match voter {
        true => "is being promoted to voter",
        false => "is being demoted to non-voter",
    }
}

/// Returns the summary below the table.
fn tolerance_summary(tolerance: u32) -> String {
    let consequence = match tolerance {
        0 => "the cluster stops if one more voter fails",
        1 => "one more voter can fail without losing the quorum",
        _ => "that many more voters can fail without losing the quorum",
    };
    format!("\nFailure tolerance: {tolerance} ({consequence})\n")
}

/// Formats a duration, such as `120ms`, `15s` or `2m`.
fn since(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms}ms"),
        1000..60_000 => format!("{}s", ms / 1000),
        _ => format!("{}m", ms / 60_000),
    }
}

pub fn run(query: &QueryFlags) -> anyhow::Result<ExitCode> {
    let rows = block_on(settled_members(query))?;
    let has_leader = rows.iter().any(|row| row.serving);
    output::print(query.output, &rows, "members")?;
    let tolerance = rows.iter().find_map(|row| row.failure_tolerance);
    if let (Format::Table, Some(tolerance)) = (query.output, tolerance) {
        output::write_out(tolerance_summary(tolerance).as_bytes())?;
    }
    if let (Format::Table, Some(summary)) = (query.output, upgrade::summary(&rows)) {
        output::write_out(summary.as_bytes())?;
    }
    if !has_leader {
        eprintln!("caprock: {}", without_leader(&rows));
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}

/// Explains why no leader was found. From here a connection problem looks like a lost quorum, so
/// this never suggests a recovery.
fn without_leader(rows: &[MemberRow]) -> String {
    if let Some(problem) = rows.iter().find_map(|row| row.access_problem) {
        return crate::connection::advice(problem);
    }
    let page = caprock_process::manual::locate("docs/operating/troubleshooting.md");
    if let Some(elected) = rows.iter().find(|row| row.role == LEADER) {
        return format!(
            "member {} was elected, but does not serve: it has lost contact with the majority, or \
             is taking over or transferring leadership; see {page}",
            elected.member_id.unwrap_or_default()
        );
    }
    if rows.iter().any(|row| row.term.is_some()) {
        return format!(
            "no member leads: a majority of the members must be running and able to reach each \
             other; see {page}"
        );
    }
    "cannot reach any master: check --masters, the network, and that the masters run".to_owned()
}

/// Queries the members, and again for a moment if the answers show a change of leader.
async fn settled_members(query: &QueryFlags) -> Vec<MemberRow> {
    let started = Instant::now();
    loop {
        let rows = rows_of(survey::ask_all(&query.target.masters).await);
        let is_elected = |row: &MemberRow| row.role == LEADER || row.role == DEPOSED;
        let is_changing = rows.iter().any(is_elected) && !rows.iter().any(|row| row.serving);
        if !is_changing || started.elapsed() >= SETTLE {
            return rows;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn rows_of(answers: Vec<Answer>) -> Vec<MemberRow> {
    let ours = survey::reference(&answers).cloned().unwrap_or_default();
    let (mut rows, mut mismatches) = (Vec::<MemberRow>::new(), Vec::new());
    for answer in answers {
        if let Ok(status) = &answer.status
            && let Some(mismatch) = mismatch_row(&ours, &answer.address, status)
        {
            mismatches.push(mismatch);
            // A member that has moved to the address of another one still gets its own row.
            if status.cluster_id.is_empty() || Mismatch::of_cluster(&ours, status).is_some() {
                continue;
            }
        }
        let new = row(answer.address, answer.status);
        let is_same = |it: &MemberRow| {
            it.member_id.is_some()
                && (it.member_id, &it.cluster_id) == (new.member_id, &new.cluster_id)
        };
        // A member may have been asked at two addresses.
        if !rows.iter().any(is_same) {
            rows.push(new);
        }
    }
    // The old address of a member that has answered elsewhere is of no interest.
    let has_answered = |id| rows.iter().any(|row| row.member_id == Some(id));
    mismatches.retain(|row| !row.member_id.is_some_and(has_answered));
    rows.append(&mut mismatches);
    mark_deposed(&mut rows);
    add_members(&mut rows, &ours.members);
    rows.sort_by_key(|row| (row.member_id.is_none(), row.member_id));
    rows
}

/// Returns the row for an answer that is not from the member at this address, or not from this
/// cluster at all. The row has none of the answer's figures, because they describe something else.
fn mismatch_row(
    ours: &QuorumStatusResponse,
    address: &str,
    status: &QuorumStatusResponse,
) -> Option<MemberRow> {
    let member = ours.members.iter().find(|it| it.address == address);
    let error = match member {
        Some(member) => Mismatch::of_member(ours, member.member_id, status)?.explain(member),
        None => {
            let what = Mismatch::of_cluster(ours, status)?.describe(address);
            format!("{what}, and is not a member: check --masters")
        }
    };
    Some(MemberRow {
        address: address.to_owned(),
        member_id: member.map(|member| member.member_id),
        role: MISMATCH.to_owned(),
        error: Some(error),
        ..MemberRow::default()
    })
}

/// Marks each leader that a newer one has replaced, so that a cluster never shows two.
fn mark_deposed(rows: &mut [MemberRow]) {
    let led = rows.iter().filter(|row| row.leader_id.is_some());
    let newest = led.map(|row| row.term).max().flatten();
    for row in rows.iter_mut() {
        if row.role == LEADER && row.term < newest {
            (row.role, row.serving, row.failure_tolerance) = (DEPOSED.to_owned(), false, None);
        }
    }
}

/// Adds what other members know: the IDs of unreachable members, voter status and, from the leader,
/// lag.
fn add_members(rows: &mut [MemberRow], members: &[Member]) {
    for row in rows {
        let known = members.iter().find(|member| match row.member_id {
            Some(id) => member.member_id == id,
            None => member.address == row.address,
        });
        let Some(member) = known else {
            continue;
        };
        row.member_id = Some(member.member_id);
        row.voter = Some(member.voter);
        row.vote_changes = member.vote_changes;
        row.intent = Some(intent_name(member));
        row.replaces = Some(member.replaces).filter(|id| *id != 0);
        row.usable = member.usable;
        row.seat = describe_seat(member, members);
        // A replacement on the same machine is expected to answer at the old member's address.
        if row.role == MISMATCH && members.iter().any(|it| it.replaces == member.member_id) {
            row.error = None;
        }
        row.rolled_back = member.rolled_back;
        row.state_differs = member.state_differs;
        if let Some(error) = row.error.as_mut().filter(|_| row.role != MISMATCH)
            && member.never_joined
        {
            *error += &format!("; it {}", caprock_health::NEVER_JOINED_ADVICE);
        }
        row.missing_key = Some(member.missing_key.clone()).filter(|it| !it.is_empty());
        if !row.serving {
            // A new leader counts the whole log as missing until it has reached the member.
            let is_known = member.matched_index != Some(0) || row.applied_index == Some(0);
            row.lag_entries = member.lag_entries.filter(|_| is_known);
            row.last_contact_ms = member.last_contact_ms;
            row.replication = member.replication.clone().map(ReplicationRow::from);
        }
    }
}

fn row(address: String, answer: Result<QuorumStatusResponse, ClientError>) -> MemberRow {
    match answer {
        Ok(status) => MemberRow {
            address: status
                .member
                .as_ref()
                .map_or(address, |m| m.address.clone()),
            member_id: status.member.as_ref().map(|m| m.member_id),
            role: role_name(status.role()).to_owned(),
            isolated: status.role() == MemberRole::Leader && !status.has_quorum_lease,
            epoch: Some(status.epoch),
            term: Some(status.term),
            leader_id: status.leader.as_ref().map(|m| m.member_id),
            applied_index: Some(status.applied_index),
            cluster_id: Some(status.cluster_id),
            version: Some(status.version),
            log_revision: status.log_revision.map(Into::into),
            serving: status.serving,
            ready: status.not_ready.as_ref().map(String::is_empty),
            not_ready_reason: status.not_ready.filter(|reason| !reason.is_empty()),
            failure_tolerance: status.failure_tolerance,
            error: Some(status.failure).filter(|failure| !failure.is_empty()),
            ..MemberRow::default()
        },
        Err(error) => MemberRow {
            address,
            role: error
                .access_problem()
                .map_or("down", |_| "unknown")
                .to_owned(),
            access_problem: error.access_problem(),
            error: Some(match error {
                ClientError::Unreachable { last, .. } => format!("does not answer: {last}"),
                error => error.to_string(),
            }),
            ..MemberRow::default()
        },
    }
}

fn intent_name(member: &Member) -> &'static str {
    match member.intent() {
        MemberIntent::Spare => SPARE,
        MemberIntent::Joining => "joining",
        MemberIntent::Manual if !member.voter => LEARNER,
        MemberIntent::Manual | MemberIntent::Voter => "voter",
    }
}

fn role_name(role: MemberRole) -> &'static str {
    match role {
        MemberRole::Follower => "follower",
        MemberRole::Candidate => "candidate",
        MemberRole::Leader => LEADER,
        MemberRole::Learner => LEARNER,
        MemberRole::Stopped => "stopped",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_is_down_is_known_by_its_address() {
        let member = Member {
            member_id: 3,
            address: "a:1".to_owned(),
            voter: true,
            lag_entries: Some(40),
            last_contact_ms: Some(61_000),
            ..Member::default()
        };
        let mut rows = vec![MemberRow {
            address: "a:1".to_owned(),
            ..MemberRow::default()
        }];
        add_members(&mut rows, &[member]);
        assert_eq!(
            (rows[0].member_id, rows[0].lag_entries),
            (Some(3), Some(40))
        );
        let cells = rows[0].cells();
        assert_eq!((cells[7].as_str(), cells[8].as_str()), ("40", "1m"));
    }

    fn leader(member_id: u64, term: u64, serving: bool) -> QuorumStatusResponse {
        let member = Some(Member {
            member_id,
            ..Member::default()
        });
        QuorumStatusResponse {
            leader: member.clone(),
            member,
            role: MemberRole::Leader.into(),
            term,
            serving,
            has_quorum_lease: serving,
            ..QuorumStatusResponse::default()
        }
    }

    fn answer(address: &str, is_given: bool, status: QuorumStatusResponse) -> Answer {
        Answer {
            address: address.to_owned(),
            is_given,
            status: Ok(status),
        }
    }

    /// Returns the status of a leader whose cluster has these members, at the addresses `mID`.
    fn leader_of(cluster: &str, epoch: u64, id: u64, members: &[u64]) -> QuorumStatusResponse {
        let member = |id: &u64| Member {
            member_id: *id,
            address: format!("m{id}"),
            ..Member::default()
        };
        QuorumStatusResponse {
            cluster_id: cluster.to_owned(),
            epoch,
            members: members.iter().map(member).collect(),
            ..leader(id, 1, true)
        }
    }

    fn roles(rows: &[MemberRow]) -> Vec<(Option<u64>, &str)> {
        rows.iter().map(|it| (it.member_id, &*it.role)).collect()
    }

    #[test]
    fn answer_at_a_members_address_must_match_its_id_cluster_and_epoch() {
        let ours = leader_of("a", 2, 1, &[1, 4]);
        let unjoined = leader_of("", 0, 1, &[]);
        let others = [
            (leader_of("b", 9, 4, &[4]), "another cluster (b)"),
            (leader_of("a", 1, 4, &[4]), "is in epoch 1"),
            (ours.clone(), "has the ID 1"),
            (unjoined, "has the ID 1"),
        ];
        for (other, remark) in others {
            let answers = [answer("m1", true, ours.clone()), answer("m4", false, other)];
            let rows = rows_of(answers.into());
            assert_eq!(roles(&rows), [(Some(1), LEADER), (Some(4), MISMATCH)]);
            assert!(rows[1].remark().contains(remark), "{}", rows[1].remark());
            assert!(!rows[1].serving);
        }
    }

    #[test]
    fn given_master_of_another_cluster_is_not_shown_as_a_leader() {
        let rows = rows_of(vec![
            answer("elsewhere", true, leader_of("b", 9, 1, &[1])),
            answer("m1", true, leader_of("a", 1, 1, &[1, 2])),
        ]);
        assert_eq!(roles(&rows), [(Some(1), LEADER), (None, MISMATCH)]);
        assert_eq!(rows[0].cluster_id.as_deref(), Some("a"));
    }

    #[test]
    fn members_that_have_swapped_addresses_are_each_shown_once() {
        let mut second = leader_of("a", 1, 2, &[1, 2]);
        (second.role, second.serving) = (MemberRole::Follower.into(), false);
        let rows = rows_of(vec![
            answer("m1", true, second),
            answer("m2", true, leader_of("a", 1, 1, &[1, 2])),
        ]);
        assert_eq!(roles(&rows), [(Some(1), LEADER), (Some(2), "follower")]);
    }

    #[test]
    fn only_the_leader_of_the_newest_term_is_shown_as_the_leader() {
        let answers = [leader(1, 4, true), leader(2, 5, false), leader(2, 5, false)];
        let rows = rows_of(answers.map(|it| answer("", true, it)).into());
        let roles: Vec<_> = rows.iter().map(|row| (&*row.role, row.serving)).collect();
        assert_eq!(roles, [(DEPOSED, false), (LEADER, false)]);
        assert!(without_leader(&rows).starts_with("member 2 was elected, but"));
    }

    #[test]
    fn lag_is_unknown_until_the_leader_has_reached_a_member_that_has_data() {
        let unreached = [Member {
            member_id: 3,
            matched_index: Some(0),
            lag_entries: Some(900),
            ..Member::default()
        }];
        for (applied_index, lag) in [(None, None), (Some(899), None), (Some(0), Some(900))] {
            let mut rows = [MemberRow {
                member_id: Some(3),
                applied_index,
                ..MemberRow::default()
            }];
            add_members(&mut rows, &unreached);
            assert_eq!(rows[0].lag_entries, lag);
        }
    }

    #[test]
    fn learners_and_non_members_get_a_remark() {
        let mut row = MemberRow {
            leader_id: Some(1),
            voter: Some(false),
            ..MemberRow::default()
        };
        assert_eq!(row.remark(), "has no vote");
        row.voter = None;
        assert_eq!(row.remark(), "is not a member");
        row.voter = Some(true);
        assert_eq!(row.remark(), "");
        row.vote_changes = true;
        assert_eq!(row.remark(), "is being promoted to voter");
    }
}
