//! What waits for an operator after a restore or a recovery: how the quarantine begins, and its
//! list.
//!
//! The registry keeps the actions of the leader ([`caprock_registry::quarantine`]). The runner's
//! part is in its records under `held/`, and `runner/recovery` acts on them. The list is a function
//! of the registry alone.

mod restored_version;

use std::collections::BTreeMap;

use caprock_jobs::record::quarantine::{Decision, QUARANTINE_PREFIX, Quarantined, Subject};
use caprock_jobs::record::{Key, Stored};
use caprock_jobs::view::quarantine::{Item, Kind};
use caprock_jobs::{JobId, job_of_task};
use caprock_model::{AgentId, Millis};
use caprock_proto::caprock::registry::held_action::Action;
use caprock_proto::caprock::registry::{HeldAction, JobRecord};
use caprock_registry::Registry;
use caprock_registry::quarantine::{AGENT_ITEM, BACKUP_COMMAND, FRAMEWORK_ITEM, Restart};

use crate::job::{Job, Phase, Run};

/// How many task numbers a service skips. The lost entries have used some of them, and an agent
/// that returns late could not report a task whose ID is in use again.
pub(crate) const SKIPPED_NUMBERS: u32 = 1_000;

/// Turns a restored or recovered state into the first state of its epoch.
pub fn begin(registry: &mut Registry, restart: Restart) {
    let (mut jobs, mut numbers, mut quarantined) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
    // The runner does not start with a corrupt record, so its job needs no quarantine.
    for (key, value) in registry.job_records() {
        match Key::parse(key) {
            Some(Key::Job(_)) => jobs.extend(Job::decode(value).ok()),
            Some(Key::Run(id, _)) => {
                let highest: &mut u32 = numbers.entry(id).or_default();
                *highest = Run::decode(value).map_or(*highest, |run| run.ended.max(*highest));
            }
            Some(Key::Quarantined(subject, id)) => {
                quarantined.extend(
                    Quarantined::decode(value)
                        .ok()
                        .map(|it| ((subject, id), Some(it))),
                );
            }
            _ => {}
        }
    }
    for ((subject, _), record) in &mut quarantined {
        let is_released =
            restart == Restart::RestoreWithoutQuarantine && *subject != Subject::Service;
        // A decision about unknown tasks does not cover those that this restore has lost.
        record.take_if(|_| is_released || *subject == Subject::Tasks);
    }
    let is_open = |job: &&Job| matches!(job.phase, Phase::Active | Phase::Blocked);
    for job in jobs.iter().filter(is_open) {
        let subject = match (job.is_service(), job.is_scheduled()) {
            (true, _) => Subject::Service,
            _ if restart != Restart::Restore || job.spec.is_stand_in() => continue,
            (_, true) => Subject::Schedule,
            _ => Subject::Job,
        };
        let record = quarantined.entry((subject, job.id)).or_default();
        let record = record.get_or_insert_with(|| Quarantined::named(job.spec.qualified_name()));
        if subject == Subject::Service {
            let used = numbers.get(&job.id).copied().unwrap_or(0);
            let used = used.max(job.number_floor).max(record.lowest_task_number);
            record.lowest_task_number = used.saturating_add(SKIPPED_NUMBERS + 1);
            record.decision = Decision::Open;
            // The tasks of a stand-in still have the numbers that an earlier restore has lost.
            if job.stand_in_version().is_none() {
                record.versions = job.versions.max(job.version);
            }
        }
    }
    let record =
        |((subject, id), quarantined): ((Subject, JobId), Option<Quarantined>)| JobRecord {
            key: Key::Quarantined(subject, id).text(),
            value: quarantined.map(|it| it.encode()).unwrap_or_default().into(),
        };
    registry.begin_quarantine(
        restart,
        &Vec::from_iter(quarantined.into_iter().map(record)),
    );
}

/// Returns the IDs and names of the batch jobs and schedules that this state would continue,
/// although later entries may have run or cancelled them.
pub fn repeatable(registry: &Registry) -> Vec<(JobId, String)> {
    let records = registry.job_records_under("job/");
    let jobs = records.filter_map(|(_, value)| Job::decode(value).ok());
    let open = jobs.filter(|job| matches!(job.phase, Phase::Active | Phase::Blocked));
    let open = open.filter(|job| !job.is_service() && !job.spec.is_stand_in());
    let mut all = Vec::from_iter(open.map(|job| (job.id, job.spec.qualified_name())));
    all.sort();
    all
}

/// Returns everything that waits for an operator.
pub fn list(registry: &Registry) -> Vec<Item> {
    let Some(quarantine) = registry.quarantine() else {
        return Vec::new();
    };
    let mut items = of_jobs(registry);
    for agent in registry.awaited_agents().filter(|_| quarantine.is_enabled) {
        let detail = "has not reported its tasks and volumes; no service gets a new volume";
        let (item, name) = (format!("{AGENT_ITEM}{}", agent.id), &agent.info.hostname);
        items.push(Item::new(Kind::Agent, item, name, detail.to_owned()));
    }
    for framework in registry.quarantined_frameworks() {
        let tasks = tasks(framework.tasks.size() + framework.unreachable_tasks.size());
        let detail = format!("its scheduler has not subscribed again; it has {tasks}");
        let item = format!("{FRAMEWORK_ITEM}{}", framework.id);
        items.push(Item::new(
            Kind::Framework,
            item,
            &framework.info.name,
            detail,
        ));
    }
    let actions = registry.quarantined_actions();
    items.extend(actions.filter_map(|quarantined| of_action(registry, quarantined)));
    items.sort_by_key(|item| (item.kind, item.job()));
    items
}

fn tasks(count: usize) -> String {
    match count {
        1 => "1 task".to_owned(),
        _ => format!("{count} tasks"),
    }
}

fn of_jobs(registry: &Registry) -> Vec<Item> {
    let mut running: Option<BTreeMap<JobId, usize>> = None;
    let describe = |(key, value): (&str, &[u8])| {
        let (Key::Quarantined(subject, id), quarantined) =
            (Key::parse(key)?, Quarantined::decode(value).ok()?)
        else {
            return None;
        };
        let (kind, detail) = match subject {
            _ if quarantined.decision != Decision::Open => return None,
            Subject::Service => return None,
            Subject::Job => {
                let running = running.get_or_insert_with(|| running_tasks(registry));
                let detail = match running.get(&id) {
                    Some(count) => format!("has {}, and starts no other", tasks(*count)),
                    None => "may have finished or been cancelled since the snapshot".to_owned(),
                };
                (Kind::Job, detail)
            }
            Subject::Schedule => (Kind::Schedule, missed_run(Millis(quarantined.missed_at?))),
            Subject::Tasks if quarantined.is_job_known => {
                let tasks = tasks(quarantined.tasks);
                let start = restored_version::describe(registry, id);
                let start = start.unwrap_or_else(|| "the older version".to_owned());
                let detail = format!("{tasks} of a lost update; resolving starts {start}");
                (Kind::Tasks, detail)
            }
            Subject::Tasks => {
                let tasks = tasks(quarantined.tasks);
                let detail = format!("{tasks} of a job whose submission was lost");
                (Kind::Tasks, detail)
            }
        };
        let item = format!("{}/{id}", subject.name());
        Some(Item::new(kind, item, &quarantined.name, detail))
    };
    let records = registry.job_records_under(QUARANTINE_PREFIX);
    records.filter_map(describe).collect()
}

pub(crate) fn missed_run(at: Millis) -> String {
    let time = jiff::Timestamp::from_millisecond(at.0).unwrap_or_default();
    let time = time.strftime("%Y-%m-%d %H:%M:%S UTC");
    format!("its runs since {time} may have started already")
}

fn running_tasks(registry: &Registry) -> BTreeMap<JobId, usize> {
    let mut counts = BTreeMap::new();
    for task in registry.job_tasks().filter(|task| !task.has_ended()) {
        if let Some((_, job)) = job_of_task(task.id.as_str()) {
            *counts.entry(job).or_default() += 1;
        }
    }
    counts
}

fn of_action(registry: &Registry, quarantined: &HeldAction) -> Option<Item> {
    let host = |id: &str| Some(&registry.agent(&AgentId::from(id))?.info.hostname);
    let (kind, name, detail) = match quarantined.action.as_ref()? {
        Action::Kill(kill) => {
            let framework = registry.framework(&kill.framework_id.as_str().into())?;
            let detail = format!("its kill was pending; framework {}", framework.info.name);
            (Kind::Kill, kill.task_id.as_str(), detail)
        }
        Action::Drain(drain) => {
            let then = match drain.config.is_some_and(|config| config.mark_gone()) {
                true => "was being drained, to be marked gone",
                false => "was drained or being drained",
            };
            let detail = format!("{then}; it stays deactivated");
            (Kind::Drain, host(&drain.agent_id)?.as_str(), detail)
        }
        Action::TakeDown(machine) => {
            let name = machine.hostname.as_deref().unwrap_or(machine.ip());
            (Kind::Machine, name, "was down for maintenance".to_owned())
        }
        // Until its agent has reported, the volume may be gone already.
        Action::Destroy(it) if registry.awaits_report(&it.agent_id.as_str().into()) => return None,
        Action::Destroy(destroy) => {
            let disk = destroy.volume.as_ref()?.disk.as_ref()?;
            let detail = format!("its deletion was pending on {}", host(&destroy.agent_id)?);
            (Kind::Volume, disk.persistence.as_ref()?.id.as_str(), detail)
        }
        Action::BackupCommand(_) => {
            let detail = "could overwrite the original cluster's backups; none is copied meanwhile";
            (Kind::Setting, BACKUP_COMMAND, detail.to_owned())
        }
    };
    Some(Item::new(kind, quarantined.item.clone(), name, detail))
}
