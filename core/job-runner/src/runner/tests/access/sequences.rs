//! No sequence of a member's requests reaches a definition that the member could neither submit nor
//! inherit. The check reads the runner's state and the tasks, and knows nothing about how requests
//! are authorized.

use std::collections::BTreeSet;

use caprock_jobs::Index;
use caprock_jobs::api::Amendment;
use caprock_jobs::spec::{Span, Volume};
use caprock_proto::mesos::v1::TaskInfo;
use proptest::prelude::*;

use super::*;
use crate::runner::tests::rules::index_of;

/// A service, a schedule, and a batch job that fails. An update may wait for the last.
const NAMES: [&str; 3] = ["web", "report", "batch"];

/// What only the administrator may put into a job.
#[derive(Clone, Copy, Debug)]
enum Privilege {
    None,
    /// Changes without replacing the instances.
    Priority,
    /// Is part of the tasks.
    HostPath,
}

#[derive(Clone, Copy, Debug)]
struct Version {
    privilege: Privilege,
    command: &'static str,
    count: u32,
    canaries: u32,
    waits: bool,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Submit(usize, Version),
    Act(usize, Action),
    Retry,
    Cancel(usize),
    Failover,
}

fn definition(job: usize, version: Version) -> Spec {
    let mut spec = match job {
        0 => web(version.command, version.count),
        _ => spec(NAMES[job], "fail 8").with_count(version.count),
    };
    if let Some(service) = &mut spec.service {
        service.canaries = version.canaries;
        spec.after
            .extend(version.waits.then(|| "batch:any".to_owned()));
    }
    // The time of this schedule never comes, so each of its runs was requested.
    spec.schedule = (job == 1).then(|| "0 0 1 7 *".to_owned());
    match version.privilege {
        Privilege::None => {}
        Privilege::Priority => spec.priority = 10,
        Privilege::HostPath => spec.volumes.push(Volume {
            path: "host".to_owned(),
            host_path: Some("/srv".to_owned()),
            ..Volume::default()
        }),
    }
    in_team("shop", spec)
}

fn apply(world: &mut World, principal: &str, step: Step) -> Result<(), Rejection> {
    let edit = &Edit::default();
    let find =
        |jobs: &Guarded<'_>, job: usize| jobs.find_to_change(&format!("{}@shop", NAMES[job]));
    if matches!(step, Step::Failover) {
        world.elect();
    }
    by(world, principal, |jobs, now| match step {
        Step::Submit(job, version) => jobs
            .submit(now, vec![definition(job, version)], edit)
            .map(drop),
        Step::Act(job, action) => jobs.act(now, find(jobs, job)?, action, edit).map(drop),
        Step::Retry => jobs.retry(find(jobs, 2)?, None, edit).map(drop),
        Step::Cancel(job) => jobs
            .cancel(now, find(jobs, job)?, true, &edit.precondition)
            .map(drop),
        Step::Failover => Ok(()),
    })
}

/// Returns the definitions with which tasks can still start, and that `ann` could not submit. Each
/// has the number of instances that it may get.
fn privileged(world: &World) -> Vec<(JobId, Spec)> {
    let mut found = Vec::new();
    for job in world
        .jobs
        .jobs
        .values()
        .filter(|job| !job.phase.is_finished())
    {
        // Beside canaries, the previous version runs with the count of the update.
        let beside_canaries = if job.awaits_promotion() {
            job.spec.count
        } else {
            0
        };
        // The administrator may have allowed the same for an update that still waits.
        let pending = job
            .pending
            .as_ref()
            .filter(|_| job.principal.as_deref() == Some("ops"));
        let least = beside_canaries.max(pending.map_or(0, |it| it.count));
        let specs = job
            .specs()
            .filter(|it| it.priority > 0 || !it.volumes.is_empty());
        found.extend(specs.map(|it| (job.id, it.with_count(it.count.max(least)))));
    }
    found
}

fn reaches_host(task: &TaskInfo) -> bool {
    task.container
        .as_ref()
        .is_some_and(|it| !it.volumes.is_empty())
}

/// Checks that something has added no privileged definition, instance or task.
fn check_inherited(
    world: &mut World,
    change: impl FnOnce(&mut World),
) -> Result<(), TestCaseError> {
    let before = privileged(world);
    let tasks: BTreeSet<String> = world.lives().into_iter().cloned().collect();
    change(world);
    for (id, spec) in privileged(world) {
        let is_source = |(other, old): &(JobId, Spec)| {
            *other == id && spec.count <= old.count && old.with_count(spec.count) == spec
        };
        prop_assert!(
            before.iter().any(is_source),
            "job {} has reached {:?}",
            id,
            spec
        );
    }
    let with_host = before.iter().filter(|(_, spec)| !spec.volumes.is_empty());
    for (task, _) in world.processes() {
        if reaches_host(&task) && !tasks.contains(&task.task_id.value) {
            let mut own = with_host.clone().filter(|(_, spec)| spec.name == task.name);
            let is_inherited = own.any(|(_, spec)| index_of(&task) < spec.count);
            prop_assert!(is_inherited, "{} reaches the host", task.task_id.value);
        }
    }
    Ok(())
}

fn version() -> impl Strategy<Value = Version> {
    let privileges = [
        Privilege::None,
        Privilege::None,
        Privilege::Priority,
        Privilege::HostPath,
    ];
    let commands = ["ok 90000", "ok 90000", "ok 90001", "sick 90000", "fail 2"];
    let parts = (
        prop::sample::select(privileges.to_vec()),
        prop::sample::select(commands.to_vec()),
        1u32..5,
        0u32..2,
        prop::bool::weighted(0.2),
    );
    parts.prop_map(|(privilege, command, count, canaries, waits)| Version {
        privilege,
        command,
        count,
        canaries,
        waits,
    })
}

fn step() -> impl Strategy<Value = Step> {
    let on_service = prop_oneof![
        3 => (0u32..5).prop_map(Action::Scale),
        2 => prop::option::of(1u32..4).prop_map(Action::Rollback),
        2 => Just(Action::Restart),
        1 => Just(Action::Promote),
        1 => Just(Action::Detach(Index(0))),
    ];
    let on_schedule = prop::sample::select(vec![Action::Run, Action::Pause, Action::Resume]);
    let amendment = (
        prop::option::of(prop::sample::select(vec![0, 5, 10])),
        prop::option::of(30i64..32),
    )
        .prop_map(|(priority, seconds)| Amendment {
            priority,
            time_limit: seconds.map(|it| Span(DurationMs(it * 1000))),
        });
    let on_batch = prop_oneof![
        amendment.prop_map(Action::Update),
        Just(Action::Hold),
        Just(Action::Release)
    ];
    prop_oneof![
        3 => on_batch.prop_map(|it| Step::Act(2, it)),
        8 => version().prop_map(|it| Step::Submit(0, it)),
        2 => (1usize..3, version()).prop_map(|(job, it)| Step::Submit(job, it)),
        8 => on_service.prop_map(|it| Step::Act(0, it)),
        2 => on_schedule.prop_map(|it| Step::Act(1, it)),
        1 => Just(Step::Retry),
        1 => (0usize..3).prop_map(Step::Cancel),
        1 => Just(Step::Failover),
    ]
}

proptest! {
    #[test]
    fn member_reaches_only_definitions_that_it_could_submit_or_has_inherited(
        privilege in prop::sample::select(vec![Privilege::Priority, Privilege::HostPath]),
        count in 1u32..3,
        // The batch job is still running, or has failed.
        start in prop::sample::select(vec![3, 20]),
        steps in prop::collection::vec((prop::bool::weighted(0.15), step(), 0usize..12), 1..12),
    ) {
        let mut world = World::new(&[32]);
        let first = Version { privilege, command: "ok 90000", count, canaries: 0, waits: false };
        for job in 0..NAMES.len() {
            apply(&mut world, "ops", Step::Submit(job, first)).unwrap();
        }
        world.run(start);
        for (is_administrator, step, seconds) in steps {
            if is_administrator {
                drop(apply(&mut world, "ops", step));
            } else {
                // A member of another team achieves nothing at all.
                let is_request = !matches!(step, Step::Failover);
                prop_assert!(!is_request || apply(&mut world, "ben", step).is_err());
                check_inherited(&mut world, |world| drop(apply(world, "ann", step)))?;
            }
            // Time promotes, completes and rolls back updates.
            for _ in 0..seconds {
                check_inherited(&mut world, |world| world.run(1))?;
            }
        }
    }
}
