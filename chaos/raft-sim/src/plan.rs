//! The parameters that a seed determines before a run: the number of members, network and disk
//! latencies, and the snapshot policy.

use crate::ailments::AWAY_MS;
use crate::rng::Rng;
use crate::timers::Timers;

/// The maximum number of members over a whole run. IDs are never reused.
pub const MEMBERS_MAX: u64 = 9;
/// Simulated schedulers, each with a framework of its own.
pub const CLIENTS: u64 = 3;

/// The kind of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// Random faults on a network with unlimited bandwidth
    Faults,
    /// Random faults, with large entries on slow links
    SlowLinks,
    /// Large entries on slow links and no faults, which must not cause an election
    Calm,
    /// Random faults, then a rollback while all members are down
    Outage,
    /// The leader's link loses large packets, and no other fault occurs
    LargePacketsLost,
    /// The disks of a minority hang while the membership is changed
    HungDisk,
    /// The disks of all followers hang for a while, which must not cause an election
    StalledFollowers,
    /// Round trips grow to 160 ms under a light load, which must cost no write and no election
    LongRoundTrips,
    /// The state of one member differs, or the digests of all do
    DifferingMember,
    /// The leader's snapshot is damaged when the quorum needs it
    DamagedSnapshot,
    /// A minority is down, and the spares are lost while they take over; implies --spares
    LostSpare,
    /// A member is recovered, rightly or by mistake; no seed chooses this by itself
    Recovery,
    /// A cloud group replaces the members as fast as they are ready; no seed chooses this by itself
    RollingUpdate,
}

impl Scenario {
    /// Returns whether the first leader must lead to the end.
    pub(crate) fn keeps_its_leader(self) -> bool {
        matches!(
            self,
            Self::Calm | Self::StalledFollowers | Self::LongRoundTrips
        )
    }
}

/// Settings that replace the seed's choice.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct Choices {
    /// Timers of the members; by default each seed chooses them
    #[arg(long, global = true, value_enum)]
    pub timers: Option<Timers>,
    /// Kind of run; by default each seed chooses it
    #[arg(long, global = true, value_enum)]
    pub scenario: Option<Scenario>,
    /// Add one or two spares, and let the leaders carry out all joins and replacements
    #[arg(long, global = true)]
    pub spares: bool,
    /// Replace lost members as a cloud group does, and let the leaders evict them
    #[arg(long, global = true, conflicts_with_all = ["scenario", "timers"])]
    pub group: bool,
}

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
    /// If set, all followers hang after this time, in place of a random fault.
    pub hang_from_ms: Option<u64>,
    /// The timers of the members.
    pub timers: Timers,
    /// The kind of run.
    pub scenario: Scenario,
    /// The bandwidth from each member to all others together, if it is limited.
    pub bytes_per_second: Option<u64>,
    /// The size limit of an entry.
    pub max_command_bytes: u64,
    /// The number of spares that the operator adds at the start.
    pub spares: u64,
    /// The delay of a takeover; see `caprock_raft_store::Options`.
    pub spare_delay_ms: u64,
    /// Whether the leaders evict failed members, and the operator only starts new ones.
    pub is_group: bool,
}

impl Plan {
    /// Derives the plan from a seed.
    pub fn of(seed: u64, choices: Choices) -> Self {
        let mut rng = Rng::new(seed).fork(1);
        let slow_network = rng.chance(25);
        let lossy = rng.chance(30);
        let slow_disk = rng.chance(25);
        let mut spares_rng = Rng::new(seed).fork(7);
        let mut hang_rng = Rng::new(seed).fork(8);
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
            hang_from_ms: hang_rng.chance(40).then(|| hang_rng.between(1_500, 8_000)),
            timers: Timers::choose(&mut rng),
            scenario: Scenario::Faults,
            bytes_per_second: None,
            max_command_bytes: 1 << 20,
            spares: u64::from(choices.spares) * spares_rng.between(1, 2),
            spare_delay_ms: spares_rng.between(0, 1_200),
            is_group: choices.group,
        };
        if choices.group {
            // The operator loses the disks itself, one at a time, and each loss takes a while.
            return Self {
                spares: spares_rng.between(0, 1),
                wipe_from_ms: None,
                rollback_from_ms: None,
                heal_at_ms: 20_000,
                workload_end_ms: 22_000,
                rest_by_ms: 45_000,
                ..plan
            };
        }
        // A cluster of three survives the loss of only one disk.
        let rollback_from_ms = plan
            .rollback_from_ms
            .filter(|_| plan.wipe_from_ms.is_none());
        let scenario = match rng.between(0, 99) {
            // Timers that were asked for must not be replaced by those of a scenario.
            _ if choices.timers.is_some() => Scenario::Faults,
            0..6 if choices.spares => Scenario::LostSpare,
            0..39 => Scenario::Faults,
            39..41 => Scenario::LongRoundTrips,
            41..43 => Scenario::StalledFollowers,
            43..48 => Scenario::LargePacketsLost,
            48..55 => Scenario::HungDisk,
            55..72 => Scenario::SlowLinks,
            72..76 => Scenario::DifferingMember,
            76..80 => Scenario::DamagedSnapshot,
            80..87 => Scenario::Calm,
            _ => Scenario::Outage,
        };
        let plan = Self {
            rollback_from_ms,
            scenario: choices.scenario.unwrap_or(scenario),
            ..plan
        };
        let plan = plan.adjusted(&mut rng);
        Self {
            timers: choices.timers.unwrap_or(plan.timers),
            ..plan
        }
    }

    /// Returns whether the nemesis injects faults, which may hit a majority.
    pub fn has_random_faults(&self) -> bool {
        self.faults_from_ms != u64::MAX
    }

    /// Returns this plan with default timers and no random faults.
    fn undisturbed(self) -> Self {
        Self {
            loss_ppm: 0,
            faults_from_ms: u64::MAX,
            wipe_from_ms: None,
            rollback_from_ms: None,
            timers: Timers::Adaptive,
            ..self
        }
    }

    /// Changes the settings that the scenario determines.
    fn adjusted(self, rng: &mut Rng) -> Self {
        // The link carries 4 to 16 Mbit/s. The limit of an entry is scaled down to what it carries
        // in two leases, which keeps a run short.
        let bytes_per_second = rng.between(500_000, 2_000_000);
        let slow_links = Self {
            bytes_per_second: Some(bytes_per_second),
            max_command_bytes: bytes_per_second * 6 / 10,
            snapshot_every_entries: self.snapshot_every_entries * 4,
            snapshot_every_bytes: 1 << 20,
            ..self
        };
        match self.scenario {
            Scenario::Faults => self,
            Scenario::SlowLinks => slow_links,
            Scenario::Calm => Self {
                latency_ms: (1, 8),
                sync_us: (200, 3_000),
                ..slow_links.undisturbed()
            },
            Scenario::StalledFollowers | Scenario::LongRoundTrips => Self {
                latency_ms: (1, 8),
                sync_us: (200, 3_000),
                changes_members: false,
                ..self.undisturbed()
            },
            Scenario::LargePacketsLost => self.undisturbed(),
            Scenario::Recovery => Self {
                latency_ms: (1, 8),
                ..self.undisturbed()
            },
            // Its operator decides when the clients stop, so the run ends with the update.
            Scenario::RollingUpdate => Self {
                spares: u64::from(rng.chance(25)),
                is_group: true,
                heal_at_ms: 0,
                workload_end_ms: 0,
                rest_by_ms: 90_000,
                ..self.undisturbed()
            },
            Scenario::HungDisk | Scenario::DifferingMember => Self {
                changes_members: false,
                ..self.undisturbed()
            },
            // The run is longer, so that a cluster that stops is noticed before the members return.
            Scenario::LostSpare => Self {
                changes_members: false,
                spares: self.spares.max(1),
                heal_at_ms: self.heal_at_ms + 4_000,
                workload_end_ms: self.workload_end_ms + 4_000,
                ..self.undisturbed()
            },
            Scenario::DamagedSnapshot => Self {
                // A second voter stops as the first returns, and must not do so during a takeover.
                spare_delay_ms: self.spare_delay_ms + AWAY_MS,
                members: 3,
                changes_members: false,
                ..self.undisturbed()
            },
            Scenario::Outage => Self {
                members: 3,
                changes_members: false,
                wipe_from_ms: None,
                rollback_from_ms: Some(rng.between(3_000, 8_000)),
                // A snapshot from the leader would often replace the different state.
                snapshot_every_entries: 5_000,
                snapshot_every_bytes: 1 << 24,
                keep_entries_after_snapshot: 5_000,
                ..self
            },
        }
    }
}
