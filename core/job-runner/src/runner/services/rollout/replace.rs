//! Starts the tasks that the runs of a service lack, and stops those that they no longer need.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_jobs::{Index, JobId};
use caprock_model::{DurationMs, Millis};

use super::lineup::Lineup;
use super::overlap::Overlap;
use super::stops::{Stop, Turns};
use crate::job::{Job, Killed, Live, Run};
use crate::runner::Jobs;
use crate::runner::services::capacity::{Capacity, Room};

/// How often an update checks whether a lost instance has found room, because other jobs free
/// resources without waking the service.
const ROOM_INTERVAL: DurationMs = DurationMs::from_secs(5);

/// What one run does next.
struct Step {
    index: Index,
    /// The numbers of the tasks that stay, the most important one first.
    kept: Vec<u32>,
    /// Set if a task has to exit before the run continues. The numbers replace `kept` once the stop
    /// is cleared, and begin with that task.
    stop: Option<(Stop, Vec<u32>)>,
    is_settled: bool,
    starts_goal: bool,
    /// When the run may start the proven version beside the new one, if it has to.
    cover_at: Option<Millis>,
    /// Whether the run is down, and only the proven version could start now.
    depends_on_cover: bool,
    was_cover_next: bool,
}

impl Step {
    fn starts_cover(&self, now: Millis) -> bool {
        self.cover_at.is_some_and(|at| at <= now)
    }
}

impl Jobs {
    pub(super) fn replace_instances(&mut self, now: Millis, id: JobId, parallel: usize) {
        if self.keep_quarantined_instances(id) {
            return;
        }
        let job = &self.jobs[&id];
        if is_steady(job) {
            return;
        }
        let (steps, mut turns) = steps(now, self, job, parallel);
        let mut starting = Vec::new();
        for step in steps {
            let (index, starts_cover) = (step.index, step.starts_cover(now));
            let stop = step.stop.as_ref();
            let stop = stop.filter(|(stop, _)| self.clear_stop(now, id, stop, &turns));
            let kept = stop.map_or(&step.kept, |(_, kept)| kept);
            self.arrange(id, index, kept, step.starts_goal || starts_cover);
            self.jobs[(id, index)].cover.is_next = starts_cover;
            if let Some(at) = step.cover_at.filter(|at| *at > now) {
                self.services.wake_at(&mut self.jobs[&id], at);
            }
            if stop.is_some() {
                turns.busy += usize::from(step.is_settled);
                self.kill_live(id, index, Killed::Replaced);
            } else if step.starts_goal || starts_cover {
                starting.push(step);
            }
        }
        let losses_go_first = self.make_room_for_losses(now, id, &starting);
        for step in starting {
            self.queue_step(now, id, &step, losses_go_first);
        }
    }

    /// Stops the tasks of a run that are not among `kept`. The first of the others becomes the live
    /// task, unless the run `starts` a new one.
    pub(crate) fn arrange(&mut self, id: JobId, index: Index, kept: &[u32], starts: bool) {
        let run = &mut self.jobs[(id, index)];
        let others = run.tasks.arrange(kept, starts);
        if run.live().is_some() {
            self.dequeue(id, index);
            self.live.insert((id, index));
        } else {
            self.live.remove(&(id, index));
        }
        for task in others {
            self.stop(id, index, &task);
        }
    }

    /// Frees resources for a lost instance by stopping one of another version that does not serve.
    /// Returns whether the new version has to leave the free resources to lost instances.
    fn make_room_for_losses(&mut self, now: Millis, id: JobId, starting: &[Step]) -> bool {
        // An instance that is tied to its agent competes with no other one.
        let is_movable = |job: &&Job| !job.spec.every_agent && !job.proven().0.is_stateful();
        let job = self.jobs.get(&id).filter(is_movable);
        let Some(job) = job.filter(|job| job.fallback.is_none() || job.has_working_fallback())
        else {
            return false;
        };
        let proven = job.proven().1;
        // A version that keeps failing must not take the room of the update that corrects it.
        let is_loss = |index: &Index| {
            let failures = self
                .jobs
                .run(id, *index)
                .map(|run| match run.cover.is_next {
                    true => run.cover.failures,
                    false => run.failures,
                });
            job.target(*index).1 == proven && failures.is_some_and(|it| it <= 1)
        };
        let Some(lost) = starting.iter().map(|step| step.index).find(is_loss) else {
            return false;
        };
        let is_idle = |it: &&Live| it.version != proven && !it.may_serve() && !it.overdue;
        let runs = job.used_runs();
        let idle = runs.filter_map(|(index, run)| Some((index, run.kept().find(is_idle)?)));
        let idle: BTreeMap<Index, &Live> = idle.collect();
        if job.fallback.is_none() && idle.is_empty() {
            return false;
        }
        let capacity = Capacity::new(self, job, lost).with_quota_of_drained_task();
        let room = capacity.room_beside(&idle);
        if let Room::Behind(index) = room {
            let tasks = self.jobs.run(id, index).into_iter().flat_map(Run::kept);
            let others = tasks.filter(|it| !is_idle(it));
            let kept: Vec<u32> = others.map(|it| it.number).collect();
            self.arrange(id, index, &kept, true);
            self.wake_service(id);
        }
        (self.services).wake_at(&mut self.jobs[&id], now + ROOM_INTERVAL);
        room != Room::Missing
    }

    /// Queues a run for one of the tasks that it lacks.
    fn queue_step(&mut self, now: Millis, id: JobId, step: &Step, losses_go_first: bool) {
        let index = step.index;
        let has_joined = self.jobs[&id].has_joined(index);
        let prefers_cover = losses_go_first || step.depends_on_cover || !step.starts_goal;
        let is_cover = step.starts_cover(now) && prefers_cover;
        let run = &mut self.jobs[(id, index)];
        run.cover.is_next = is_cover;
        let at = run.not_before.filter(|_| !is_cover).unwrap_or(now);
        let is_queued = self.queue.ready.contains(&(id, index));
        if has_joined && !is_cover && losses_go_first {
            self.dequeue(id, index);
        } else if !is_queued || at > now || is_cover != step.was_cover_next {
            self.dequeue(id, index);
            self.wait_until(id, index, at, now);
        }
    }
}

/// Returns whether a service has nothing to replace. Its runs without a task are queued already.
fn is_steady(job: &Job) -> bool {
    let is_current = |(index, run): (Index, &Run)| {
        run.previous().is_empty() && !run.live().is_some_and(|it| job.is_obsolete(index, it))
    };
    job.fallback.is_none() && job.used_runs().all(is_current)
}

/// Returns when a run that needs the proven version may start it.
///
/// Without a spare agent, that version would take the agent of the new one. It then starts only if
/// the run is down and the new version has no room. For example, a run joins without securing room
/// while its agent is restarting, and its instance may crash later.
fn cover_at(
    now: Millis,
    lineup: &Lineup<'_>,
    overlap: &Overlap<'_>,
    depends_on_cover: bool,
) -> Option<Millis> {
    let may_follow = overlap.allows_both_versions() && lineup.is_down();
    if overlap.allows_cover(lineup.index) || (may_follow && depends_on_cover) {
        return Some(lineup.run.cover.not_before.unwrap_or(now));
    }
    may_follow.then_some(now + ROOM_INTERVAL)
}

fn has_room_for_new_version(jobs: &Jobs, job: &Job, index: Index) -> bool {
    jobs.places.secured_on((job.id, index)).is_some()
        || Capacity::for_spec(jobs, job, index, &job.spec).has_free_room()
}

fn steps(now: Millis, jobs: &Jobs, job: &Job, parallel: usize) -> (Vec<Step>, Turns) {
    let overlap = Overlap::new(jobs, job);
    let lineups: Vec<Lineup<'_>> = Lineup::all(job).collect();
    let busy = lineups.iter().filter(|it| !it.is_settled()).count();
    let mut turns = Turns { parallel, busy };
    let has_working_fallback = job.has_working_fallback();
    let mut steps = Vec::new();
    for lineup in lineups {
        let (index, run) = (lineup.index, lineup.run);
        // Nothing could start in the place of an instance that serves its draining agent.
        let is_exiting = |it: &Live| it.killed.is_some() || (job.spec.every_agent && it.draining);
        if run.live().is_some_and(is_exiting) {
            continue;
        }
        let obstacle = lineup.tasks().find(|it| overlap.must_stop_first(index, it));
        // Replacing an instance that is down, or starting a replacement before a draining instance
        // stops, does not reduce availability and so need not wait. A drain also has a deadline.
        let is_useful = |it: &Live| match obstacle {
            Some(_) => it.may_serve() || it.lost_since().is_some(),
            None => it.may_serve() && !it.draining,
        };
        let has_begun = run.live().is_none() || lineup.has_turn();
        let needs_turn = !has_begun && lineup.tasks().any(is_useful);
        let obstacle = obstacle.filter(|_| lineup.needs_goal());
        let mut starts_goal = lineup.needs_goal() && obstacle.is_none();
        if starts_goal && needs_turn {
            starts_goal = turns.has_free();
            turns.busy += usize::from(starts_goal && lineup.is_settled());
        }
        let stop = obstacle.map(|task| {
            let (spec, version) = job.goal(index);
            let stop = Stop {
                index,
                successor: (Arc::clone(spec), version),
                needs_turn,
            };
            let staying = lineup
                .tasks()
                .filter(|it| !overlap.must_stop_first(index, it));
            let kept = [task].into_iter().chain(staying);
            (stop, kept.map(|it| it.number).collect())
        });
        let needs_cover = lineup.needs_cover()
            && obstacle.is_none()
            && has_working_fallback
            && job.had_instance(index);
        let depends_on_cover =
            needs_cover && lineup.is_down() && !has_room_for_new_version(jobs, job, index);
        steps.push(Step {
            index,
            kept: lineup.tasks().map(|it| it.number).collect(),
            stop,
            is_settled: lineup.is_settled(),
            starts_goal,
            cover_at: needs_cover
                .then(|| cover_at(now, &lineup, &overlap, depends_on_cover))
                .flatten(),
            depends_on_cover,
            was_cover_next: run.cover.is_next,
        });
    }
    (steps, turns)
}
