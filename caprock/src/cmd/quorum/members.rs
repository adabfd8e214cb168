//! Adds, promotes and removes members of a running cluster.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use caprock_client::{Admin, ClientError};
use caprock_health::{Mismatch, describe_seat};
use caprock_model::DurationMs;
use caprock_proto::caprock::admin::{Member, QuorumStatusResponse};

use super::status::vote_change;
use crate::cli::Target;
use crate::cmd::retry::{PAUSE, with_retries};
use crate::output::{self, Format};

/// If the reason for waiting has not changed, it is printed again after this time.
const REPEAT: Duration = Duration::from_secs(10);
/// The minimum time between two reasons, which can contain figures that change with each attempt.
const GAP: Duration = Duration::from_secs(2);

/// Prints all members, as they are after a change.
pub fn print(format: Format, members: &[Member]) -> anyhow::Result<ExitCode> {
    if format == Format::Json {
        let object = |it: &Member| {
            let (id, address, voter) = (it.member_id, &it.address, it.voter);
            serde_json::json!({"member_id": id, "address": address, "voter": voter})
        };
        output::print_one(&members.iter().map(object).collect::<Vec<_>>())?;
        return Ok(ExitCode::SUCCESS);
    }
    for member in members {
        let vote = match (member.vote_changes, member.voter) {
            (true, voter) => vote_change(voter),
            (false, true) => "has a vote",
            (false, false) => "has no vote",
        };
        let seat = describe_seat(member, members);
        let seat = seat.map(|it| format!("; it {it}")).unwrap_or_default();
        println!(
            "member {} at {} {vote}{seat}",
            member.member_id, member.address
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the leader's view of the quorum.
pub async fn leader_status(target: &Target) -> Result<QuorumStatusResponse, ClientError> {
    let admin = Admin::new(target.masters.clone());
    with_retries(target, async || Ok(admin.leader_status().await?.1)).await
}

/// Returns the lowest ID above all that the cluster has used.
pub fn next_id(leader: &QuorumStatusResponse) -> u64 {
    let current = leader.members.iter().map(|member| member.member_id);
    let highest = current
        .chain(leader.removed_member_ids.iter().copied())
        .max();
    highest.unwrap_or(0) + 1
}

/// Returns the ID of the running master that is to join the cluster of this leader.
pub async fn identify(
    target: &Target,
    leader: &QuorumStatusResponse,
    address: &str,
) -> anyhow::Result<u64> {
    let admin = Admin::new(target.masters.clone());
    let status = with_retries(target, async || admin.status(address).await).await;
    let status = status.with_context(|| {
        format!(
            "cannot reach the new master at {address}: start it first, with an unused --id such \
             as {}",
            next_id(leader)
        )
    })?;
    if let Some(mismatch) = Mismatch::of_cluster(leader, &status) {
        bail!(
            "{}: start it with an empty --data-dir and a --quorum that lists the current members \
             and itself",
            mismatch.describe(address)
        );
    }
    // The leader checks this too, but a replacement may remove the old member before it asks.
    if let Some(needed) = leader.log_revision.filter(|it| it.committed)
        && status
            .log_revision
            .is_none_or(|it| it.supported < needed.current)
    {
        bail!(
            "the master at {address} runs version {}, which is too old for the cluster's log \
             revision {}: upgrade it first",
            status.version,
            needed.current
        );
    }
    Ok(status.member.map_or(0, |member| member.member_id))
}

/// Adds a member, and retries its promotion for up to `wait`. Only the leader decides whether it is
/// ready. Without `wait` it stays a learner.
pub async fn add(
    target: &Target,
    (id, address): (u64, &str),
    wait: Option<Duration>,
) -> anyhow::Result<Vec<Member>> {
    let admin = Admin::new(target.masters.clone());
    let added = with_retries(target, async || {
        admin.add_member(id, address.to_owned()).await
    });
    let members = added.await?;
    let Some(wait) = wait else {
        return Ok(members);
    };
    eprintln!("member {id} at {address} is added; it gets a vote when it has caught up");
    let started = Instant::now();
    let mut progress = Progress::default();
    loop {
        match admin.promote_member(id, false).await {
            Ok(members) => return Ok(members),
            Err(error) if started.elapsed() >= wait => {
                bail!(
                    "member {id} has no vote after {} ({}); it remains a learner: when that is \
                     resolved, run this again or `caprock quorum promote {id}`",
                    DurationMs::from(wait),
                    text(&error)
                );
            }
            Err(error) if is_passing(&error) => progress.tell(&text(&error)),
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Promotes a learner, retrying while it is catching up.
pub async fn promote(target: &Target, id: u64, force: bool) -> Result<Vec<Member>, ClientError> {
    let admin = Admin::new(target.masters.clone());
    let started = Instant::now();
    let mut progress = Progress::default();
    loop {
        match admin.promote_member(id, force).await {
            Err(error) if is_passing(&error) && started.elapsed() < target.timeout => {
                progress.tell(&text(&error));
                tokio::time::sleep(PAUSE).await;
            }
            result => return result,
        }
    }
}

/// Removes a member. A leader transfers leadership first.
pub async fn remove(target: &Target, id: u64, force: bool) -> anyhow::Result<Vec<Member>> {
    let admin = Admin::new(target.masters.clone());
    let mut was_member = false;
    // Each attempt starts from the current members, because the leader may have failed after it
    // had carried out the previous one.
    let removed = with_retries(target, async || {
        let (_, status) = admin.leader_status().await?;
        let is_member = status.members.iter().any(|member| member.member_id == id);
        if was_member && !is_member && status.serving {
            return Ok(status.members);
        }
        if status.removed_member_ids.contains(&id) && status.serving {
            eprintln!("member {id} was removed already");
            return Ok(status.members);
        }
        was_member |= is_member;
        let voters = status.members.iter().filter(|member| member.voter).count();
        if status.leader.is_some_and(|leader| leader.member_id == id) && voters > 1 {
            eprintln!("member {id} is the leader; transferring leadership first");
            admin.transfer_leader(None).await?;
        }
        admin.remove_member(id, force).await
    });
    match removed.await {
        Err(error) if error.is_retryable() => Err(anyhow::Error::new(error).context(
            "a removal needs a leader that is not busy with another change, even with --force; \
             `caprock quorum status` shows what to do",
        )),
        removed => Ok(removed?),
    }
}

fn is_passing(error: &ClientError) -> bool {
    error.is_retryable() || matches!(error, ClientError::Status { status: 412, .. })
}

/// Returns the leader's error message without its address.
fn text(error: &ClientError) -> String {
    match error {
        ClientError::Status { text, .. } => text.clone(),
        error => error.to_string(),
    }
}

/// Prints what the command is waiting for, on each change and periodically.
#[derive(Default)]
struct Progress {
    reported: Option<(String, Instant)>,
}

impl Progress {
    fn tell(&mut self, text: &str) {
        let known = self.reported.as_ref();
        let pause = |reported: &str| if reported == text { REPEAT } else { GAP };
        if known.is_some_and(|(reported, at)| at.elapsed() < pause(reported)) {
            return;
        }
        eprintln!("waiting: {text}");
        self.reported = Some((text.to_owned(), Instant::now()));
    }
}
