//! The view of a driver, stored so that the driver receives the events that it missed while this
//! process was restarting.
//!
//! The file is a snapshot followed by changes. It is not synced: if a power failure loses its
//! end, the driver receives some events twice.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;

use caprock_model::scheduler_view::{self, TrackedView};
use caprock_process::atomic_file::{self, Survives};
use caprock_proto::Protobuf;
use caprock_proto::caprock::drivers::{ViewChange, view_change::Change};
use caprock_proto::caprock::gateway::SchedulerView;
use caprock_proto::mesos::v1::TaskStatus;
use caprock_proto::mesos::v1::scheduler::Event;

pub(super) const EXTENSION: &str = "view";
/// The file is compacted when its changes exceed its snapshot by this many bytes.
const SLACK_BYTES: usize = 256 << 10;

pub(super) struct StoredView {
    pub view: TrackedView,
    path: PathBuf,
    /// Bytes that may be appended before the next compaction.
    budget: usize,
    write_failed: bool,
}

impl StoredView {
    pub fn load(path: PathBuf) -> Self {
        let bytes = fs::read(&path).unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(?path, %error, "cannot read a driver's task state");
            }
            Vec::new()
        });
        let (mut view, mut rest) = (TrackedView::default(), &bytes[..]);
        // The last record may be incomplete. The first write replaces the file.
        while let Ok(record) = ViewChange::from_delimited(&mut rest) {
            match record.change {
                Some(Change::Snapshot(snapshot)) => view = snapshot.into(),
                Some(Change::Delivered(event)) => _ = view.note_event(&event),
                Some(Change::Launched(launches)) => view.begin(&launches),
                None => {}
            }
        }
        // Calls in flight do not survive a restart, so the leader must report the launches that it
        // never received.
        let all = view.as_proto().clone();
        view.confirm(&all);
        Self {
            view,
            path,
            budget: 0,
            write_failed: false,
        }
    }

    pub fn begin(&mut self, launches: SchedulerView) {
        if !scheduler_view::is_empty(&launches) {
            self.view.begin(&launches);
            self.append(Change::Launched(launches));
        }
    }

    pub fn note_delivered(&mut self, mut event: Event) {
        if !self.view.note_event(&event) {
            return;
        }
        // The payload of a status may be large or confidential, and does not affect the view.
        if let Some(update) = &mut event.update {
            let status = std::mem::take(&mut update.status);
            update.status = TaskStatus {
                task_id: status.task_id,
                agent_id: status.agent_id,
                state: status.state,
                reason: status.reason,
                uuid: status.uuid,
                unreachable_time: status.unreachable_time,
                ..TaskStatus::default()
            };
        }
        self.append(Change::Delivered(event));
    }

    fn append(&mut self, change: Change) {
        let record = encode(change);
        let written = match self.budget.checked_sub(record.len()) {
            Some(budget) => {
                self.budget = budget;
                let file = File::options().append(true).open(&self.path);
                file.and_then(|mut file| file.write_all(&record))
            }
            None => self.compact(),
        };
        if let Err(error) = &written {
            self.budget = 0;
            if !self.write_failed {
                tracing::warn!(path = ?self.path, %error, "cannot store a driver's task state");
            }
        }
        self.write_failed = written.is_err();
    }

    fn compact(&mut self) -> io::Result<()> {
        let snapshot = encode(Change::Snapshot(self.view.as_proto().clone()));
        self.budget = snapshot.len() + SLACK_BYTES;
        atomic_file::replace(&self.path, &snapshot, Survives::ProcessCrash)
    }
}

fn encode(change: Change) -> Vec<u8> {
    let change = Some(change);
    ViewChange { change }.to_delimited()
}

#[cfg(test)]
mod tests {
    use caprock_proto::caprock::gateway::KnownTask;
    use caprock_proto::mesos::v1::TaskState;
    use caprock_proto::mesos::v1::scheduler::event;

    use super::*;

    fn launch(stored: &mut StoredView, id: &str) {
        let task = KnownTask {
            in_flight: true,
            ..KnownTask::default()
        };
        stored.begin(SchedulerView {
            tasks: [(id.to_owned(), task)].into(),
            ..SchedulerView::default()
        });
    }

    #[test]
    fn view_survives_compaction_and_a_truncated_record() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("driver.view");
        let mut stored = StoredView::load(path.clone());
        launch(&mut stored, "first");
        let id = "x".repeat(1_000);
        for _ in 0..500 {
            launch(&mut stored, &id);
            let status = TaskStatus {
                task_id: id.as_str().into(),
                state: TaskState::TaskFinished as i32,
                ..TaskStatus::default()
            };
            stored.note_delivered(Event {
                update: Some(event::Update { status }),
                ..Event::default()
            });
        }
        launch(&mut stored, "last");
        let mut bytes = fs::read(&path).unwrap();
        assert!(bytes.len() < 2 * SLACK_BYTES, "{} bytes", bytes.len());
        bytes.extend([100, 1, 2]);
        fs::write(&path, bytes).unwrap();

        launch(&mut StoredView::load(path.clone()), "next");
        let loaded = StoredView::load(path);
        let tasks = &loaded.view.as_proto().tasks;
        assert_eq!(Vec::from_iter(tasks.keys()), ["first", "last", "next"]);
        assert!(tasks.values().all(|task| !task.in_flight));
    }
}
