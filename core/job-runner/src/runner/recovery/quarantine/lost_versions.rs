//! Gives a service whose instances are newer than the restored state a version for them.
//!
//! The definition of that version is a [stand-in](Spec::is_stand_in), from which no task starts. A
//! submission replaces it in an ordinary update, and falls back to it if that fails. So only a
//! rollback or an operator's decision starts the restored definition again.

use std::sync::Arc;

use caprock_jobs::record::Key;
use caprock_jobs::record::quarantine::{Quarantined, Subject};
use caprock_jobs::spec::{INSTANCES_MAX, Spec};
use caprock_jobs::{Index, JobId};
use caprock_model::task::is_terminal;
use caprock_model::{Millis, Resource};
use caprock_proto::mesos::v1::TaskState;

use super::lost_tasks::LostTask;
use crate::job::{Fallback, Job, Live, Phase};
use crate::quarantine::SKIPPED_NUMBERS;
use crate::runner::services::Versions;
use crate::runner::{FormerVolumes, Jobs, KnownTask, VolumeBinding};
use crate::task;

impl Jobs {
    /// Prepares a service for its tasks. A terminal one also shows that its version has run.
    pub(super) fn prepare_service(
        &mut self,
        now: Millis,
        id: JobId,
        newest: &LostTask<'_>,
        tasks: &[LostTask<'_>],
    ) {
        let found = task::stand_in(&newest.known.info, self.roles.default_role());
        let number = newest.version.unwrap_or_default();
        let is_known = self.services.ids().contains(&id);
        let is_new = !is_known || self.lacks_version(id, number, &found);
        if is_new && !self.take_name(now, id, &found, tasks) {
            return;
        }
        if self.jobs[&id].phase == Phase::Blocked && !self.quarantine.is_confirmed(id) {
            self.skip_dependencies(now, id);
        }
        if is_new {
            self.add_lost_version(now, id, number, found);
        }
        let job = &mut self.jobs[&id];
        if job.versions < number {
            job.versions = number;
            self.changed.insert(Key::Job(id));
        }
        if !self.quarantine.is_enabled {
            return;
        }
        for task in tasks {
            if !self.quarantine.is_confirmed(id) && !self.jobs.knows_task(task.name()) {
                self.make_room_for(id, task);
                self.follow_update(id, task);
            }
        }
        // A user has submitted the restored definition, so later updates may fall back to it.
        let job = &self.jobs[&id];
        let is_newer = |version| self.quarantine.is_newer_version(id, version);
        let is_contested = tasks.iter().any(|it| self.is_on_other_volumes(it.known));
        if is_newer(number) && !is_newer(job.version) && !is_contested {
            self.quarantine.release(job, &mut self.changed);
        }
    }

    /// Returns whether a service could start a definition that is older than a task's.
    fn lacks_version(&self, id: JobId, number: u32, found: &Spec) -> bool {
        let (job, quarantine) = (&self.jobs[&id], &self.quarantine);
        let has_moved = job.spec.team() != found.team();
        if !quarantine.is_newer_version(id, number) || !(quarantine.is_enabled || has_moved) {
            false
        } else if quarantine.is_confirmed(id) {
            let is_unproven =
                job.fallback.is_some() || job.pending.is_some() || !job.update_failed.is_empty();
            let is_restored = !quarantine.is_newer_version(id, job.proven().1);
            is_restored && is_unproven && job.phase == Phase::Active && !has_moved
        } else {
            !job.spec.is_stand_in() || number > job.version
        }
    }

    /// Makes the job of these tasks the only service of its name, and adds it if it is missing.
    /// Returns false if the tasks get no such job.
    fn take_name(&mut self, now: Millis, id: JobId, found: &Spec, tasks: &[LostTask<'_>]) -> bool {
        let other = self.jobs.updatable_named(&found.qualified_name());
        let other = other.filter(|it| it.id != id);
        let is_known = self.services.ids().contains(&id);
        // The lost entries have cancelled such a job, because they gave its name to this one.
        let is_cancelled = |other: &Job| {
            (is_known || other.id < id)
                && self.quarantine.is_enabled
                && (other.is_scheduled() || !self.quarantine.is_confirmed(other.id))
        };
        if let Some(heir) = other.filter(|it| !is_cancelled(it)) {
            let heir = heir.is_service().then_some(heir.id);
            for task in tasks {
                self.jobs.inherit(task.name(), heir);
            }
            self.cancel_id(now, id, false);
            return false;
        }
        // The runner has given up the tasks whose numbers a finished job knows.
        let is_unseen = |task: &LostTask<'_>| {
            let run = self.jobs.run(id, Index(task.id.index));
            task.is_kept() && run.is_none_or(|run| task.id.attempt > run.ended)
        };
        let replaces_other = other.is_some() && !self.jobs.contains_key(&id);
        if !is_known && !replaces_other && !tasks.iter().any(is_unseen) {
            return false;
        }
        let is_alike = |it: &&Job| {
            it.is_service()
                && it.spec.every_agent == found.every_agent
                && it.spec.user == found.user
        };
        let restored = other.filter(is_alike).map(|it| Arc::clone(&it.spec));
        if let Some(other) = other.map(|it| it.id) {
            self.cancel_id(now, other, false);
        }
        if !is_known {
            self.add_lost_service(now, id, found, restored, tasks);
        }
        true
    }

    /// Adds a service. Its first version is the `restored` definition of its name, if there is one.
    fn add_lost_service(
        &mut self,
        now: Millis,
        id: JobId,
        found: &Spec,
        restored: Option<Arc<Spec>>,
        tasks: &[LostTask<'_>],
    ) {
        let version = u32::from(restored.is_some());
        let spec = restored.unwrap_or_else(|| Arc::new(found.clone()));
        let job = Job {
            version,
            versions: version,
            ..Job::new(spec, now)
        };
        self.add_lost_job(id, job);
        if version > 0 {
            Versions::of(&mut self.jobs[&id], &mut self.changed).record(now);
        }
        let used = tasks.iter().map(|it| it.id.attempt).max().unwrap_or(0);
        let record = Quarantined {
            lowest_task_number: used.saturating_add(SKIPPED_NUMBERS),
            ..Quarantined::named(found.qualified_name())
        };
        (self.quarantine).set(Subject::Service, id, Some(record), &mut self.changed);
    }

    /// Puts a stand-in in the place of the restored definition. An update that a user has submitted
    /// since the restore continues.
    fn add_lost_version(&mut self, now: Millis, id: JobId, number: u32, found: Spec) {
        let is_confirmed = self.quarantine.is_confirmed(id);
        if !is_confirmed {
            self.skip_dependencies(now, id);
        }
        let spec = Arc::new(self.complete(id, found));
        self.follow_move(id, &spec);
        // The queue and the table find a job by its role and its name, which may both change.
        for index in self.jobs.indexes(id) {
            self.dequeue(id, index);
        }
        let mut job = self.jobs.remove(id);
        let abandoned = job.history.iter_mut().filter(|it| *it.0 > job.version);
        for (number, version) in abandoned.filter(|it| it.1.failure.is_empty()) {
            "it was rolled back on request".clone_into(&mut version.failure);
            self.changed.insert(Key::Version(id, *number));
        }
        let earlier = job.stand_in_version();
        let update = job.fallback.take().filter(|_| is_confirmed);
        let update = update.map(|_| (Arc::clone(&job.spec), job.version));
        let version = number.max(job.versions.max(job.version).saturating_add(1));
        (job.spec, job.version, job.versions) = (Arc::clone(&spec), version, version);
        job.update_failed.clear();
        Versions::of(&mut job, &mut self.changed).record(now);
        job.history
            .entry(version)
            .and_modify(|it| it.deployed = true);
        if let Some(update) = update {
            (job.spec, job.version) = update;
            job.fallback = Some(Fallback { spec, version });
        }
        let tasks = job.runs.iter_mut().flat_map(|run| run.tasks_mut());
        for task in tasks.filter(|it| Some(it.version) == earlier) {
            task.version = version;
        }
        self.insert(job);
        self.changed.insert(Key::Job(id));
        self.restart_progress(id);
    }

    /// Adds to a stand-in what only the restored definition knows, and removes the routes that
    /// belong to others.
    fn complete(&self, id: JobId, mut spec: Spec) -> Spec {
        let job = &self.jobs[&id];
        (spec.count, spec.every_agent) = (job.spec.count, job.spec.every_agent);
        let service = spec.service.get_or_insert_default();
        service.stop_first = job.stops_first();
        service.min_healthy_time = job.spec.service.as_ref().and_then(|it| it.min_healthy_time);
        let mut routes = std::mem::take(&mut service.routes);
        if routes.is_empty() {
            routes = job.spec.routes().to_vec();
        }
        for route in routes {
            let is_own = job.version > 0 && job.spec.routes().contains(&route);
            let mut alone = spec.clone();
            alone.service.get_or_insert_default().routes = vec![route.clone()];
            if is_own
                || self
                    .services
                    .check_routes(&self.jobs, &self.teams, &[alone])
                    .is_ok()
            {
                spec.service.get_or_insert_default().routes.push(route);
            }
        }
        spec
    }

    /// Lets the volumes follow that a lost move to another team had not reached yet.
    fn follow_move(&mut self, id: JobId, spec: &Spec) {
        let (old, new) = (self.jobs[&id].spec.qualified_name(), spec.qualified_name());
        let volumes = &mut self.services.volumes;
        let bindings = volumes.of(&old).filter(|_| old != new);
        for (index, binding) in Vec::from_iter(bindings.map(|(key, it)| (key.1, it.clone()))) {
            volumes.set((old.clone(), index), None, &mut self.changed);
            if volumes.get(&new, index).is_some() {
                continue;
            }
            let (name, role) = (old.clone(), binding.role.clone());
            let moved = VolumeBinding {
                role: self.roles.role_of(spec).to_owned(),
                former: binding
                    .former
                    .clone()
                    .or(Some(FormerVolumes { name, role })),
                ..binding
            };
            volumes.set((new.clone(), index), Some(moved), &mut self.changed);
        }
    }

    /// Repeats the scaling or the choice of an agent that has preceded a task.
    fn make_room_for(&mut self, id: JobId, task: &LostTask<'_>) {
        let (job, index) = (&mut self.jobs[&id], Index(task.id.index));
        let (at, agent) = (index.position(), &task.known.agent.id);
        if index.0 >= INSTANCES_MAX || !task.is_kept() {
            return;
        }
        if job.spec.every_agent && job.pins.get(at) != Some(agent) {
            job.pins.resize(job.pins.len().max(at + 1), agent.clone());
            let mut pins = job.pins.clone();
            pins.iter_mut()
                .filter(|it| *it == agent)
                .for_each(String::clear);
            pins[at].clone_from(agent);
            self.resize(id);
            self.repin(id, &pins);
        } else if !job.spec.every_agent && at >= job.runs.len() {
            let scaled = Arc::new(job.spec.with_count(index.0 + 1));
            self.update_service(self.clock.now(), id, scaled);
        }
    }

    /// Records that an update of the restored state had reached the run of a task.
    fn follow_update(&mut self, id: JobId, task: &LostTask<'_>) {
        let (job, index) = (&self.jobs[&id], Index(task.id.index));
        let version = job.version;
        let is_new = job.fallback.is_some() && task.version == Some(version);
        if !is_new || job.is_surplus(index) || job.has_joined(index) {
            return;
        }
        if !job.may_join(index) {
            self.change_service(id, |versions| versions.skip_canaries());
        }
        self.jobs[(id, index)].joined = version;
        self.changed.insert(Key::Run(id, index));
    }

    /// Returns whether a lost task runs on volumes that are not those of its instance.
    pub(super) fn is_on_other_volumes(&self, task: &KnownTask) -> bool {
        let is_leaving = matches!(
            task.state,
            TaskState::TaskUnreachable | TaskState::TaskKilling
        );
        if !task.has_lost_launch || is_leaving || is_terminal(task.state) {
            return false;
        }
        let place = self.jobs.place(&task.info.task_id.value);
        let place = place.filter(|it| self.services.ids().contains(&it.job));
        place.is_some_and(|place| {
            let name = self.jobs[&place.job].spec.qualified_name();
            let binding = self.services.volumes.get(&name, place.index);
            let resources = task::resources_of(&task.info);
            !self.quarantine.is_released(place.job)
                && resources.iter().any(Resource::is_persistent_volume)
                && binding.is_none_or(|binding| binding.agent != task.agent.id)
        })
    }

    /// Returns the version as which a task is adopted. A lost number may have been assigned again,
    /// so without a stand-in the task gets one that no version has, and is replaced.
    pub(crate) fn adopted_version(&self, id: JobId, task: &Live) -> u32 {
        let is_lost = self.quarantine.is_newer_version(id, task.version)
            || self.jobs.is_inherited(&task.task);
        match is_lost {
            true => self
                .jobs
                .get(&id)
                .and_then(Job::stand_in_version)
                .unwrap_or(0),
            false => task.version,
        }
    }
}

impl Job {
    /// Returns the number of the stand-in that the service runs, or falls back to.
    pub(crate) fn stand_in_version(&self) -> Option<u32> {
        let (spec, version) = self.proven();
        spec.is_stand_in().then_some(version)
    }
}
