//! The faults that tests can inject into this crate.

pub(crate) use caprock_model::faults::is;

caprock_model::declare_faults! {
    // Simulated clusters (chaos/sim) detect the following fault.

    /// A member is removed although it has the last copy of a workspace or a result.
    RemoveLastCopy,

    // The Raft simulator (chaos/raft-sim) detects the following faults.

    /// Every member that answers heartbeats counts as usable.
    AnsweringIsUsable,
    /// A leader stays although its entries do not reach the other members.
    StarvingLeaderStays,
    /// Every master gives way to a newer epoch, even if its quorum works.
    NewerEpochAlwaysWins,
    /// Masters that return after a recovery serve again.
    OldQuorumResumes,
    /// Survivors that were recovered together do not compare their logs.
    RivalsIgnored,
    /// A spare gets a vote before the unusable voter has lost its own.
    SpareVotesFirst,
    /// The log does not record that a voter which has lost its vote is meant to have one.
    SeatForgotten,
    /// The spare that votes stays a spare when the voter is evicted.
    SeatNotInherited,
    /// A new spare is ready although a voter that has left still has its vote.
    NewcomerReadyAtOnce,
    /// A voter that has stopped in order keeps its vote for the delay.
    OfferIgnored,
}
