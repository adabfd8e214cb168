//! Moves a service or a schedule to another team.
//!
//! The job belongs to the new team at once, and its instances are replaced as in an update. There
//! is no automatic rollback, which would give the job back to its former team. The volumes of each
//! instance are renamed between its old and its new task, so that their role and their ID name the
//! new team. The job keeps its host names and ports, because they cannot be assigned to the new
//! team while a job of the former one uses them.

use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::deployment::DeploymentRequest;
use caprock_jobs::spec::Spec;
use caprock_leader_api::{JobCall, VolumeMove};
use caprock_model::team::{self, Teams};
use caprock_model::{Millis, Resource};

use super::successors::SuccessorCheck;
use super::volume_bindings::VolumeBindings;
use super::{Origin, Services};
use crate::cluster::Hosts;
use crate::job::{Job, Phase};
use crate::runner::limits::sizes::Change;
use crate::runner::outbox::Outbox;
use crate::runner::{Changed, FormerVolumes, JobTable, Jobs, Refusal, VolumeBinding};
use crate::task::volumes;

impl Services {
    fn obstacle_to_move(&self, jobs: &JobTable, job: &Job, spec: &Spec) -> Option<String> {
        let (name, team) = (spec.qualified_name(), spec.team().unwrap_or(team::DEFAULT));
        let is_updating = job.fallback.is_some()
            || job.pending.is_some()
            || job
                .live()
                .any(|task| job.is_service() && task.version != job.version);
        if !job.is_updatable() {
            Some("only an unfinished service or schedule can move; submit it in the team".into())
        } else if job.phase != Phase::Active || is_updating {
            Some("it is being deployed; wait for that, or roll it back".to_owned())
        } else if jobs.updatable_named(&name).is_some() {
            Some(format!(
                "the team '{team}' has a job of this name; cancel that first"
            ))
        } else if job.is_service() && self.volumes.of(&name).next().is_some() {
            Some(format!(
                "the team '{team}' has volumes of this name; destroy them first"
            ))
        } else {
            None
        }
    }
}

impl VolumeBindings {
    fn obstacle_of_volumes(&self, hosts: &Hosts, job: &Job, role: &str) -> Option<String> {
        let bindings = self.of(&job.spec.qualified_name());
        let mut bindings = bindings.filter(|_| job.is_service());
        bindings.find_map(|(key, binding)| {
            let (index, agent) = (key.1, &binding.hostname);
            let host = hosts.get(&binding.agent);
            let is_ready = binding.created && binding.former.is_none();
            let Some(host) = host.filter(|it| is_ready && it.accepts_tasks()) else {
                return Some(format!(
                    "the volumes of instance {index} are not available on {agent}; wait for that \
                     agent, or detach the instance if its data is lost"
                ));
            };
            if host.stock.is_legacy {
                return Some(format!(
                    "the agent {agent} runs Mesos, which cannot move volumes; migrate it first"
                ));
            }
            let mut volumes = binding.volumes_on(host, key);
            let is_fixed = volumes.any(|(id, it)| volumes::renamed(it, role, id).is_none());
            is_fixed.then(|| {
                format!(
                    "the disk of instance {index} on {agent} is reserved for the role '{}' by the \
                     agent's flags; give that role to the team with 'caprock team update --roles'",
                    binding.role
                )
            })
        })
    }

    /// Stores the bindings of a service under its new name, each with where its volumes still are.
    fn hand_over(&mut self, job: &Job, (spec, role): (&Spec, &str), changed: &mut Changed) {
        let bindings = self.of(&job.spec.qualified_name());
        let bindings = bindings.filter(|_| job.is_service());
        let bindings: Vec<_> = bindings
            .map(|(key, it)| (key.clone(), it.clone()))
            .collect();
        for ((name, index), binding) in bindings {
            let former = FormerVolumes {
                name: name.clone(),
                role: binding.role.clone(),
            };
            let moved = VolumeBinding {
                role: role.to_owned(),
                former: Some(former),
                ..binding
            };
            self.set((name, index), None, changed);
            self.set((spec.qualified_name(), index), Some(moved), changed);
        }
    }

    /// Renames the volumes of moved services that no task uses, and ends the moves that are done.
    /// Returns whether any is.
    pub fn rename_moved(
        &mut self,
        hosts: &Hosts,
        outbox: &mut Outbox,
        changed: &mut Changed,
    ) -> bool {
        let mut done = Vec::new();
        for (key, binding) in self.moving() {
            let Some(host) = hosts.get(&binding.agent) else {
                continue;
            };
            let mut left = binding.former_volumes_on(host, key.1).peekable();
            if left.peek().is_none() {
                let mut binding = binding.clone();
                binding.former = None;
                done.push((key.clone(), binding));
                continue;
            }
            let used = host.stock.used_by_jobs.persistent_volumes();
            let is_unused = |from: &Resource| {
                (used.iter()).all(|it| it.persistence_id() != from.persistence_id())
            };
            for (volume, from) in left.filter(|it| host.stock.is_offerable && is_unused(it.1)) {
                let id = volumes::id(&key.0, key.1, volume);
                let moved = volumes::renamed(from, &binding.role, &id).map(|to| VolumeMove {
                    agent: host.id.clone(),
                    from: from.clone(),
                    to,
                });
                outbox.claims.extend(moved.map(JobCall::MoveVolume));
            }
        }
        let is_any_done = !done.is_empty();
        for (key, binding) in done {
            self.set(key, Some(binding), changed);
        }
        is_any_done
    }
}

impl Jobs {
    /// Returns the definition that a job would have in another team, with that team's first role.
    pub(crate) fn moved_spec(&self, id: JobId, team: &str) -> Result<Spec, Refusal> {
        let spec = self.spec(id);
        let spec = spec.ok_or_else(|| Refusal::Unknown(id.to_string()))?;
        let role = match team::stored(team) {
            None => None,
            name => {
                let known = self.teams.get(name);
                let known = known.ok_or_else(|| Refusal::Conflict(Teams::unknown(team).0))?;
                if !known.users.contains(&spec.user) {
                    return Err(Refusal::Conflict(format!(
                        "'{}' runs as the user '{}', which the team '{team}' does not have: add it \
                         with 'caprock team update {team} --users', or first submit the job with \
                         one of [{}]",
                        spec.name,
                        spec.user,
                        known.users.join(", ")
                    )));
                }
                let is_own = |role: &&String| self.teams.of_role(role) == name;
                let own = spec.role.as_ref().filter(is_own);
                own.or(known.roles.first()).cloned()
            }
        };
        Ok(Spec {
            team: team::stored(team).map(str::to_owned),
            role,
            ..spec.clone()
        })
    }

    /// Gives a job the definition from [`Self::moved_spec`].
    pub(crate) fn move_job(&mut self, now: Millis, id: JobId, spec: Spec) -> Result<(), Refusal> {
        self.mode.require_enabled()?;
        let job = &self.jobs[&id];
        if job.spec.team() == spec.team() {
            return Ok(());
        }
        job.require_definition(&job.spec)?;
        let (volumes, role) = (&self.services.volumes, self.roles.role_of(&spec));
        let obstacle = self.services.obstacle_to_move(&self.jobs, job, &spec);
        let obstacle = obstacle
            .or_else(|| volumes.obstacle_of_volumes(&self.hosts, job, role))
            .or_else(|| self.obstacle_to_successors(job, &spec));
        if let Some(obstacle) = obstacle {
            let text = format!("cannot move '{}': {obstacle}", spec.name);
            return Err(Refusal::Conflict(text));
        }
        self.roles
            .check((&self.jobs, &self.teams), std::slice::from_ref(&spec), None)?;
        self.sizes
            .take_to_change(&self.jobs[&id], &self.live, &spec, Change::NewVersion)?;
        (self.services.volumes).hand_over(job, (&spec, role), &mut self.changed);
        self.quarantine.confirm_service(id, &mut self.changed);
        // The queue and the table find a job by its role and its name, which both change.
        for index in self.jobs.indexes(id) {
            self.dequeue(id, index);
        }
        let before = self.jobs[&id].goals();
        match self.jobs[&id].is_service() {
            true => self.move_service(now, id, Arc::new(spec)),
            false => {
                let mut job = self.jobs.remove(id);
                job.spec = Arc::new(spec);
                self.jobs.insert(job);
            }
        }
        self.roles.note(&self.jobs[&id]);
        self.occupancy.note(&self.jobs[&id]);
        self.begin_deployment(id, &before, Origin::new(DeploymentRequest::Move, ""));
        Ok(())
    }

    /// Says why the instances could not start in the new team. Waiting is not enough here: without
    /// a version to fall back to, an instance that crashed in the meantime would stay down.
    fn obstacle_to_successors(&self, job: &Job, spec: &Spec) -> Option<String> {
        let successor = SuccessorCheck::new(self, job, spec);
        let runs: Vec<_> = job.used_runs().map(|(index, _)| index).collect();
        let limit = successor.exceeded_limit(&runs);
        let limit =
            limit.map(|it| format!("{it}; raise that quota, or stop other jobs of the team"));
        successor.find_misfit().map(|it| it.text).or(limit)
    }

    fn move_service(&mut self, now: Millis, id: JobId, spec: Arc<Spec>) {
        let mut job = self.jobs.remove(id);
        super::Versions::of(&mut job, &mut self.changed).start(now, spec);
        (job.fallback, job.unpromoted) = (None, false);
        self.jobs.insert(job);
        self.restart_progress(id);
    }
}
