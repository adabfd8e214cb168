//! Applies the rule of `caprock_quorum::floor` to the reports of the other members.

use caprock_quorum::Members;
use caprock_quorum::floor::Floor;

use crate::node::Node;
use crate::{MemberId, OpenError};

/// Returns whether this member knows that the oldest revision that it writes is committed.
pub(crate) fn is_committed(node: &Node) -> bool {
    node.common_revision() >= node.options.oldest_revision
}

/// Fails if a member below the floor has responded. This member has not voted or written yet.
pub(crate) fn check_at_start(node: &Node) -> Result<(), OpenError> {
    refuse(node, facts(node).prevents_start())
}

/// Fails if a member below the floor has appeared since the start, and the quorum needs it.
pub(crate) fn check_while_running(node: &Node) -> Result<(), OpenError> {
    refuse(node, facts(node).prevents_running(|_| true))
}

/// Returns whether this leader may commit the floor, given the members that have just responded.
///
/// # Errors
/// Fails if its quorum depends on a member below the floor. It could never serve, so it must make
/// room for another leader.
pub(crate) fn may_commit(node: &Node, responded: &Members) -> Result<bool, OpenError> {
    let floor = facts(node);
    let responds = |id: MemberId| id == node.id() || responded.contains(&id);
    refuse(node, floor.prevents_running(responds))?;
    Ok(floor.has_majority(responds))
}

fn facts(node: &Node) -> Floor {
    let metrics = node.metrics();
    let membership = metrics.membership_config;
    let mut members: Members = membership.nodes().map(|(id, _)| *id).collect();
    let mut voters = membership.membership().get_joint_config().clone();
    if members.is_empty() {
        members.extend(node.options.first_quorum().into_keys());
        voters = vec![members.clone()];
    }
    let report = |id: MemberId| Some((id, node.links.revisions.of(id)?));
    let others = members.into_iter().filter_map(report);
    Floor {
        revision: node.options.oldest_revision,
        voters,
        reports: others.chain([(node.id(), node.revisions())]).collect(),
        leader: metrics.current_leader.filter(|id| *id != node.id()),
    }
}

fn refuse(node: &Node, members: Members) -> Result<(), OpenError> {
    if members.is_empty() {
        return Ok(());
    }
    let floor = node.options.oldest_revision;
    Err(OpenError::BelowFloor { members, floor })
}
