//! `/console/effects`: what an action would do, as sentences for the confirmations of the console
//! and the CLI. It takes one of `drain=AGENT`, `shut_down=AGENT`, `remove=AGENT`,
//! `drain_and_remove=AGENT` and `teardown=FRAMEWORK`. These actions affect all teams, so `team` has
//! no effect.

use std::collections::BTreeMap;

use caprock_http::{Reply, reply};
use caprock_job_runner::access::Forecast;
use caprock_job_runner::{Displaced, Fate};
use caprock_master_access::reads::Snapshot;
use caprock_model::{AgentId, FrameworkId, Resource, team};
use caprock_registry::{Agent, Framework};
use serde_json::json;

use super::{Built, Reader, jobs, not_found, tasks, volumes};

/// The sentences about jobs and frameworks are cut off after this many.
const LISTED_MAX: usize = 20;

/// An action that empties an agent.
#[derive(Clone, Copy)]
struct Eviction {
    /// Whether services start their replacements before they stop, and batch tasks finish.
    is_graceful: bool,
    /// What the operator does so that the agent runs tasks again, unless it is gone permanently.
    comeback: Option<&'static str>,
}

const EVICTIONS: [(&str, bool, Option<&str>); 4] = [
    ("drain", true, Some("you reactivate the agent")),
    ("drain_and_remove", true, None),
    ("shut_down", false, Some("the agent is started again")),
    ("remove", false, None),
];

pub(super) async fn show(reader: Reader) -> Built {
    if let Some(id) = reader.parameter("teardown").map(FrameworkId::from) {
        let build = move |reader: &Reader| {
            let snapshot = reader.snapshot();
            let framework = snapshot.frameworks().find(|framework| framework.id == id);
            let framework = framework.ok_or_else(|| not_found("framework", id.as_str()))?;
            Ok(json!({ "effects": of_teardown(framework) }))
        };
        return reader.build(build).await;
    }
    let chosen = EVICTIONS
        .into_iter()
        .find_map(|(name, is_graceful, comeback)| {
            let eviction = Eviction {
                is_graceful,
                comeback,
            };
            Some((AgentId::from(reader.parameter(name)?), eviction))
        });
    let (id, eviction) = chosen.ok_or_else(|| {
        reply::bad_request("Expecting drain, drain_and_remove, shut_down, remove or teardown")
    })?;
    let runner = jobs::ask(&reader, |jobs, now| jobs.forecast(now)).await?;
    let build = move |reader: &Reader| {
        let effects = of_eviction(reader, &id, eviction, runner)?;
        Ok(json!({ "effects": effects }))
    };
    reader.build(build).await
}

fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

fn of_teardown(framework: &Framework) -> Vec<String> {
    let live = framework.tasks.values().filter(|task| !task.has_ended());
    let tasks = count(live.count(), "task");
    if framework.is_job_runner {
        return vec![
            format!("All tasks of all jobs and services are killed at the same time ({tasks})."),
            "The jobs stay. Their framework subscribes again and restarts the tasks, so services \
             are interrupted and batch tasks lose their progress."
                .to_owned(),
            "To stop a job, cancel it instead.".to_owned(),
        ];
    }
    vec![
        format!("All tasks of the framework are killed ({tasks})."),
        "The framework is removed permanently: its scheduler cannot subscribe with this ID again."
            .to_owned(),
        "Its reservations and persistent volumes are kept.".to_owned(),
    ]
}

fn of_eviction(
    reader: &Reader,
    id: &AgentId,
    eviction: Eviction,
    runner: Forecast,
) -> Result<Vec<String>, Box<Reply>> {
    let snapshot = &reader.snapshot();
    let agent = snapshot.registry.agent(id);
    let agent = agent.ok_or_else(|| not_found("agent", id.as_str()))?;
    let displaced = runner.drain(
        (&snapshot.registry, &snapshot.view),
        id.as_str(),
        eviction.is_graceful,
    );
    let frameworks = tasks_of_frameworks(snapshot, agent);
    let listed = displaced.iter().map(|job| job.tasks);
    let listed: usize = listed.chain(frameworks.values().copied()).sum();

    let mut effects: Vec<String> = displaced.iter().map(|it| of_job(it, eviction)).collect();
    effects.extend(frameworks.iter().map(|(name, tasks)| {
        format!(
            "Framework {name} loses {}. Its scheduler decides about replacements.",
            count(*tasks, "task")
        )
    }));
    if effects.len() > LISTED_MAX {
        let rest = effects.split_off(LISTED_MAX).len();
        effects.push(format!("{rest} more jobs or frameworks lose tasks."));
    }
    let all = agent.tasks.iter();
    let all = all.filter_map(|(framework, task)| snapshot.registry.task(framework, task));
    match all
        .filter(|it| !it.has_ended())
        .count()
        .saturating_sub(listed)
    {
        0 if listed == 0 => effects.push("No task runs on the agent.".to_owned()),
        0 => {}
        rest => effects.push(format!("The agent stops {}.", count(rest, "other task"))),
    }
    let volumes = volumes::visible_on(reader, agent).filter_map(Resource::persistence_id);
    let volumes: Vec<&str> = volumes.collect();
    if eviction.comeback.is_none() && !volumes.is_empty() {
        effects.push(format!(
            "The cluster loses {} on the agent, such as {}. The data stays on that machine.",
            count(volumes.len(), "persistent volume"),
            volumes[0]
        ));
    }
    Ok(effects)
}

/// Counts the visible tasks on an agent by the name of their framework, without those of jobs.
fn tasks_of_frameworks(snapshot: &Snapshot, agent: &Agent) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for row in tasks::live_on(snapshot, agent).filter(|row| !row.task.has_ended()) {
        if row.framework.job_task(row.task).is_none() {
            let info = &row.framework.info;
            let name = team::qualify(&info.name, team::of_framework(info));
            *counts.entry(name).or_default() += 1;
        }
    }
    counts
}

fn of_job(job: &Displaced, eviction: Eviction) -> String {
    let consequence = job.availability.and_then(|it| {
        let remainder = format!("{} of {} instances ready", it.ready, it.count);
        match (eviction.is_graceful, &job.fate) {
            (_, Fate::Evicted) => None,
            (true, _) if it.is_at_minimum => Some(format!(
                " That would leave {remainder}, which is below its minimum, so the drain waits."
            )),
            (true, Fate::Unplaced(_)) if !it.stops_first => {
                Some(" The drain waits until there is capacity.".to_owned())
            }
            (false, _) if it.count > 1 => Some(format!(" That leaves {remainder}.")),
            _ => None,
        }
    });
    fate_of(job, eviction) + &consequence.unwrap_or_default()
}

fn fate_of(job: &Displaced, eviction: Eviction) -> String {
    let name = team::qualify(&job.name, job.team.as_deref());
    let instances = count(job.tasks, "instance");
    match (&job.fate, eviction.comeback) {
        (Fate::Tied, Some(comeback)) => format!(
            "Service {name} stops {instances} until {comeback}, because its persistent volumes \
             cannot move. The data is kept."
        ),
        (Fate::Tied, None) => format!(
            "Service {name} stops {instances} with persistent volumes. 'caprock job detach' then \
             starts an instance elsewhere, but without its data."
        ),
        (Fate::Unplaced(reason), _) => {
            format!("Service {name} has {instances} that no other agent can take now: {reason}.")
        }
        (Fate::Dropped, _) => {
            format!("Service {name} runs on every agent, and stops its instance on this one.")
        }
        (Fate::Evicted, _) => format!(
            "Job {name} loses {} on other agents, to make room for displaced instances.",
            count(job.elsewhere, "preemptible task")
        ),
        (Fate::Awaited, _) => format!(
            "The drain waits for {} of job {name} to finish, unless it is forced.",
            count(job.tasks, "task")
        ),
        (Fate::Repeated, _) if job.elsewhere > 0 => format!(
            "Job {name} is a gang, so all of its {} lose their progress, including {} on other \
             agents. It starts again when there is capacity for all of them.",
            count(job.tasks + job.elsewhere, "task"),
            job.elsewhere
        ),
        (Fate::Repeated, _) => format!(
            "Job {name} loses the progress of {}, and repeats that work when another agent has \
             capacity.",
            count(job.tasks, "task")
        ),
        (Fate::Moved, _) if eviction.is_graceful => {
            format!("Service {name} moves {instances} to other agents.")
        }
        (Fate::Moved, _) => {
            format!("Service {name} loses {instances} until replacements start on other agents.")
        }
    }
}
