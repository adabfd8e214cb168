//! The senders that have recently needed an opening at this master.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use caprock_master_api::responses::openings::{OpeningKind, RecentCaller};
use caprock_model::FrameworkId;
use caprock_model::opening::{Origin, Purpose};
use caprock_registry::Registry;
use caprock_tls::Tls;
use parking_lot::Mutex;

const REMEMBERED: Duration = Duration::from_secs(3_600);
/// Strangers can add entries, so the oldest gives way.
const CALLERS_MAX: usize = 4_096;
/// The entries of removed frameworks are dropped once there are this many.
const STALE_SCHEDULERS_MAX: usize = 256;

type Key = (IpAddr, Option<String>, Option<Purpose>);

/// How a scheduler gets in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scheduler {
    /// Its origin, if it needs an opening.
    pub origin: Option<Origin>,
    /// The principal that its credentials prove.
    pub principal: Option<String>,
}

/// The recent callers of one master.
#[derive(Debug, Default)]
pub struct Callers {
    recent: Mutex<BTreeMap<Key, (Instant, Option<OpeningKind>)>>,
    schedulers: Mutex<BTreeMap<FrameworkId, Scheduler>>,
}

impl Callers {
    /// Records a request, with the kind of opening that admitted it, or `None` if it was refused.
    pub fn note(
        &self,
        address: IpAddr,
        gateway: Option<String>,
        purpose: Option<Purpose>,
        admitted_by: Option<OpeningKind>,
    ) {
        let mut recent = self.recent.lock();
        let key = (address.to_canonical(), gateway, purpose);
        recent.insert(key, (Instant::now(), admitted_by));
        if recent.len() > CALLERS_MAX {
            let oldest = recent.iter().min_by_key(|(_, (at, _))| *at);
            if let Some(key) = oldest.map(|(key, _)| key.clone()) {
                recent.remove(&key);
            }
        }
    }

    /// Lists the callers, including those whose plaintext connection was rejected.
    pub fn list(&self, tls: &Tls) -> Vec<RecentCaller> {
        let rejected = tls.rejected_plaintext().into_iter();
        let rejected =
            rejected.map(|(address, path, at)| ((address, None, purpose_at(&path)), (at, None)));
        let recent = self.recent.lock().clone();
        let all = recent.into_iter().chain(rejected);
        all.filter(|(_, (at, _))| at.elapsed() < REMEMBERED)
            .map(|((address, gateway, purpose), (at, kind))| RecentCaller {
                address: address.to_string(),
                gateway,
                purpose,
                admitted_by: kind,
                age_ms: u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX),
            })
            .collect()
    }

    /// Records how the scheduler of a registered framework gets in.
    pub fn note_scheduler(&self, registry: &Registry, id: FrameworkId, scheduler: Scheduler) {
        if registry.framework(&id).is_none() {
            return;
        }
        let mut schedulers = self.schedulers.lock();
        schedulers.insert(id, scheduler);
        if schedulers.len() > registry.frameworks().len() + STALE_SCHEDULERS_MAX {
            schedulers.retain(|id, _| registry.framework(id).is_some());
        }
    }

    /// Returns the schedulers that have subscribed again or launched tasks while this master led.
    pub fn schedulers(&self) -> BTreeMap<FrameworkId, Scheduler> {
        self.schedulers.lock().clone()
    }
}

/// Infers from the path of a rejected request which opening its sender lacks.
fn purpose_at(path: &str) -> Option<Purpose> {
    if path.ends_with("/api/v1/scheduler") || path.ends_with("mesos.scheduler.Call") {
        Some(Purpose::Frameworks)
    } else if path.ends_with("SlaveMessage") {
        Some(Purpose::MesosAgents)
    } else {
        let is_of_mesos = caprock_master_api::route::find(path).is_ok();
        is_of_mesos.then_some(Purpose::Read)
    }
}
