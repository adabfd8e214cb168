//! Puts faults back into the store, and checks that the simulator finds each one.

#![cfg(debug_assertions)]

use std::process::Command;

const PROGRESS: &str = "a usable majority commits";
const WHOLE_LOG: &str = "a leadership knows its whole log";
const ROLLING: &str = "--scenario=rolling-update";
const WITH_SPARES: &str = "--spares --scenario=faults";

/// Runs seeds with the fault until one fails, which must violate the given property.
fn finds(fault: &str, choices: &str, property: &str) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_caprock-raft-sim"));
    command.args(["run", "--stop-at-failure", "--jobs=1", "--seeds=40"]);
    command.args(choices.split(' '));
    let output = command.args(["--fault", fault]).output();
    let output = output.expect("the simulator can be started");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        !output.status.success() && text.contains(property),
        "{text}"
    );
}

#[test]
fn deadline_on_a_whole_transfer_is_found() {
    finds("TransferDeadline", "--scenario=calm", PROGRESS);
}

#[test]
fn heartbeats_behind_bulk_data_are_found() {
    finds("BulkUnpaced", "--scenario=calm", "stable leader");
}

#[test]
fn ignored_contradiction_is_found() {
    finds(
        "ContradictionIgnored",
        "--scenario=outage",
        "no silent divergence",
    );
}

#[test]
fn read_under_a_frozen_lease_is_found() {
    // Few seeds expose this fault, so the search starts at one that is known to.
    finds("ReadByLease", "--scenario=faults --from=23", "linearizable");
}

#[test]
fn campaign_within_an_earlier_guarantee_is_found() {
    finds("CampaignEarly", "--timers=lowered", "one lease");
}

#[test]
fn lease_beyond_the_guarantee_of_a_follower_is_found() {
    finds("GuaranteeIgnored", "--timers=different", "one lease");
}

#[test]
fn leader_that_stays_although_its_entries_are_lost_is_found() {
    finds(
        "StarvingLeaderStays",
        "--scenario=large-packets-lost",
        PROGRESS,
    );
}

#[test]
fn membership_change_that_relies_on_a_hung_disk_is_found() {
    finds("AnsweringIsUsable", "--scenario=hung-disk", PROGRESS);
}

#[test]
fn differing_member_that_keeps_running_is_found() {
    finds(
        "DifferenceIgnored",
        "--scenario=differing-member",
        "a member that differs stops",
    );
}

#[test]
fn recovery_that_stops_a_working_quorum_is_found() {
    finds(
        "NewerEpochAlwaysWins",
        "--scenario=recovery --from=4",
        "a working quorum outlasts a recovery",
    );
}

#[test]
fn old_quorum_that_resumes_after_a_recovery_is_found() {
    finds(
        "OldQuorumResumes",
        "--scenario=recovery",
        "old members accept nothing",
    );
}

#[test]
fn survivors_that_ignore_each_other_are_found() {
    finds(
        "RivalsIgnored",
        "--scenario=recovery --from=37",
        "one of two recovered survivors continues",
    );
}

#[test]
fn damaged_snapshot_that_is_kept_is_found() {
    finds(
        "DamagedSnapshotKept",
        "--scenario=damaged-snapshot",
        PROGRESS,
    );
}

#[test]
fn spare_that_votes_beside_the_unusable_voter_is_found() {
    finds("SpareVotesFirst", WITH_SPARES, "is an additional voter");
}

#[test]
fn spare_whose_loss_stops_the_cluster_is_found() {
    finds("SpareVotesFirst", "--scenario=lost-spare", PROGRESS);
}

#[test]
fn voter_that_never_gets_its_vote_back_is_found() {
    finds("SeatForgotten", WITH_SPARES, "has no vote");
}

#[test]
fn eviction_that_shrinks_the_quorum_is_found() {
    finds("SeatNotInherited", "--group", "has lost a seat");
}

#[test]
fn newcomer_that_is_ready_beside_a_dead_voter_is_found() {
    finds(
        "NewcomerReadyAtOnce",
        ROLLING,
        "a rolling update keeps the quorum",
    );
}

#[test]
fn offered_vote_that_waits_for_the_delay_is_found() {
    finds("OfferIgnored", ROLLING, "the update stalls");
}

#[test]
fn leadership_that_resumes_before_its_log_is_applied_is_found() {
    finds("ResumedEarly", "--scenario=faults --from=9", WHOLE_LOG);
}

#[test]
fn proposal_that_outlives_its_leadership_is_found() {
    finds("EndedLeadershipWrites", "--scenario=faults", WHOLE_LOG);
}
