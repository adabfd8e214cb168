//! Lets a custom executor receive a task before the task's record is synced.
//!
//! The record keeps a launch that is resent from starting twice. Only a power loss can erase it,
//! and that also kills the executor. After such a reboot, the agent therefore reports every custom
//! executor's task that it does not know, and that was accepted before it attached, as gone. The
//! outcome is the same as if the launch had arrived just before the reboot.

use caprock_proto::mesos::v1::TaskState;

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::faults::{self, Fault};
use crate::launch::LaunchRequest;
use crate::view::{ExecutorKind, ExecutorState};

impl Agent {
    /// Returns whether this is the record of a launch that needs no sync.
    pub(crate) fn is_sync_deferred(&self, key: &Key) -> bool {
        let (Key::Task(framework, id), true) = (key, self.identity.defers_launch_syncs) else {
            return false;
        };
        let owner = self.frameworks.get(framework);
        let executor = owner.and_then(|owner| owner.executors.get(owner.placed.get(id)?));
        let task = executor
            .filter(|it| it.is_custom())
            .and_then(|it| it.tasks.get(id));
        // The record of an earlier task with this ID must not return and be taken for this one.
        task.is_some_and(|task| task.state == TaskState::TaskStaging)
            && self.finished.get(framework, id).is_none()
    }

    /// Records a reboot, before the executors that it has killed are removed.
    pub(crate) fn note_reboot(&mut self) {
        let mut executors = self
            .frameworks
            .values()
            .flat_map(|it| it.executors.values());
        if self.identity.defers_launch_syncs
            && executors.any(|it| it.is_custom() && it.state != ExecutorState::Terminated)
        {
            self.identity.may_lack_launches = true;
            self.mark(Key::Identity);
        }
    }

    /// Records the log index at which a leader accepted the agent, which tells resent launches from
    /// new ones.
    pub(crate) fn note_attached_index(&mut self, index: u64) {
        self.attached_at_index = Some(index);
        if !std::mem::replace(&mut self.identity.defers_launch_syncs, true) {
            self.mark(Key::Identity);
        }
    }

    /// Records a ping. It follows all launches that the leader resent when the agent attached.
    pub(crate) fn note_launches_resent(&mut self) {
        if std::mem::take(&mut self.identity.may_lack_launches) {
            self.mark(Key::Identity);
        }
    }

    /// Returns whether this launch may have started before the reboot.
    pub(crate) fn may_have_started(&self, request: &LaunchRequest) -> bool {
        let is_old = |index| request.launch_index <= index;
        self.identity.may_lack_launches
            && request.kind == ExecutorKind::Custom
            && self.attached_at_index.is_none_or(is_old)
            && !faults::is(Fault::RelaunchAfterReboot)
    }
}
