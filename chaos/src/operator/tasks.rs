//! The jobs of the operator profile, and what their tasks do. Each task appends a line to a file
//! when it starts, so nothing here depends on what the masters report.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use parking_lot::Mutex;
use serde_json::json;

use super::event::{Event, Journal};
use super::store::Store;

const POLL: Duration = Duration::from_millis(100);
/// The prefix of the names of services.
pub const SERVICE: &str = "db-";
/// The name of the [`Store`].
pub const STORE: &str = "store";
/// The secret that all services use.
pub const LASTING_SECRET: &str = "lasting";

/// Returns the value of a secret.
pub fn value_of(secret: &str) -> String {
    format!("value-of-{secret}")
}

/// The running task of a service.
#[derive(Debug, Clone)]
pub struct Instance {
    pub name: String,
    pub id: u64,
    pub pid: i32,
}

#[derive(Debug)]
struct Seen {
    file: File,
    /// The start of a line that is not complete yet.
    unread: String,
    instances: Vec<Instance>,
    /// The name of the last job that has reported its secrets, and their values.
    last_read: (String, String),
}

/// Cheap to clone.
#[derive(Debug, Clone)]
pub struct Tasks {
    path: PathBuf,
    seen: Arc<Mutex<Seen>>,
    journal: Journal,
}

impl Tasks {
    pub fn new(dir: &Path, journal: Journal) -> Result<Self> {
        let path = dir.join("starts.txt");
        std::fs::write(&path, "")?;
        let seen = Seen {
            file: File::open(&path)?,
            unread: String::new(),
            instances: Vec::new(),
            last_read: Default::default(),
        };
        let seen = Arc::new(Mutex::new(seen));
        Ok(Self {
            path,
            seen,
            journal,
        })
    }

    fn report(&self, kind: &str, data: &str) -> String {
        let line = format!("{kind} $CAPROCK_JOB_NAME $CAPROCK_JOB_ID $$ {data}");
        format!("echo \"{line}\" >> '{}'", self.path.display())
    }

    /// Returns the file of a batch job.
    pub fn batch(&self, name: &str) -> String {
        let command = self.report("batch", "-");
        json!({"name": name, "cpus": 0.1, "mem": 32, "command": command}).to_string()
    }

    /// Returns the file of a batch job that reports the values of two secrets.
    pub fn reader(&self, name: &str, secret: &str) -> String {
        let command = self.report("reader", "$A,$B");
        let secrets = json!({"A": LASTING_SECRET, "B": secret});
        json!({"name": name, "cpus": 0.1, "mem": 32, "command": command, "secrets": secrets})
            .to_string()
    }

    /// Returns the file of a service. It marks an empty volume with a value that is never repeated.
    pub fn service(&self, name: &str) -> String {
        let mark = "[ -s data/mark ] || cat /proc/sys/kernel/random/uuid > data/mark";
        let report = self.report("service", "$(cat data/mark)");
        json!({
            "name": name, "cpus": 0.1, "mem": 32,
            "command": format!("{mark}; {report}; exec sleep 1000000"),
            "service": {"min_healthy_time": "1s"},
            "secrets": {"A": LASTING_SECRET},
            "volumes": [{"name": "data", "path": "data", "size": "1MB"}],
        })
        .to_string()
    }

    /// Returns the file of the store. A replica reports which release has used its volume last.
    pub fn store(
        &self,
        Store {
            release,
            count,
            team,
        }: Store,
    ) -> String {
        let convert = format!(
            "found=$(cat data/release || echo 0); echo {release} > data/new; mv data/new \
             data/release"
        );
        let report = self.report(STORE, &format!("$CAPROCK_JOB_INDEX,{release},$found"));
        let crash = format!("'{}'.crash-$CAPROCK_JOB_INDEX", self.path.display());
        let serve = format!("until [ -e {crash} ]; do sleep 1; done; rm {crash}; exit 1");
        json!({
            "name": STORE, "team": team, "count": count, "cpus": 0.1, "mem": 32,
            "command": format!("{convert}; {report}; {serve}"),
            "service": {"min_healthy_time": "1s"},
            "volumes": [{"name": "data", "path": "data", "size": "1MB"}],
        })
        .to_string()
    }

    /// Makes a replica of the store exit within a second.
    pub fn crash_replica(&self, index: u32) -> Result<()> {
        Ok(std::fs::write(
            format!("{}.crash-{index}", self.path.display()),
            "",
        )?)
    }

    pub fn instances(&self) -> Vec<Instance> {
        self.seen.lock().instances.clone()
    }

    /// Returns the secrets that a job has received, if it was the last to report any.
    pub fn read_by(&self, name: &str) -> Option<String> {
        let (reader, values) = self.seen.lock().last_read.clone();
        (reader == name).then_some(values)
    }

    /// Records starts and exits until an error occurs.
    pub async fn watch(&self) -> Result<()> {
        loop {
            self.look()?;
            tokio::time::sleep(POLL).await;
        }
    }

    /// Records the starts and exits since the last call.
    pub fn look(&self) -> Result<()> {
        let seen = &mut *self.seen.lock();
        seen.file.read_to_string(&mut seen.unread)?;
        while let Some(end) = seen.unread.find('\n') {
            let line: String = seen.unread.drain(..=end).collect();
            let [kind, name, id, pid, data] = line.trim_end().split(' ').collect::<Vec<_>>()[..]
            else {
                bail!("a task has written the malformed line '{line}'");
            };
            if kind == STORE {
                self.journal.note(conversion(data)?);
                continue;
            }
            let (name, id, pid) = (name.to_owned(), id.parse()?, pid.parse()?);
            let data = data.to_owned();
            match kind {
                "service" => seen.instances.push(Instance {
                    name: name.clone(),
                    id,
                    pid,
                }),
                "reader" => seen.last_read = (name.clone(), data.clone()),
                _ => {}
            }
            let data = (kind == "service").then_some(data);
            self.journal.note(Event::Started { name, id, data });
        }
        for Instance { name, .. } in seen.instances.extract_if(.., |it| !runs(it.pid)) {
            self.journal.note(Event::Exited { name });
        }
        Ok(())
    }
}

fn conversion(data: &str) -> Result<Event> {
    let numbers: Result<Vec<u64>, _> = data.split(',').map(str::parse).collect();
    let Ok(&[index, release, found]) = numbers.as_deref() else {
        bail!("a replica has reported the malformed data '{data}'");
    };
    Ok(Event::Converted {
        index,
        release,
        found,
    })
}

fn runs(pid: i32) -> bool {
    let stat = procfs::process::Process::new(pid).and_then(|process| process.stat());
    stat.is_ok_and(|stat| stat.state != 'Z')
}
