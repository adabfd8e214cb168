//! The state that survives a restart: typed keys with an order-preserving encoding, and versioned
//! records. The agent emits the changes of a step in one [`crate::Effect::Checkpoint`]. The I/O
//! shell makes them durable and returns all records at the next start.

mod key;
mod record;

use bytes::Bytes;
use caprock_model::job_task::list;
use caprock_model::task::is_terminal;
use caprock_proto::caprock::checkpoint::record::Record;
use caprock_proto::caprock::checkpoint::run::State;
use caprock_proto::mesos::v1::TaskState;

pub use key::Key;
pub use record::{DecodeError, FORMAT, decode, encode};

/// One change of the checkpoint store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    pub key: Key,
    /// The new value, or `None` to delete the key.
    pub value: Option<Bytes>,
    /// Whether the change must also survive a power loss. All changes survive a process crash.
    pub outlasts_power: bool,
}

/// Returns whether a change must be synced. A power loss kills all processes, so facts about them
/// need not survive it. Anything that must be reported, or must not happen twice, does.
pub(crate) fn outlasts_power(key: &Key, record: Option<&Record>) -> bool {
    match (key, record) {
        // These writes ensure that a task is launched at most once, and that its terminal state is
        // reported at least once.
        (Key::Task(..), Some(Record::Task(task))) => {
            let has_exited = task.results.iter().any(|it| it.held_status.is_some());
            task.state() == TaskState::TaskStaging || is_terminal(task.state()) || has_exited
        }
        (Key::Run(..), Some(Record::Run(run))) => run.pid == 0 && run.state() == State::Registering,
        (Key::Update(..), Some(Record::Update(update))) => {
            let status = update.status.as_ref();
            status.is_some_and(|status| is_terminal(status.state()))
        }
        // This write ensures that a task of a list is launched at most once.
        (Key::Finished(..), Some(Record::Finished(over))) => {
            over.status.as_ref().and_then(list::of_status).is_some()
        }
        // This record replaces the task's record, which is still on disk if this write is lost.
        (Key::Finished(..), _) => false,
        // If this write is lost, at worst an acknowledged update is sent again.
        (Key::Task(..) | Key::Run(..) | Key::Update(..) | Key::Framework(_), None) => false,
        _ => true,
    }
}
