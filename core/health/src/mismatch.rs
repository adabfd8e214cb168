//! Decides whether the master that answers at a member's address is that member. An address proves
//! nothing: the member ID, the cluster ID and the epoch must all match.

use caprock_proto::caprock::admin::{Member, MemberIntent, QuorumStatusResponse};

use crate::NEVER_JOINED_ADVICE;

const OWN_CLUSTER: &str = "a master that first starts without --quorum forms its own cluster";

/// How a master differs from the one that was expected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mismatch {
    /// It has this cluster ID.
    Cluster(String),
    /// It is in another epoch of the same cluster.
    Epoch { found: u64, expected: u64 },
    /// It has this member ID.
    Member(u64),
    /// It cannot be identified, because the TLS handshake fails for this reason.
    Handshake(String),
}

impl Mismatch {
    /// Compares the cluster of `answer` with that of `ours`. A master that has not joined or has
    /// not read its log yet reports no cluster ID and the epoch 0, which contradict nothing.
    pub fn of_cluster(ours: &QuorumStatusResponse, answer: &QuorumStatusResponse) -> Option<Self> {
        let are_joined = !ours.cluster_id.is_empty() && !answer.cluster_id.is_empty();
        if are_joined && answer.cluster_id != ours.cluster_id {
            return Some(Self::Cluster(answer.cluster_id.clone()));
        }
        let (found, expected) = (answer.epoch, ours.epoch);
        (found != 0 && expected != 0 && found != expected)
            .then_some(Self::Epoch { found, expected })
    }

    /// Checks that `answer` comes from the member with this ID in the cluster of `ours`.
    pub fn of_member(
        ours: &QuorumStatusResponse,
        member_id: u64,
        answer: &QuorumStatusResponse,
    ) -> Option<Self> {
        let found = answer.member.as_ref().map_or(0, |member| member.member_id);
        Self::of_cluster(ours, answer).or((found != member_id).then_some(Self::Member(found)))
    }

    /// Describes what answers at the address.
    pub fn describe(&self, address: &str) -> String {
        let what = match self {
            Self::Cluster(id) => format!("belongs to another cluster ({id})"),
            Self::Epoch { found, expected } => {
                format!("is in epoch {found}, but this cluster is in epoch {expected}")
            }
            Self::Member(id) => format!("has the ID {id}"),
            Self::Handshake(cause) => format!("fails the TLS handshake ({cause})"),
        };
        format!("the master at {address} {what}")
    }

    /// Describes what answers in place of this member, and what to do.
    pub fn explain(&self, member: &Member) -> String {
        let id = member.member_id;
        let is_manual = member.intent() == MemberIntent::Manual;
        // The ID of a voter or a spare is bound to its disk, so it cannot start with an empty one.
        let restart = match member.voter {
            _ if !is_manual => format!(
                "start member {id} with its own --data-dir, or replace it with `caprock token \
                 create --replace {id}`"
            ),
            true => format!(
                "start member {id} with its own --id and --data-dir, or replace it with `caprock \
                 token create --replace {id}`"
            ),
            false => format!(
                "start it with --id {id}, an empty --data-dir and a --quorum that lists the \
                 current members and itself, or run `caprock quorum remove {id}` if the address \
                 is wrong"
            ),
        };
        let advice = match self {
            Self::Cluster(_) | Self::Handshake(_) if member.never_joined => {
                format!("it {NEVER_JOINED_ADVICE}")
            }
            Self::Epoch { found, expected } if found > expected => {
                "it was recovered or restored; stop the masters of the epoch that should end"
                    .to_owned()
            }
            Self::Epoch { .. } => {
                "its data is from before a recovery, so replace it with a master that has an empty \
                 --data-dir and a new --id"
                    .to_owned()
            }
            Self::Member(_) if is_manual && !member.voter => format!(
                "run `caprock quorum remove {id}` if the address is wrong, or else start the new \
                 master there with --id {id}"
            ),
            Self::Member(_) => restart,
            Self::Cluster(_) => format!("{OWN_CLUSTER}; {restart}"),
            // Each cluster has its own CA, so this is also how another cluster usually appears.
            Self::Handshake(_) => format!(
                "{OWN_CLUSTER}; in that case {restart}; otherwise check its certificate and --tls"
            ),
        };
        format!("{}: {advice}", self.describe(&member.address))
    }
}
