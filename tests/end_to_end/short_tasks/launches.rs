//! The launches of one job, as the operator's event stream reports them.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use caprock_client::Operator;
use caprock_model::job_task::JobTaskId;
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::master::Event;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::timeout;

const LIST_LABEL: &str = "caprock_list";
/// How long [`Launches::receive`] waits, so that its caller can check other conditions.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// One launch of a task. A task that its agent has returned is launched again with the same ID.
#[derive(Debug)]
struct Launch {
    id: String,
    index: u32,
    states: Vec<TaskState>,
}

/// The tasks that were launched together, ordered by index. A lone task has no label.
#[derive(Debug)]
struct Group {
    label: Option<String>,
    tasks: Vec<Launch>,
}

impl Group {
    fn ids(&self) -> Vec<&str> {
        self.tasks.iter().map(|task| task.id.as_str()).collect()
    }
}

#[derive(Debug)]
pub struct Launches {
    job: String,
    events: UnboundedReceiver<Event>,
    /// They are ordered from the oldest to the newest.
    groups: Vec<Group>,
}

impl Launches {
    /// Subscribes to the tasks of the job with this name, which must not exist yet.
    pub async fn subscribe(operator: &Operator, job: &str) -> Result<Self> {
        let mut stream = operator.subscribe().await?;
        stream.next().await?.context("no SUBSCRIBED event")?;
        let (sender, events) = unbounded_channel();
        // The stream ends with its leader, which `is_open` reports.
        tokio::spawn(async move {
            while let Ok(Some(event)) = stream.next().await
                && sender.send(event).is_ok()
            {}
        });
        Ok(Self {
            job: job.to_owned(),
            events,
            groups: Vec::new(),
        })
    }

    pub fn is_open(&self) -> bool {
        !self.events.is_closed()
    }

    /// Waits briefly for an event, and applies all that have arrived.
    pub async fn receive(&mut self) {
        if let Ok(Some(event)) = timeout(PAUSE_MAX, self.events.recv()).await {
            self.apply(event);
        }
        while let Ok(event) = self.events.try_recv() {
            self.apply(event);
        }
    }

    fn apply(&mut self, event: Event) {
        if let Some(added) = event.task_added {
            let labels = added.task.labels.unwrap_or_default().labels;
            let label = labels.into_iter().find(|label| label.key == LIST_LABEL);
            self.add(&added.task.task_id.value, label.and_then(|it| it.value));
        }
        if let Some(updated) = event.task_updated {
            let mut newest_first = self.groups.iter_mut().rev().flat_map(|it| &mut it.tasks);
            if let Some(task) = newest_first.find(|it| it.id == updated.status.task_id.value) {
                task.states.push(updated.status.state());
            }
        }
    }

    fn add(&mut self, id: &str, label: Option<String>) {
        let Some(parsed) = JobTaskId::parse_main(id).filter(|it| it.name == self.job) else {
            return;
        };
        let launch = Launch {
            id: id.to_owned(),
            index: parsed.index,
            states: Vec::new(),
        };
        // A list that was returned as a whole is launched again with the same label.
        let list = self.groups.iter_mut().rfind(|it| it.label == label);
        match list.filter(|it| label.is_some() && !it.ids().contains(&id)) {
            Some(list) => {
                list.tasks.push(launch);
                list.tasks.sort_by_key(|task| task.index);
            }
            None => self.groups.push(Group {
                label,
                tasks: vec![launch],
            }),
        }
    }

    /// Returns the number of lists and lone tasks.
    pub fn count(&self) -> usize {
        self.groups.len()
    }

    /// Returns the task IDs of each list, from the oldest list to the newest.
    pub fn lists(&self) -> Vec<Vec<&str>> {
        let labelled = self.groups.iter().filter(|it| it.label.is_some());
        labelled.map(Group::ids).collect()
    }

    /// Returns the IDs of the tasks with which this one was last launched, including itself.
    pub fn launched_with(&self, id: &str) -> Vec<&str> {
        let group = self.groups.iter().rfind(|it| it.ids().contains(&id));
        group.map(Group::ids).unwrap_or_default()
    }

    fn tasks(&self) -> impl Iterator<Item = &Launch> {
        self.groups.iter().flat_map(|group| &group.tasks)
    }

    /// Returns the number of tasks that have succeeded.
    pub fn finished(&self) -> usize {
        self.tasks().filter(|task| has_finished(task)).count()
    }

    /// Returns the number of tasks that have succeeded after another task of their list.
    pub fn finished_behind_others(&self) -> usize {
        let behind = self.groups.iter().flat_map(|it| it.tasks.iter().skip(1));
        behind.filter(|task| has_finished(task)).count()
    }

    /// Checks that each launch was either returned, or has reported all statuses of a success.
    pub fn check_statuses(&self) -> Result<()> {
        use TaskState::{TaskDropped, TaskFinished, TaskRunning, TaskStarting};
        let mut finished = BTreeSet::new();
        for task in self.tasks() {
            match task.states[..] {
                [] | [TaskDropped] => {}
                [TaskStarting, TaskRunning, TaskFinished] => {
                    ensure!(finished.insert(task.index), "it has run twice: {task:?}");
                }
                _ => bail!("statuses are missing or out of order: {task:?}"),
            }
        }
        let silent = self.tasks().find(|task| !finished.contains(&task.index));
        ensure!(silent.is_none(), "no statuses: {silent:?}");
        Ok(())
    }
}

fn has_finished(task: &Launch) -> bool {
    task.states.contains(&TaskState::TaskFinished)
}
