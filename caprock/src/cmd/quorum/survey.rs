//! Finds out which cluster the addresses in `--masters` belong to, and who answers for its members.

use std::cmp::Reverse;
use std::time::Duration;

use anyhow::bail;
use caprock_client::{Admin, ClientError, Masters};
use caprock_proto::caprock::admin::QuorumStatusResponse;
use tokio::task::JoinSet;

/// How long a membership change waits for a master in `--masters` to name its cluster.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(1);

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
    let admin = Admin::new(masters.clone());
    // Each address, with the cluster that lists it unless it was given.
    let given = masters.addresses().iter();
    let mut to_ask: Vec<(String, Option<String>)> = given.map(|it| (it.clone(), None)).collect();
    let (mut asking, mut asked, mut answers) = (JoinSet::new(), 0, Vec::new());
    loop {
        for (place, (address, _)) in to_ask.iter().enumerate().skip(asked) {
            let (admin, address) = (admin.clone(), address.clone());
            asking.spawn(async move { (place, admin.status(&address).await) });
        }
        asked = to_ask.len();
        let (place, status) = match asking.join_next().await {
            Some(Ok(answered)) => answered,
            Some(Err(error)) => std::panic::resume_unwind(error.into_panic()),
            None => break,
        };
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
    answers.sort_by_key(|(place, _)| *place);
    answers.into_iter().map(|(_, answer)| answer).collect()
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
    let mut asking = JoinSet::new();
    for address in masters.addresses().iter().cloned() {
        let admin = Admin::new(masters.clone());
        asking.spawn(async move {
            // The change itself reports the masters that it cannot reach.
            let status = tokio::time::timeout(IDENTIFY_TIMEOUT, admin.status(&address)).await;
            let cluster_id = status.ok()?.ok()?.cluster_id;
            (!cluster_id.is_empty()).then_some((address, cluster_id))
        });
    }
    let mut found: Vec<_> = asking.join_all().await.into_iter().flatten().collect();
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
