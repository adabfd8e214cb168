//! Takes over the work directory of an Apache Mesos agent. Volumes have the same paths in both, so
//! only the record of the reservations and volumes must be converted.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Buf;
use caprock_agent_core::checkpoint::{Key, Write, encode};
use caprock_model::{ContainerId, ResourceError, Resources};
use caprock_process::clock;
use caprock_proto::Protobuf;
use caprock_proto::caprock::checkpoint::{Converted, record::Record};
use caprock_proto::mesos::v1::Resource;

use crate::checkpoint_store::{BESIDE_MESOS, CheckpointStore, StoreError};
use crate::container::run_dir::RunDir;
use crate::processes;

/// Where Mesos' `meta` directory is kept, so that the replacement can be undone.
const KEPT: &str = "meta.mesos";

/// The work directory cannot be taken over.
#[derive(Debug, thiserror::Error)]
pub enum TakeOverError {
    #[error(
        "process {0} of the Mesos agent or of one of its tasks still uses the work directory: \
         drain the agent and stop it first"
    )]
    InUse(u32),
    #[error(
        "the Mesos agent stopped while it changed a reservation or a volume: start it, let it \
         register, and stop it again"
    )]
    Unfinished,
    #[error("cannot take over {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("the Mesos agent has recorded invalid resources: {0}")]
    Resources(#[from] ResourceError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Opens the checkpoint store in place of Mesos' checkpoints, and copies the reservations and
/// volumes into it. This can be repeated after any step.
pub fn take_over(work_dir: &Path) -> Result<CheckpointStore, TakeOverError> {
    let (meta, kept) = (work_dir.join("meta"), work_dir.join(KEPT));
    if meta.join("slaves").is_dir() {
        if let Some(pid) = user_of(work_dir) {
            return Err(TakeOverError::InUse(pid));
        }
        // Nothing is moved unless the record can be read.
        read_resources(&meta)?;
        // A store from before a return to Mesos is outdated.
        let path = work_dir.join(BESIDE_MESOS);
        let emptied = caprock_process::tree::remove(&path).map_err(io::Error::from);
        let made = emptied.and_then(|()| fs::create_dir(&path));
        made.map_err(|source| TakeOverError::Io { path, source })?;
        fs::rename(&meta, &kept).map_err(|source| TakeOverError::Io { path: meta, source })?;
    }
    let mut store = CheckpointStore::open(work_dir)?;
    if !store.records()?.is_empty() {
        return Ok(store);
    }
    let resources = read_resources(&kept)?;
    if !resources.is_empty() {
        tracing::info!(%resources, "took over the reservations and volumes of a Mesos agent");
        let resources = resources.to_protos();
        let write = Write {
            key: Key::Converted,
            value: Some(encode(Record::Converted(Converted {
                resources,
                ..Converted::default()
            }))),
            outlasts_power: true,
        };
        store.write(&[write], || {})?;
    }
    Ok(store)
}

/// Returns whether a work directory was taken over from Mesos.
pub fn is_taken_over(work_dir: &Path) -> bool {
    work_dir.join(KEPT).exists()
}

/// Hands the sandboxes of the agent IDs in Mesos' checkpoints to the collector.
pub fn adopt_sandboxes(work_dir: &Path) {
    let agents = directories_in(&work_dir.join(KEPT).join("slaves")).into_iter();
    let agents = agents.filter_map(|agent| Some(work_dir.join("slaves").join(agent.file_name()?)));
    let below = |name| move |dir: PathBuf| directories_in(&dir.join(name));
    let executors = agents
        .flat_map(below("frameworks"))
        .flat_map(below("executors"));
    for sandbox in executors.flat_map(below("runs")) {
        let name = sandbox.file_name().unwrap_or_default().to_string_lossy();
        let run = RunDir::new(&work_dir.join("containers"), &ContainerId::from(&*name));
        if run.sandbox().is_none()
            && let Err(error) =
                (run.record_sandbox(&sandbox)).and_then(|()| run.record_end(clock::now()))
        {
            tracing::warn!(sandbox = %sandbox.display(), %error, "cannot adopt a sandbox of Mesos");
        }
    }
}

/// Returns the directories in one that need not exist, without links such as `latest`.
fn directories_in(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let dirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    dirs.map(|entry| entry.path()).collect()
}

/// Finds a process that looks like the Mesos agent or one of its tasks. Mesos holds no lock, so
/// this is only evidence, and serves only to refuse the replacement.
fn user_of(work_dir: &Path) -> Option<u32> {
    let is_this_dir = |dir: &str| fs::canonicalize(dir).is_ok_and(|dir| dir == work_dir);
    let mut others = processes::all();
    // This process has the flags of the Mesos agent, and so may `sudo` or a script above it.
    let mut own = std::process::id();
    while let Some(process) = others.remove(&own) {
        own = process.parent;
    }
    others.into_keys().find(|pid| {
        let (arguments, environment) =
            (processes::command_line(*pid), processes::environment(*pid));
        let has = |words: &[String], prefix, test: &dyn Fn(&str) -> bool| {
            words
                .iter()
                .filter_map(|it| it.strip_prefix(prefix))
                .any(test)
        };
        let is_sandbox = |dir: &str| Path::new(dir).starts_with(work_dir.join("slaves"));
        let is_mesos = arguments.first().is_some_and(|name| name.contains("mesos"));
        has(&arguments, "--work_dir=", &is_this_dir)
            || has(&environment, "MESOS_SANDBOX=", &is_sandbox)
            || is_mesos && has(&environment, "MESOS_WORK_DIR=", &is_this_dir)
    })
}

/// Reads the dynamic reservations and persistent volumes (Mesos: src/slave/paths.cpp).
fn read_resources(meta: &Path) -> Result<Resources, TakeOverError> {
    let dir = meta.join("resources");
    let targets = ["resources.target", "resources_and_operations.target"];
    if targets.iter().any(|name| dir.join(name).exists()) {
        return Err(TakeOverError::Unfinished);
    }
    let path = dir.join("resources.info");
    match fs::read(&path).and_then(|bytes| decode(&bytes)) {
        Ok(resources) => Ok(Resources::from_protos(&resources)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Resources::new()),
        Err(source) => Err(TakeOverError::Io { path, source }),
    }
}

/// Decodes messages, each of which follows its length in the machine's byte order.
fn decode(mut bytes: &[u8]) -> io::Result<Vec<Resource>> {
    let mut resources = Vec::new();
    while !bytes.is_empty() {
        let length = bytes.try_get_u32_ne()? as usize;
        let parts = bytes.split_at_checked(length);
        let (message, rest) = parts.ok_or(io::ErrorKind::UnexpectedEof)?;
        resources.push(Resource::from_protobuf(message).map_err(io::Error::other)?);
        bytes = rest;
    }
    Ok(resources)
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;

    use super::*;

    /// A volume in the format from before reservation refinement, in which Mesos stores it.
    const VOLUME: &str = r#"{"name":"disk","type":"SCALAR","scalar":{"value":100},"role":"db",
        "reservation":{"labels":{"labels":[{"key":"app","value":"db"}]}},
        "disk":{"persistence":{"id":"v1"},"volume":{"container_path":"data","mode":"RW"}}}"#;

    fn mesos_work_dir(cut: usize) -> (tempfile::TempDir, Resource) {
        let work = tempfile::tempdir().unwrap();
        for dir in ["meta/slaves", "meta/resources"] {
            fs::create_dir_all(work.path().join(dir)).unwrap();
        }
        let volume = Resource::from_json(VOLUME.as_bytes()).unwrap();
        let message = volume.to_protobuf();
        let length = (message.len() as u32).to_ne_bytes();
        let record = [&length[..], &message[..message.len() - cut]].concat();
        fs::write(work.path().join("meta/resources/resources.info"), record).unwrap();
        (work, volume)
    }

    #[test]
    fn volumes_are_taken_over_with_their_labels() {
        let (work, volume) = mesos_work_dir(0);
        let resources = Resources::from_protos(&[volume]).unwrap().to_protos();
        assert!(resources[0].reservations[0].labels.is_some());
        let record = encode(Record::Converted(Converted {
            resources,
            ..Converted::default()
        }));
        for _ in 0..2 {
            let records = take_over(work.path()).unwrap().records().unwrap();
            assert_eq!(records, [(Key::Converted.encode(), record.clone())]);
        }
        assert!(work.path().join("meta.mesos/slaves").exists());
        assert!(
            !work.path().join("meta").exists(),
            "it is free for the way back"
        );
        let records = CheckpointStore::open(work.path())
            .unwrap()
            .records()
            .unwrap();
        assert_eq!(records.len(), 1, "a start without the flag finds the store");
    }

    #[test]
    fn only_the_sandboxes_of_the_mesos_agent_are_adopted() {
        let (work, _) = mesos_work_dir(0);
        fs::create_dir(work.path().join("meta/slaves/old")).unwrap();
        let [adopted, _] = [("old", "c1"), ("new", "c2")].map(|(agent, container)| {
            let path = format!("slaves/{agent}/frameworks/F/executors/E/runs/{container}");
            fs::create_dir_all(work.path().join(&path)).unwrap();
            work.path().join(path)
        });
        take_over(work.path()).unwrap();
        adopt_sandboxes(work.path());
        let containers = work.path().join("containers");
        assert_eq!(
            RunDir::list(&containers).unwrap(),
            [ContainerId::from("c1")]
        );
        let run = RunDir::new(&containers, &"c1".into());
        assert!(run.sandbox() == Some(adopted) && run.collect_after().is_some());
    }

    #[test]
    fn nothing_is_moved_if_the_record_is_damaged_or_a_task_runs() {
        let (work, _) = mesos_work_dir(3);
        let error = take_over(work.path()).unwrap_err().to_string();
        assert!(error.contains("resources.info"), "{error}");
        assert!(work.path().join("meta/slaves").exists());

        let (work, _) = mesos_work_dir(0);
        let mut task = std::process::Command::new("cat")
            .env("MESOS_SANDBOX", work.path().join("slaves/S0/run"))
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        // Its environment is visible once it has answered.
        io::Write::write_all(task.stdin.as_mut().unwrap(), b"x").unwrap();
        io::Read::read_exact(task.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        let refused = take_over(work.path());
        task.wait().unwrap();
        assert!(matches!(refused, Err(TakeOverError::InUse(pid)) if pid == task.id()));
        assert!(work.path().join("meta/slaves").exists());
    }
}
