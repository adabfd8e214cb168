//! Offers: queued runs are launched in the order of the queue, and the rest is declined.

use caprock_model::{AgentId, Millis, Resources};
use caprock_proto::mesos::v1::offer::{self, operation};
use caprock_proto::mesos::v1::scheduler::call;
use caprock_proto::mesos::v1::{Filters, Offer, TaskInfo};

use super::{Jobs, runs_of};
use crate::cluster::Host;
use crate::job::{Agent, Index, Job, JobId};
use crate::task::{self, Place};

/// Declined resources are offered again after this time, or as soon as more become free.
const REFUSED_SECONDS: f64 = 1.0;
/// Maximum number of runs of one job that are matched against one set of offers.
const BATCH_MAX: usize = 2_000;

/// An offer and the tasks that are launched on it.
pub(super) struct Room {
    pub offer: Offer,
    pub free: Resources,
    tasks: Vec<TaskInfo>,
}

impl Room {
    fn new(offer: Offer) -> Self {
        let free = Resources::from_protos(&offer.resources).unwrap_or_default();
        Self {
            free: task::divisible(&free),
            offer,
            tasks: Vec::new(),
        }
    }

    fn agent(&self) -> Agent {
        let url = self.offer.url.as_ref().map(|url| &url.address);
        let host = &self.offer.hostname;
        let address = match url {
            Some(url) => format!("{}:{}", url.ip.as_deref().unwrap_or(host), url.port),
            None => format!("{host}:5051"),
        };
        Agent {
            id: self.offer.agent_id.value.clone(),
            address,
        }
    }
}

impl Jobs {
    /// Launches queued runs on these offers and declines the unused ones.
    pub fn offers(&mut self, now: Millis, offers: Vec<Offer>) {
        let mut rooms: Vec<Room> = offers.into_iter().map(Room::new).collect();
        for room in &rooms {
            let host = self.hosts.entry(room.offer.agent_id.value.clone());
            host.or_insert_with(|| Host::from_offer(&room.offer, room.free.counts()));
        }
        let runs = self.startable();
        for (id, index) in &runs {
            if let Some(run) = self.run_mut(*id, *index) {
                run.considered_at.get_or_insert(now);
            }
        }
        for (id, index, room) in self.place(now, &runs, &rooms) {
            self.launch(now, id, index, &mut rooms[room]);
        }
        let (used, unused): (Vec<Room>, Vec<Room>) =
            rooms.into_iter().partition(|room| !room.tasks.is_empty());
        for room in used {
            self.accept(room);
        }
        if unused.is_empty() {
            return;
        }
        let mut call = self.call(call::Type::Decline);
        call.decline = Some(call::Decline {
            offer_ids: unused.into_iter().map(|room| room.offer.id).collect(),
            filters: Some(refuse()),
        });
        self.calls.push(call);
    }

    /// The ready runs that their job's `max_running` allows to start.
    fn startable(&self) -> Vec<(JobId, Index)> {
        let mut runs = Vec::new();
        let mut from = 0;
        while let Some((id, _)) = self.ready.range((from, 0)..).next().copied() {
            let allowed = self.jobs.get(&id).map_or(0, |job| self.free_slots(job));
            runs.extend(self.ready.range(runs_of(id)).take(allowed).copied());
            from = id + 1;
        }
        runs
    }

    /// How many more tasks of a job may start now.
    pub(super) fn free_slots(&self, job: &Job) -> usize {
        match job.spec.max_running as usize {
            // Pinned runs are not interchangeable, so none of them may be left out.
            0 if job.spec.every_agent => usize::MAX,
            0 => BATCH_MAX,
            limit => limit.saturating_sub(self.live.range(runs_of(job.id)).count()),
        }
    }

    fn launch(&mut self, now: Millis, id: JobId, index: Index, room: &mut Room) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let Some(run) = job.runs.get(index as usize) else {
            return;
        };
        // The run stays queued if an earlier launch on the same offer took its fixed port.
        let Some(resources) = task::take(&mut room.free, &job.spec) else {
            return;
        };
        let place = Place {
            job: id,
            index,
            number: run.next_number(),
        };
        let agent = AgentId::from(&room.offer.agent_id);
        let info = task::info(job, &place, &agent, &resources);
        let live = task::live(&info, &place, room.agent(), now);
        room.tasks.push(info);
        self.ready.remove(&(id, index));
        self.live.insert((id, index));
        if let Some(run) = self.run_mut(id, index) {
            (run.live, run.considered_at, run.not_before) = (Some(live), None, None);
        }
    }

    fn accept(&mut self, room: Room) {
        let launch = operation::Launch {
            task_infos: room.tasks,
        };
        let launch = offer::Operation {
            r#type: Some(operation::Type::Launch as i32),
            launch: Some(launch),
            ..offer::Operation::default()
        };
        let mut call = self.call(call::Type::Accept);
        call.accept = Some(call::Accept {
            offer_ids: vec![room.offer.id],
            operations: vec![launch],
            filters: Some(refuse()),
        });
        self.calls.push(call);
    }
}

fn refuse() -> Filters {
    Filters {
        refuse_seconds: Some(REFUSED_SECONDS),
    }
}
