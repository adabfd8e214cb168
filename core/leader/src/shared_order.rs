//! Orders that refer to records of the registry instead of copying them. On the wire, each launch
//! repeats its framework's info, so the shell builds the message only when the stream can take it.

use std::sync::Arc;

use caprock_model::Confinement;
use caprock_proto::caprock::session::{
    self, Launch, LaunchGroup, UpdateFramework, from_master, order::Order,
};
use caprock_proto::mesos::v1::{FrameworkInfo, TaskGroupInfo, TaskInfo};
use caprock_registry::PackedTaskInfo;

/// An order whose size does not depend on its framework or its tasks.
#[derive(Debug, Clone)]
pub struct SharedOrder {
    pub(crate) framework: Arc<FrameworkInfo>,
    pub(crate) kind: Kind,
}

#[derive(Debug, Clone)]
pub(crate) enum Kind {
    Launch {
        task: PackedTaskInfo,
        launch_index: u64,
        new_executor: bool,
        confinement: Confinement,
    },
    LaunchGroup {
        tasks: Vec<PackedTaskInfo>,
        launch_index: u64,
        new_executor: bool,
        confinement: Confinement,
    },
    UpdateFramework,
}

impl SharedOrder {
    /// Builds the complete message.
    pub fn to_message(&self) -> from_master::Message {
        self.to_message_after(&mut None)
    }

    /// Builds the message for an agent that remembers the framework of its previous launch.
    /// `previous` tracks that framework for one stream.
    pub fn to_message_after(
        &self,
        previous: &mut Option<Arc<FrameworkInfo>>,
    ) -> from_master::Message {
        let whole = || FrameworkInfo::clone(&self.framework);
        let mut unless_repeated = || {
            let before = previous.replace(Arc::clone(&self.framework));
            let is_new = before.is_none_or(|before| !Arc::ptr_eq(&before, &self.framework));
            is_new.then(whole)
        };
        let order = match &self.kind {
            Kind::Launch {
                task,
                launch_index,
                new_executor,
                confinement,
            } => Order::Launch(Launch {
                framework: unless_repeated(),
                task: Some(task.whole()),
                launch_index: *launch_index,
                new_executor: *new_executor,
                confinement: Some(confinement.bits()),
            }),
            Kind::LaunchGroup {
                tasks,
                launch_index,
                new_executor,
                confinement,
            } => {
                let tasks: Vec<TaskInfo> = tasks.iter().map(PackedTaskInfo::whole).collect();
                Order::LaunchGroup(LaunchGroup {
                    framework: unless_repeated(),
                    executor: tasks.first().and_then(|task| task.executor.clone()),
                    group: Some(TaskGroupInfo { tasks }),
                    launch_index: *launch_index,
                    new_executor: *new_executor,
                    confinement: Some(confinement.bits()),
                })
            }
            Kind::UpdateFramework => Order::UpdateFramework(UpdateFramework {
                framework: Some(whole()),
            }),
        };
        from_master::Message::Order(session::Order { order: Some(order) })
    }
}
