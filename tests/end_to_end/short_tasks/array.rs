//! An array of short commands that keep a journal, and a trap for one task of its lists.
//!
//! The runner decides from measured times which tasks form a list, so a test cannot choose an index
//! in advance. A *trap* is a shell script that follows the launches instead: its file is renamed to
//! the ID of the task at the wanted place in the newest list, and that task runs it.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use caprock_client::Operator;
use caprock_tests::wait::WAIT_TIMEOUT;
use caprock_tests::{Cluster, eventually};
use serde_json::{Value, json};

use super::launches::Launches;

/// A place in a list of several tasks.
#[derive(Clone, Copy, Debug)]
pub enum Place {
    First,
    /// The second of at least three tasks.
    Middle,
    Last,
}

impl Place {
    fn in_list<'a>(self, list: &[&'a str]) -> Option<&'a str> {
        match (self, list) {
            (Self::First, [id, _, ..])
            | (Self::Middle, [_, id, _, ..])
            | (Self::Last, [_, .., id]) => Some(id),
            _ => None,
        }
    }
}

/// The task that has run a trap.
#[derive(Debug)]
pub struct Trapped {
    pub id: String,
    /// This is false if its agent has returned the task, and it then ran at another place.
    pub is_at_place: bool,
}

/// A line of the journal.
#[derive(Debug)]
pub struct Entry {
    pub is_start: bool,
    pub id: String,
    pub launcher: u32,
}

#[derive(Debug)]
pub struct Array {
    pub id: u64,
    pub count: usize,
    pub launches: Launches,
    /// It has the journal and the trap, and is `$DIR` in the commands.
    pub dir: PathBuf,
    operator: Operator,
}

/// A task claims the trap by renaming it, so the trap runs once. All tasks run the script `every`.
const JOURNALED: &str = r#"id=$MESOS_EXECUTOR_ID
echo start $id $PPID >> "$DIR/journal"
test -e "$DIR/$id" && mv "$DIR/$id" "$DIR/sprung" && . "$DIR/sprung"
test -e "$DIR/every" && . "$DIR/every"
echo end $id $PPID >> "$DIR/journal""#;

/// Blocks a task until [`Array::open_gate`] is called.
pub const WAIT_AT_GATE: &str = r#"until test -e "$DIR/gate"; do sleep 0.05; done"#;

fn own_user() -> Result<String> {
    let output = Command::new("id").arg("-un").output()?;
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

impl Array {
    /// Submits a job with these fields. By default it runs one task at a time, with a journal.
    pub async fn submit(cluster: &Cluster, count: usize, fields: &Value) -> Result<Self> {
        static NUMBER: AtomicUsize = AtomicUsize::new(0);
        let name = format!("array-{}", NUMBER.fetch_add(1, Ordering::Relaxed));
        let dir = cluster.dir.path().join(&name);
        fs::create_dir(&dir)?;
        fs::write(dir.join("journal"), "")?;
        let mut spec = json!({
            "name": name, "user": own_user()?, "count": count, "max_running": 1,
            "command": JOURNALED, "env": {"DIR": dir},
        });
        for (field, value) in fields.as_object().context("fields must be an object")? {
            spec[field] = value.clone();
        }
        let operator = cluster.operator();
        let launches = Launches::subscribe(&operator, &name).await?;
        let response = operator.post_path("/jobs", spec.to_string()).await?;
        let response: Value = serde_json::from_slice(&response)?;
        Ok(Self {
            id: response["ids"][0].as_u64().context("no job ID")?,
            count,
            launches,
            dir,
            operator,
        })
    }

    /// Applies events until the condition holds, all tasks have succeeded, or the stream ends.
    pub async fn follow_until(
        &mut self,
        mut condition: impl FnMut(&Launches) -> Result<bool>,
    ) -> Result<()> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let launches = &mut self.launches;
        while !condition(launches)? && launches.finished() < self.count && launches.is_open() {
            ensure!(Instant::now() < deadline, "timed out: {launches:?}");
            launches.receive().await;
        }
        Ok(())
    }

    /// Makes a task at this place in a list run the script. Returns `None` if no task has run it.
    pub async fn trap(&mut self, place: Place, script: &str) -> Result<Option<Trapped>> {
        let dir = self.dir.clone();
        let mut holder = "nobody".to_owned();
        fs::write(dir.join(&holder), script)?;
        self.follow_until(|launches| {
            let lists = launches.lists();
            let wanted = lists.iter().rev().find_map(|list| place.in_list(list));
            let wanted = wanted.unwrap_or(&holder).to_owned();
            let is_sprung = is_missing(fs::rename(dir.join(&holder), dir.join(&wanted)))?;
            if !is_sprung {
                holder = wanted;
            }
            Ok(is_sprung)
        })
        .await?;
        if !is_missing(fs::remove_file(dir.join(&holder)))? {
            return Ok(None);
        }
        self.launches.receive().await;
        let list = self.launches.launched_with(&holder);
        Ok(Some(Trapped {
            is_at_place: place.in_list(&list) == Some(holder.as_str()),
            id: holder,
        }))
    }

    pub fn open_gate(&self) -> Result<()> {
        Ok(fs::write(self.dir.join("gate"), "")?)
    }

    /// Fetches `/jobs/ID` followed by this text.
    pub async fn get(&self, rest: &str) -> Result<Value> {
        self.read(&format!("/jobs/{}{rest}", self.id)).await
    }

    /// Reads any path of the leader.
    pub async fn read(&self, path: &str) -> Result<Value> {
        let body = self.operator.get_path(path).await?;
        Ok(serde_json::from_slice(&body)?)
    }

    /// Applies a verb such as `hold` to the job.
    pub async fn post(&self, verb: &str) -> Result<()> {
        let path = format!("/jobs/{}/{verb}", self.id);
        self.operator.post_path(&path, "{}".to_owned()).await?;
        Ok(())
    }

    pub async fn cancel(&self) -> Result<()> {
        let (path, method) = (format!("/jobs/{}", self.id), http::Method::DELETE);
        self.operator
            .send_json(method, &path, String::new())
            .await?;
        Ok(())
    }

    /// Waits until the job satisfies a condition, and returns the job.
    pub async fn wait_for(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        eventually(what, async || {
            let job = self.get("").await?;
            ensure!(condition(&job), "{job}");
            Ok(job)
        })
        .await
    }

    /// Waits until the job has finished, whatever its outcome.
    pub async fn finished(&self) -> Value {
        let has_finished = |job: &Value| job["ended_at"].is_number();
        self.wait_for("the job to finish", has_finished).await
    }

    /// Waits until the job has finished, which it must do successfully.
    pub async fn succeeded(&self) -> Result<Value> {
        let job = self.finished().await;
        ensure!(job["tasks"]["succeeded"] == self.count, "{job}");
        Ok(job)
    }

    /// Waits for the job's success and for all its events, and checks the statuses in those.
    pub async fn succeeded_with_all_statuses(&mut self) -> Result<Value> {
        let job = self.succeeded().await?;
        self.follow_until(|_| Ok(false)).await?;
        let launches = &self.launches;
        ensure!(launches.finished() == self.count, "{launches:?}");
        launches.check_statuses()?;
        Ok(job)
    }

    pub fn journal(&self) -> Result<Vec<Entry>> {
        let text = fs::read_to_string(self.dir.join("journal"))?;
        let entries = text.lines().map(|line| {
            let (kind, rest) = line.split_once(' ')?;
            let (id, launcher) = rest.split_once(' ')?;
            Some(Entry {
                is_start: kind == "start",
                id: id.to_owned(),
                launcher: launcher.parse().ok()?,
            })
        });
        let entries: Option<Vec<Entry>> = entries.collect();
        entries.with_context(|| format!("invalid journal: {text}"))
    }

    /// Returns the IDs of the commands that have started, in that order.
    pub fn starts(&self) -> Result<Vec<String>> {
        let starts = self.journal()?.into_iter().filter(|entry| entry.is_start);
        Ok(starts.map(|entry| entry.id).collect())
    }

    /// Checks against the journal that no attempt has run twice or is missing from the job, and
    /// that every success has run to its end. Returns the attempts that were followed by another.
    pub fn check_attempts(&self, job: &Value) -> Result<Vec<String>> {
        let journal = self.journal()?;
        let mut latest = Vec::new();
        let mut repeated = Vec::new();
        for run in elements(&job["runs"]) {
            let has_ended = journal.iter().any(|it| !it.is_start && run["id"] == it.id);
            ensure!(has_ended || run["state"] != "succeeded", "never ran: {run}");
            latest.extend(id_of(run));
            repeated.extend(elements(&run["attempts"]).filter_map(id_of));
        }
        let mut started = BTreeSet::new();
        for id in self.starts()? {
            let is_reported = latest.contains(&id) || repeated.contains(&id);
            ensure!(is_reported, "{id} has run without a report: {job}");
            ensure!(started.insert(id.clone()), "{id} has run twice: {job}");
        }
        Ok(repeated)
    }

    /// Checks like [`Self::check_attempts`], and that no index has had a second attempt.
    pub fn check_single_attempts(&self, job: &Value) -> Result<()> {
        let repeated = self.check_attempts(job)?;
        ensure!(repeated.is_empty(), "{repeated:?} were repeated: {job}");
        Ok(())
    }
}

/// Iterates over a JSON array, which the API omits if it is empty.
pub fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn id_of(attempt: &Value) -> Option<String> {
    attempt["id"].as_str().map(str::to_owned)
}

/// Returns whether an operation has failed because its file does not exist.
fn is_missing(result: std::io::Result<()>) -> Result<bool> {
    match result {
        Ok(()) => Ok(false),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error.into()),
    }
}
