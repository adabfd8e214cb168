//! Simulated schedulers. Each has a profile that determines how it treats offers and tasks, and
//! state that survives its crashes.

mod act;
mod events;
mod profile;
mod transparent;
mod work;

use std::collections::BTreeMap;

use caprock_leader::RequestId;
use caprock_proto::mesos::v1::{FrameworkInfo, Offer, OfferId, framework_info};

use crate::node::{Clock, Process};
use crate::pace::Pace;
use crate::rng::Rng;
pub use profile::Profile;
use transparent::Transparent;

/// A task as its scheduler knows it.
#[derive(Debug)]
pub struct Known {
    pub agent: String,
    /// Whether the scheduler was told that it is terminal or lost.
    pub over: bool,
    /// The ACCEPT was answered with success.
    pub accepted: bool,
    /// Whether the master reported its launch as rejected or lost.
    pub rejected: bool,
}

/// A scheduler.
#[derive(Debug)]
pub struct Framework {
    pub process: Process,
    pub profile: Profile,
    /// Set if a component such as a gateway hides reconnects from this scheduler.
    pub transparent: Option<Transparent>,
    pub info: FrameworkInfo,
    pub id: Option<String>,
    /// The framework's previous IDs, each of which was removed.
    pub previous: Vec<String>,
    pub stream: Option<u64>,
    /// When a stream that no current leader had opened last started to close.
    pub uncounted_end_at: i64,
    /// The stream that the leader opened last, until it starts to close.
    pub opened: Option<u64>,
    /// The time at which the framework disconnected.
    pub left_at: i64,
    pub subscribing: Option<u64>,
    /// The time until which it stays disconnected.
    pub away_until: i64,
    pub offers: BTreeMap<String, Offer>,
    /// The offers of each ACCEPT or DECLINE that has not been answered with success. The leader may
    /// still hold them.
    pub unconfirmed_offers: BTreeMap<RequestId, Vec<OfferId>>,
    pub tasks: BTreeMap<String, Known>,
    pub next_task: u64,
    pub generations: u32,
    /// The last acknowledgement that it sent, so that it can send a duplicate.
    pub last_acknowledged: Option<caprock_proto::mesos::v1::scheduler::call::Acknowledge>,
}

impl Framework {
    pub fn new(number: usize, pace: Pace, rng: &mut Rng) -> Self {
        use framework_info::capability::Type;

        let mut kinds = Vec::new();
        for kind in [
            Type::PartitionAware,
            Type::MultiRole,
            Type::ReservationRefinement,
        ] {
            if rng.chance(60) {
                kinds.push(framework_info::Capability {
                    r#type: Some(kind as i32),
                });
            }
        }
        let multi_role = kinds
            .iter()
            .any(|capability| capability.r#type == Some(Type::MultiRole as i32));
        let seconds = pace.tick() as f64 / 1000.0;
        let timeouts = [0.0, 20.0 * seconds, 600.0 * seconds, 600.0 * seconds];
        let info = FrameworkInfo {
            user: "user".to_owned(),
            principal: (number == 0).then(|| crate::sizes::LARGE_OWNER.to_owned()),
            name: format!("framework{number}"),
            failover_timeout: rng.pick(&timeouts).copied(),
            checkpoint: Some(rng.chance(70)),
            roles: if multi_role {
                vec!["a".to_owned(), "b".to_owned()]
            } else {
                Vec::new()
            },
            capabilities: kinds,
            ..FrameworkInfo::default()
        };
        Self {
            process: Process::running(Clock::default()),
            profile: Profile::draw(rng),
            // This choice is not random, so that it does not change the seed's other choices.
            transparent: number.is_multiple_of(2).then(Transparent::default),
            info,
            id: None,
            previous: Vec::new(),
            stream: None,
            uncounted_end_at: 0,
            opened: None,
            left_at: 0,
            subscribing: None,
            away_until: 0,
            offers: BTreeMap::new(),
            unconfirmed_offers: BTreeMap::new(),
            tasks: BTreeMap::new(),
            next_task: 0,
            generations: 0,
            last_acknowledged: None,
        }
    }

    /// Starts again under a new ID after the framework was removed.
    pub fn restart_with_new_id(&mut self) {
        self.previous.extend(self.id.take());
        self.offers.clear();
        self.tasks.clear();
        self.generations += 1;
        if let Some(transparent) = &mut self.transparent {
            *transparent = Transparent::default();
        }
    }

    pub fn partition_aware(&self) -> bool {
        use framework_info::capability::Type;

        let kinds = self.info.capabilities.iter();
        let mut kinds = kinds.map(|capability| capability.r#type());
        kinds.any(|kind| kind == Type::PartitionAware)
    }
}
