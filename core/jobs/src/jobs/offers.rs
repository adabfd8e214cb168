//! Launches queued runs on offers in queue order, and declines the remaining resources.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_model::faults::{self, Fault};
use caprock_model::lending::{as_revocable, lendable};
use caprock_model::{AgentId, Millis, Resources, sizes};
use caprock_proto::mesos::v1::offer::{self, operation};
use caprock_proto::mesos::v1::scheduler::call;
use caprock_proto::mesos::v1::{Filters, Offer, OfferId, TaskInfo};

use super::placement::{Chosen, Gathers, Pass};
use super::{Jobs, runs_of};
use crate::cluster::Host;
use crate::job::{Agent, Index, Job, JobId};
use crate::queue::times;
use crate::task::{self, Place, volumes};

/// Declined resources are offered again after this time, or as soon as more become free.
const REFUSED_SECONDS: f64 = 1.0;
/// Maximum number of runs of one job that are matched against one set of offers.
const BATCH_MAX: usize = 2_000;
/// The number of runs from the head of each lane that are tried first. The next constant is the
/// factor by which this number grows with each further attempt.
const HEAD_RUNS: usize = 64;
const HEAD_GROWTH: usize = 16;

/// An offer and the tasks that are launched on it.
#[derive(Clone, Debug)]
pub(super) struct Room {
    pub offer: Offer,
    /// The ID of that offer, and of those that were merged into it.
    pub ids: Vec<OfferId>,
    /// The resources that the current pass divides among tasks.
    pub free: Resources,
    pub revocable: Resources,
    volumes: Resources,
    /// Reservations and new volumes for the tasks.
    operations: Vec<offer::Operation>,
    tasks: Vec<TaskInfo>,
    /// The tasks that have sidecars.
    groups: Vec<operation::LaunchGroup>,
}

impl Room {
    pub fn new(offer: Offer) -> Self {
        let free = Resources::from_protos(&offer.resources).unwrap_or_default();
        Self {
            free: task::divisible(&free.non_revocable()),
            revocable: free.revocable(),
            volumes: free.persistent_volumes(),
            ids: vec![offer.id.clone()],
            offer,
            operations: Vec::new(),
            tasks: Vec::new(),
            groups: Vec::new(),
        }
    }

    /// Adds an unused offer for the same agent and role.
    pub fn merge(&mut self, other: Self) {
        self.ids.extend(other.ids);
        self.free += &other.free;
        self.revocable += &other.revocable;
        self.volumes += &other.volumes;
    }

    /// Returns the agent's IP address, or else its host name.
    pub fn host(&self) -> &str {
        let url = self.offer.url.as_ref();
        let ip = url.and_then(|url| url.address.ip.as_deref());
        ip.unwrap_or(&self.offer.hostname)
    }

    fn agent(&self) -> Agent {
        let port = self.offer.url.as_ref().map_or(5051, |url| url.address.port);
        Agent {
            id: self.offer.agent_id.value.clone(),
            address: format!("{}:{port}", self.host()),
        }
    }
}

impl Jobs {
    /// Launches queued runs on these offers and declines the unused ones.
    pub fn offers(&mut self, now: Millis, offers: Vec<Offer>) {
        let mut by_role: BTreeMap<String, Vec<Room>> = BTreeMap::new();
        let (stale, offers): (Vec<Offer>, Vec<Offer>) = offers
            .into_iter()
            .partition(|offer| self.is_removed_with_volumes(&offer.agent_id.value));
        self.decline(stale.into_iter().map(|offer| offer.id).collect());
        for room in offers.into_iter().map(Room::new) {
            let host = self.hosts.entry(room.offer.agent_id.value.clone());
            host.or_insert_with(|| Host::from_offer(&room.offer, room.free.counts()));
            let role = room.offer.allocation_info.as_ref();
            let role = role.and_then(|info| info.role.as_deref());
            let role = role.unwrap_or(self.default_role()).to_owned();
            by_role.entry(role).or_default().push(room);
        }
        for (role, rooms) in by_role {
            self.use_offers(now, &role, rooms);
        }
    }

    pub(super) fn use_offers(&mut self, now: Millis, role: &str, mut rooms: Vec<Room>) {
        let before = self.add_held(role, &mut rooms);
        let gathers = self.start_runs(now, (role, Pass::Regular), &mut rooms);
        let gathers = self.borrow(now, role, &mut rooms, gathers);
        self.roles.launched = true;
        let (mut held, mut unused) = (Vec::new(), Vec::new());
        for (at, room) in rooms.into_iter().enumerate() {
            if !room.tasks.is_empty() || !room.groups.is_empty() {
                self.accept(room);
            } else if gathers
                .as_ref()
                .is_some_and(|(_, wanted)| wanted.contains(&at))
            {
                held.push(room);
            } else {
                unused.extend(room.ids);
            }
        }
        self.decline(unused);
        if let Some((gang, _)) = gathers {
            self.hold(now, (gang, role), held, before);
        }
    }

    /// Adds the runs that can start in one pass to the offers.
    pub(super) fn start_runs(
        &mut self,
        now: Millis,
        scope: (&str, Pass),
        rooms: &mut [Room],
    ) -> Gathers {
        let Chosen { starts, gathers } = self.choose_runs(now, scope, rooms);
        for starts in starts.chunk_by(|one, other| one.0 == other.0) {
            for (id, index, room) in starts {
                let Some(job) = self.jobs.get(id).filter(|job| self.may_launch_now(job)) else {
                    break;
                };
                if job.spec.gang {
                    let places: Vec<usize> = starts.iter().map(|(.., room)| *room).collect();
                    self.launch_gang(now, *id, &places, rooms);
                    break;
                }
                self.launch(now, (*id, *index), &mut rooms[*room], &[]);
            }
        }
        gathers
    }

    /// Chooses the runs to launch. The result is the same as for placing the whole queue, but the
    /// search stops once no later run can start.
    pub(super) fn choose_runs(
        &mut self,
        now: Millis,
        scope: (&str, Pass),
        rooms: &[Room],
    ) -> Chosen {
        let smallest = self.smallest_demand();
        let each = rooms.iter().map(|it| times(&it.free.counts(), &smallest));
        let most = each.fold(0, usize::saturating_add);
        if most == 0 && self.ready_services().next().is_none() {
            return Chosen::default();
        }
        let mut limit = HEAD_RUNS;
        loop {
            let head = self.head(scope, limit, most);
            for (id, index) in &head.runs {
                if let Some(run) = self.run_mut(*id, *index) {
                    run.considered_at.get_or_insert(now);
                }
            }
            let chosen = self.place(now, scope, &head, rooms);
            if head.cuts.is_empty() {
                // The cached lower bound of the demand may be too low by now. Recomputing it costs
                // no more than this pass over all classes.
                self.smallest = None;
            }
            if let Some(chosen) = chosen {
                return chosen;
            }
            limit *= HEAD_GROWTH;
        }
    }

    /// Returns whether an agent that held volumes was removed. An offer can arrive after its agent
    /// was removed. If the offer counted as proof that the agent exists, the agent's volumes would
    /// appear destroyed, and their instances would lose their claims.
    fn is_removed_with_volumes(&self, agent: &str) -> bool {
        self.hosts_known
            && !self.hosts.contains_key(agent)
            && self.claims.values().any(|claim| claim.agent == agent)
    }

    /// Declines offers. The caller must pass the offers of every ACCEPT that failed: the leader
    /// keeps them outstanding for a retry, so their resources would never be offered again.
    pub fn decline(&mut self, offer_ids: Vec<OfferId>) {
        if offer_ids.is_empty() || faults::is(Fault::KeepOffers) {
            return;
        }
        let mut call = self.call(call::Type::Decline);
        call.decline = Some(call::Decline {
            offer_ids,
            filters: Some(self.refuse()),
        });
        self.calls.push(call);
    }

    /// Returns how many more tasks of a job may start now.
    pub(super) fn free_slots(&self, job: &Job) -> usize {
        match job.spec.max_running as usize {
            _ if self.lack_of_space(job).is_some() => 0,
            // Runs that are tied to a specific agent are not interchangeable, so all of them must
            // be considered.
            0 if job.spec.every_agent || job.spec.is_stateful() => usize::MAX,
            0 => BATCH_MAX,
            limit => limit.saturating_sub(self.live.range(runs_of(job.id)).count()),
        }
    }

    /// Adds the task of a run to an offer, with these further environment variables.
    pub(super) fn launch(
        &mut self,
        now: Millis,
        (id, index): (JobId, Index),
        room: &mut Room,
        variables: &[(&str, String)],
    ) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let Some(run) = job.runs.get(index as usize) else {
            return;
        };
        let spec = Arc::clone(job.target(index).0);
        let agent = AgentId::from(&room.offer.agent_id);
        let existing = self.hosts.get(agent.as_str()).map(|it| it.volumes.clone());
        let instance = (&*spec, index, self.role_of(&spec));
        // The run stays queued if its volumes are not on offer yet, or if an earlier launch on the
        // same offer took its fixed port.
        let mut free = room.free.clone();
        let taken = volumes::take(
            instance,
            &existing.unwrap_or_default(),
            &room.volumes,
            &mut free,
        );
        let (Some(taken), Some(resources)) = (taken, task::take(&mut free, &spec, run.failures))
        else {
            return;
        };
        let place = Place {
            job: id,
            index,
            number: run.next_number(),
        };
        let mut info = task::info(job, &place, &agent, &resources);
        task::add_variables(&mut info, variables);
        let live = if spec.sidecars.is_empty() {
            info.resources.extend(taken.resources);
            let live = task::live(&info, &place, room.agent(), now);
            self.sizes.count_launch(sizes::of(&info));
            room.tasks.push(info);
            live
        } else {
            let run = (job, &place, self.framework_id());
            let group = task::group::launch(run, info, &resources, taken.resources);
            let Some(main) = group.as_ref().and_then(|it| it.task_group.tasks.last()) else {
                return;
            };
            let live = task::live(main, &place, room.agent(), now);
            self.sizes.count_launch(group.as_ref().map_or(0, sizes::of));
            room.groups.extend(group);
            live
        };
        room.operations.extend(taken.operations);
        if self
            .hosts
            .get(agent.as_str())
            .is_some_and(|it| it.lending.lends_idle)
        {
            let taken = as_revocable(&lendable(&(&room.free - &free)));
            room.revocable -= taken.with_allocation(room.revocable.allocation_role());
        }
        room.free = free;
        self.freed.remove(agent.as_str());
        if spec.is_stateful() {
            self.claim_agent(&spec, index, agent.as_str());
        }
        self.remove_ready(id, index);
        self.live.insert((id, index));
        if let Some(run) = self.run_mut(id, index) {
            (run.live, run.considered_at, run.not_before) = (Some(live), None, None);
        }
    }

    fn accept(&mut self, mut room: Room) {
        let has_tasks = !room.tasks.is_empty();
        let launch = operation::Launch {
            task_infos: room.tasks,
        };
        let launch = offer::Operation {
            r#type: Some(operation::Type::Launch as i32),
            launch: Some(launch),
            ..offer::Operation::default()
        };
        room.operations.extend(has_tasks.then_some(launch));
        room.operations
            .extend(room.groups.into_iter().map(|group| offer::Operation {
                r#type: Some(operation::Type::LaunchGroup as i32),
                launch_group: Some(group),
                ..offer::Operation::default()
            }));
        let mut call = self.call(call::Type::Accept);
        call.accept = Some(call::Accept {
            offer_ids: room.ids,
            operations: room.operations,
            filters: Some(self.refuse()),
        });
        self.calls.push(call);
    }

    /// Declines offers with a filter that lasts until every other role has had its turn.
    fn refuse(&self) -> Filters {
        Filters {
            refuse_seconds: Some(REFUSED_SECONDS * self.roles.competing() as f64),
        }
    }
}
