//! Finds out which cluster the addresses in `--masters` belong to, and who answers for its members.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use anyhow::bail;
use caprock_client::http::Http;
use caprock_client::{Admin, ClientError, Failover, Masters};
use caprock_proto::caprock::admin::{Member, QuorumStatusResponse};
use tokio::task::{JoinError, JoinSet};

/// How long a membership change waits for a master in `--masters` to name its cluster.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a survey considers giving up on the addresses that have not answered.
const CHECK_INTERVAL: Duration = Duration::from_millis(150);
/// How long the leader must have missed a member for a survey to stop waiting for it.
const NO_CONTACT_MS: u64 = 400;
/// How long a survey waits for further answers if there is no leader to ask.
const LEADERLESS_WAIT: Duration = Duration::from_secs(3);

/// What one address answered.
pub struct Answer {
    pub address: String,
    /// Whether the address is in `--masters`.
    pub is_given: bool,
    pub status: Result<QuorumStatusResponse, ClientError>,
}

/// Queries the given masters, and the other members that they report. The queries are concurrent,
/// so that the answers describe the same moment even if a member does not respond.
pub async fn ask_all(masters: &Masters) -> Vec<Answer> {
    let mut answers = ask_within(masters, Duration::MAX).await;
    // A member that has answered at its IP address is not down because its name does not resolve.
    let statuses = answers.iter().filter_map(|it| it.status.as_ref().ok());
    let answered = statuses.filter_map(|it| Some(it.member.as_ref()?.address.clone()));
    let answered: Vec<String> = answered.collect();
    answers.retain(|answer| {
        answer.status.is_ok()
            || !answered.contains(&answer.address)
            || caprock_resolver::unresolved(&answer.address).is_none()
    });
    // A name that several members share is not down because the first of them is.
    if let Some(members) = reference(&answers).map(|it| it.members.clone()) {
        answers.retain(|answer| {
            answer.status.is_ok()
                || members.iter().any(|it| it.address == answer.address)
                || caprock_resolver::servers(&answer.address).len() == 1
        });
    }
    answers
}

async fn ask_within(masters: &Masters, limit: Duration) -> Vec<Answer> {
    let admin = Admin::new(masters.clone());
    // Each address, with the cluster that lists it unless it was given.
    let given = masters.addresses().iter();
    let mut to_ask: Vec<(String, Option<String>)> = given.map(|it| (it.clone(), None)).collect();
    let (mut asking, mut asked, mut answers) = (JoinSet::new(), 0, Vec::new());
    let failover = Failover::new(masters.clone(), Http::default());
    let mut finding = JoinSet::new();
    finding.spawn(async move { failover.find().await });
    let (started, mut answered_at) = (Instant::now(), Instant::now());
    while !(asking.is_empty() && finding.is_empty()) || asked < to_ask.len() {
        for (place, (address, _)) in to_ask.iter().enumerate().skip(asked) {
            let (admin, address) = (admin.clone(), address.clone());
            asking.spawn(async move { (place, admin.status(&address).await) });
        }
        asked = to_ask.len();
        let (place, status) = tokio::select! {
            biased;
            Some(answered) = asking.join_next() => joined(answered),
            // If the given masters are down, a member that an earlier command has learned answers.
            Some(found) = finding.join_next() => {
                let is_new = |it: &String| to_ask.iter().all(|(known, _)| known != it);
                let found = joined(found).ok().filter(is_new);
                to_ask.extend(found.map(|it| (it, Some(String::new()))));
                continue;
            }
            () = tokio::time::sleep(CHECK_INTERVAL) => {
                refresh_without_leader(&admin, &mut answers).await;
                let answers: Vec<_> = answers.iter().map(|(_, answer)| answer).collect();
                let is_late = started.elapsed() >= limit;
                match is_late || is_complete(&admin, &answers, answered_at).await {
                    true => break,
                    false => continue,
                }
            }
        };
        answered_at = Instant::now();
        let (address, listed_by) = to_ask[place].clone();
        // The members of another cluster are of no interest, even if one answers here.
        if let Ok(status) = &status
            && (listed_by.as_ref()).is_none_or(|id| id.is_empty() || *id == status.cluster_id)
        {
            for member in &status.members {
                if !to_ask.iter().any(|(known, _)| *known == member.address) {
                    to_ask.push((member.address.clone(), Some(status.cluster_id.clone())));
                }
            }
        }
        let answer = Answer {
            address,
            is_given: listed_by.is_none(),
            status,
        };
        answers.push((place, answer));
    }
    for (place, (address, listed_by)) in to_ask.into_iter().enumerate() {
        if answers.iter().all(|(answered, _)| *answered != place) {
            let reason = match caprock_resolver::unresolved(&address) {
                Some(error) => error.to_string(),
                None => "the master does not respond".to_owned(),
            };
            let status = Err(ClientError::Broken {
                address: address.clone(),
                reason,
            });
            let is_given = listed_by.is_none();
            let answer = Answer {
                address,
                is_given,
                status,
            };
            answers.push((place, answer));
        }
    }
    answers.sort_by_key(|(place, _)| *place);
    answers.into_iter().map(|(_, answer)| answer).collect()
}

fn joined<T>(result: Result<T, JoinError>) -> T {
    result.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// Asks again if no answer is from a leader, because an election may have replaced the silent one.
async fn refresh_without_leader(admin: &Admin, answers: &mut [(usize, Answer)]) {
    let leads = |it: &Answer| it.status.as_ref().is_ok_and(|status| status.serving);
    if answers.iter().any(|(_, it)| leads(it)) {
        return;
    }
    for (_, answer) in answers.iter_mut().filter(|(_, it)| it.status.is_ok()) {
        let current = tokio::time::timeout(IDENTIFY_TIMEOUT, admin.status(&answer.address));
        if let Ok(Ok(status)) = current.await {
            answer.status = Ok(status);
        }
    }
}

/// Returns whether the missing answers are not worth waiting for. The leader knows which members
/// are silent, so one that is merely far from this client is still awaited.
async fn is_complete(admin: &Admin, answers: &[&Answer], answered_at: Instant) -> bool {
    let statuses = answers
        .iter()
        .filter_map(|it| Some((&it.address, it.status.as_ref().ok()?)));
    let Some((address, _)) = statuses.clone().find(|(_, status)| status.serving) else {
        return statuses.count() > 0 && answered_at.elapsed() >= LEADERLESS_WAIT;
    };
    let current = tokio::time::timeout(IDENTIFY_TIMEOUT, admin.status(address)).await;
    let Ok(Ok(leader)) = current else {
        return false;
    };
    let mut missing = leader.members;
    missing.retain(|member| answers.iter().all(|it| it.address != member.address));
    let is_silent = |it: &Member| it.last_contact_ms.is_none_or(|ms| ms >= NO_CONTACT_MS);
    let is_leader = |it: &Member| {
        leader
            .member
            .as_ref()
            .is_some_and(|own| own.member_id == it.member_id)
    };
    leader.serving
        && !missing.is_empty()
        && missing.iter().all(|it| is_silent(it) && !is_leader(it))
}

/// Returns the most authoritative answer of the cluster that most of the given masters belong to:
/// that of its leader, or else that of the member with the highest applied index.
pub fn reference(answers: &[Answer]) -> Option<&QuorumStatusResponse> {
    let all = answers.iter().filter_map(|it| it.status.as_ref().ok());
    let given = answers.iter().filter(|it| it.is_given);
    let given = given.filter_map(|it| it.status.as_ref().ok());
    let joined = given.filter(|it| !it.cluster_id.is_empty());
    let chosen = joined.clone().min_by_key(|status| {
        let same = joined
            .clone()
            .filter(|it| it.cluster_id == status.cluster_id);
        Reverse((same.count(), status.members.len()))
    });
    all.filter(|it| chosen.is_none_or(|chosen| chosen.cluster_id == it.cluster_id))
        .max_by_key(|it| (it.epoch, it.serving, it.applied_index))
}

/// Fails if the given masters belong to different clusters, because a change would then go to the
/// cluster that happens to be listed first.
pub async fn require_one_cluster(masters: &Masters) -> anyhow::Result<()> {
    // The change itself reports the masters that it cannot reach.
    let answers = ask_within(masters, IDENTIFY_TIMEOUT).await.into_iter();
    let given = answers.filter(|it| it.is_given);
    let named = given.filter_map(|it| Some((it.address, it.status.ok()?.cluster_id)));
    let mut found: Vec<_> = named.filter(|(_, id)| !id.is_empty()).collect();
    found.sort();
    if let Some((first, ours)) = found.first()
        && let Some((other, theirs)) = found.iter().find(|(_, id)| id != ours)
    {
        bail!(
            "--masters names different clusters: {first} belongs to {ours}, and {other} to \
             {theirs}; list only masters of the cluster that you want to change"
        );
    }
    Ok(())
}
