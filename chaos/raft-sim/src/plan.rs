//! The parameters that a seed determines before a run: the number of members, network and disk
//! latencies, and the snapshot policy.

use crate::rng::Rng;
use crate::timers::Timers;

/// The maximum number of members over a whole run. IDs are never reused.
pub const MEMBERS_MAX: u64 = 9;
/// Simulated schedulers, each with a framework of its own.
pub const CLIENTS: u64 = 3;

/// The settings of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed that determines everything else.
    pub seed: u64,
    /// Members that form the cluster.
    pub members: u64,
    /// Bounds of the time that a message takes, in milliseconds.
    pub latency_ms: (u64, u64),
    /// The chance that a message breaks its link for a while, in millionths.
    pub loss_ppm: u64,
    /// Bounds of the time of a sync, in microseconds.
    pub sync_us: (u64, u64),
    /// The number of entries between snapshots; see `caprock_raft_store::Options`.
    pub snapshot_every_entries: u64,
    /// The number of entries kept after a snapshot; see `caprock_raft_store::Options`.
    pub keep_entries_after_snapshot: u64,
    /// The time at which faults start. They stop at `heal_at_ms`.
    pub faults_from_ms: u64,
    /// The time at which faults stop and the cluster must start to converge.
    pub heal_at_ms: u64,
    /// The time after which clients start no new operations.
    pub workload_end_ms: u64,
    /// The time by which the cluster must be idle.
    pub rest_by_ms: u64,
    /// The range of the interval between faults, in milliseconds.
    pub fault_gap_ms: (u64, u64),
    /// The percentage of faults that hit the current leader.
    pub aim_at_leader: u64,
    /// If set, a member loses its disk after this time, as soon as no other fault is active.
    pub wipe_from_ms: Option<u64>,
    /// Whether the operator changes the membership of the quorum.
    pub changes_members: bool,
    /// The number of bytes between snapshots; see `caprock_raft_store::Options`.
    pub snapshot_every_bytes: u64,
    /// If set, a member's disk is rolled back after this time. Only in runs that lose no disk.
    pub rollback_from_ms: Option<u64>,
    /// The timers of the members.
    pub timers: Timers,
}

impl Plan {
    /// Derives the plan from a seed.
    pub fn of(seed: u64) -> Self {
        let mut rng = Rng::new(seed).fork(1);
        let slow_network = rng.chance(25);
        let lossy = rng.chance(30);
        let slow_disk = rng.chance(25);
        let plan = Self {
            seed,
            members: if rng.chance(70) { 3 } else { 5 },
            latency_ms: if slow_network { (2, 40) } else { (1, 8) },
            loss_ppm: if lossy { rng.between(20, 400) } else { 0 },
            sync_us: if slow_disk {
                (2_000, 30_000)
            } else {
                (200, 3_000)
            },
            snapshot_every_entries: rng.between(10, 80),
            keep_entries_after_snapshot: rng.between(0, 20),
            faults_from_ms: 1_500,
            heal_at_ms: 13_000,
            workload_end_ms: 15_000,
            rest_by_ms: 35_000,
            fault_gap_ms: if rng.chance(50) {
                (50, 700)
            } else {
                (300, 2_000)
            },
            aim_at_leader: rng.between(20, 60),
            wipe_from_ms: rng.chance(40).then(|| rng.between(4_000, 11_000)),
            changes_members: rng.chance(75),
            snapshot_every_bytes: if rng.chance(30) { 2_000 } else { 1 << 24 },
            rollback_from_ms: rng.chance(60).then(|| rng.between(5_000, 12_500)),
            timers: Timers::choose(&mut rng),
        };
        // A cluster of three survives the loss of only one disk.
        let rollback_from_ms = plan
            .rollback_from_ms
            .filter(|_| plan.wipe_from_ms.is_none());
        Self {
            rollback_from_ms,
            ..plan
        }
    }
}
