//! Expresses each request as the definitions that it affects, before and after.

use std::borrow::Cow;

use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;

use crate::faults::{self, Fault};
use crate::job::{Job, Phase};
use crate::runner::{Action, JobTable};

/// A request that changes jobs.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request<'a> {
    Submit(&'a [Spec]),
    /// Cancels a job, or some of its tasks.
    Cancel(JobId),
    Retry(JobId),
    Act(JobId, Action),
    /// Gives a job this definition in another team.
    Move(JobId, &'a Spec),
    /// Changes the runner as a whole, which affects the jobs of all teams.
    Administer(caprock_access::Action),
}

/// What a request does to one definition.
#[derive(Debug)]
pub(super) struct Change<'a> {
    /// The definition that exists. It is `None` for new work.
    pub before: Option<Cow<'a, Spec>>,
    /// The definition with which the request starts tasks. It is `None` if it starts none.
    pub after: Option<Cow<'a, Spec>>,
    /// Whether `before` is a version that an update replaces, and that runs until then.
    pub is_previous: bool,
}

impl<'a> Change<'a> {
    fn between(before: Option<&'a Spec>, after: Option<Cow<'a, Spec>>) -> Self {
        Self {
            before: before.map(Cow::Borrowed),
            after,
            is_previous: false,
        }
    }

    fn new_job(spec: &'a Spec) -> Self {
        Self::between(None, Some(Cow::Borrowed(spec)))
    }

    fn stops(spec: &'a Spec) -> Self {
        Self::between(Some(spec), None)
    }

    fn keeps(spec: &'a Spec) -> Self {
        Self::between(Some(spec), Some(Cow::Borrowed(spec)))
    }

    fn replaces(before: &'a Spec, after: Spec) -> Self {
        Self::between(Some(before), Some(Cow::Owned(after)))
    }

    fn resizes(spec: &'a Spec, count: u32) -> Self {
        match count > spec.count && !faults::is(Fault::GrowUnchecked) {
            true => Self::replaces(spec, spec.with_count(count)),
            false => Self::stops(spec),
        }
    }

    fn resizes_previous(spec: &'a Spec, count: u32) -> Self {
        Self {
            is_previous: true,
            ..Self::resizes(spec, count)
        }
    }

    /// Returns whether only the count differs.
    pub fn is_growth(&self) -> bool {
        let both = self.before.as_deref().zip(self.after.as_deref());
        both.is_some_and(|(before, after)| before.with_count(after.count) == *after)
    }
}

impl JobTable {
    /// Returns every definition that a request would affect.
    pub(super) fn changes_of<'a>(&'a self, request: Request<'a>) -> Vec<Change<'a>> {
        let of_job = |id, changes: &dyn Fn(&'a Job) -> Vec<Change<'a>>| {
            self.get(&id)
                .map_or_else(|| vec![of_unknown_job()], changes)
        };
        match request {
            Request::Submit(specs) => {
                let grown = specs.iter().flat_map(|it| self.growth_by_update(it));
                specs.iter().map(Change::new_job).chain(grown).collect()
            }
            Request::Cancel(id) => of_job(id, &|job| vec![Change::stops(&job.spec)]),
            Request::Retry(id) => of_job(id, &|job| {
                vec![Change::stops(&job.spec), Change::new_job(&job.spec)]
            }),
            Request::Act(id, action) => of_job(id, &|job| changes_of_action(self, job, action)),
            Request::Move(id, moved) => of_job(id, &|job| {
                vec![Change::stops(&job.spec), Change::new_job(moved)]
            }),
            Request::Administer(_) => Vec::new(),
        }
    }

    /// Returns the earlier versions of a service that would run with the count of an update: the
    /// one that keeps its instances beside canaries, or that a failed update returns to.
    fn growth_by_update<'a>(&'a self, new: &Spec) -> Vec<Change<'a>> {
        let job = self.updatable_named(&new.qualified_name());
        let Some(job) = job.filter(|job| job.is_service() && job.phase == Phase::Active) else {
            return Vec::new();
        };
        let mut new = self.as_update(new.clone());
        self.complete_graces(&mut new);
        let count = new.count;
        let has_canaries = new.service.as_ref().is_some_and(|it| it.canaries > 0);
        let fallback = job.fallback.as_ref().map(|it| &*it.spec);
        let is_like = |spec: &Spec| spec.has_same_tasks(&new);
        let previous = if new.awaited().next().is_some() {
            // The update is applied later, when either version may be the previous one.
            let held = Vec::from_iter([&*job.spec].into_iter().chain(fallback));
            let stays = has_canaries || held.iter().any(|it| is_like(it));
            if stays { held } else { Vec::new() }
        } else if is_like(&job.spec) {
            Vec::from_iter(fallback)
        } else if has_canaries && !fallback.is_some_and(is_like) {
            vec![&**job.proven().0]
        } else {
            Vec::new()
        };
        let grown = previous.into_iter().filter(|it| count > it.count);
        grown
            .map(|it| Change::resizes_previous(it, count))
            .collect()
    }
}

/// The match has no `_`, so that a new action forces a decision about its rights.
fn changes_of_action<'a>(jobs: &JobTable, job: &'a Job, action: Action) -> Vec<Change<'a>> {
    let spec = &*job.spec;
    match action {
        Action::Update(amendment) => vec![Change::replaces(spec, amendment.apply(spec))],
        Action::Release => vec![Change::keeps(spec)],
        Action::Pause | Action::Hold => vec![Change::stops(spec)],
        Action::Restart | Action::Promote | Action::Detach(_) | Action::Resume => {
            vec![Change::keeps(spec)]
        }
        Action::Run => vec![Change::stops(spec), Change::new_job(spec)],
        Action::Scale(count) => {
            let fallback = job.fallback.iter();
            let previous = fallback.map(|it| Change::resizes_previous(&it.spec, count));
            let current = [spec].into_iter().chain(job.pending.as_deref());
            let current = current.map(|it| Change::resizes(it, count));
            current.chain(previous).collect()
        }
        Action::Rollback(version) => match jobs.decide_rollback(job, version) {
            Ok(restored) => vec![Change::replaces(spec, restored)],
            // The refusal is reported once the caller is known to have rights to the job.
            Err(_) => vec![Change::stops(spec)],
        },
    }
}

/// A job whose record is corrupt counts as belonging to root.
fn of_unknown_job() -> Change<'static> {
    let mut spec = Spec::new("", "");
    "root".clone_into(&mut spec.user);
    Change {
        before: Some(Cow::Owned(spec)),
        after: None,
        is_previous: false,
    }
}
