//! Sends orders to agents. All orders pass through this module and go only to attached agents. A
//! disconnected agent receives the orders that it missed when it attaches (`agents::resync`).

pub(crate) mod tasks;

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_model::{AgentId, DurationMs, ExecutorId, FrameworkId, TaskId};
use caprock_proto::caprock::session::{
    self, Acknowledge, AcknowledgeOperation, ApplyOperation, FrameworkMessage, Kill, Reactivate,
    ShutdownExecutor, ShutdownFramework, from_master, order::Order,
};
use caprock_proto::mesos::v1::scheduler::call::Message;
use caprock_registry::{Drain, Framework, Operation, OperationUuid, Registry, Task};
use prost::bytes::Bytes;

use crate::agents::Agents;
use crate::context::StepContext;
use crate::effect::Effect;
use crate::input::AgentSessionId;
use crate::shared_order::{Kind, SharedOrder};
use tasks::TaskOrders;

fn send(cx: &mut StepContext<'_>, agents: &Agents, agent: &AgentId, order: Order) {
    match (agents.attached_session(agent), order) {
        (Some(session), order) => {
            let order = session::Order { order: Some(order) };
            cx.to_agent(session, from_master::Message::Order(order));
        }
        // A framework may run on every agent, and they must not all attach at once.
        (None, Order::ShutdownFramework(_)) => {}
        (None, _) => hurry(cx, agents, agent),
    }
}

fn send_shared(
    cx: &mut StepContext<'_>,
    agents: &Agents,
    agent: &AgentId,
    framework: &Framework,
    kind: Kind,
) {
    if let Some(session) = agents.attached_session(agent) {
        let framework = Arc::clone(&framework.info);
        let order = Box::new(SharedOrder { framework, kind });
        cx.out.push(Effect::Order { session, order });
    }
}

/// Announces this leader on a stream, which prompts the agent to attach.
pub(crate) fn greet(cx: &mut StepContext<'_>, agents: &Agents, session: AgentSessionId) {
    let pings = i64::from(cx.config.max_agent_ping_timeouts);
    let ping_timeout = cx.config.agent_ping_timeout.0.saturating_mul(pings);
    let standing = session::Standing {
        is_leader: true,
        leader_address: agents.leader_address.clone(),
        leader_member_id: cx.config.member_id,
        cluster_id: cx.registry.cluster_id().unwrap_or_default().to_owned(),
        ping_timeout_ms: u32::try_from(ping_timeout).unwrap_or(u32::MAX),
    };
    cx.to_agent(session, from_master::Message::Standing(standing));
    agents.await_attachment(cx, session);
}

/// Tells the agent on this stream that it is not attached.
pub(crate) fn attach_now(cx: &mut StepContext<'_>, session: AgentSessionId) {
    let ping = session::Ping {
        sequence: 0,
        attached: false,
    };
    cx.to_agent(session, from_master::Message::Ping(ping));
}

/// Lets an agent with pending work attach without waiting for its turn, which can take seconds in a
/// large cluster.
fn hurry(cx: &mut StepContext<'_>, agents: &Agents, agent: &AgentId) {
    let known = cx.registry.agent(agent);
    if let Some(session) = known.and_then(|known| agents.waiting_session(known)) {
        greet(cx, agents, session);
    }
}

/// Launches tasks that were just committed. All their executors except `new_executors` are already
/// running.
pub(crate) fn launch(
    cx: &mut StepContext<'_>,
    agents: &Agents,
    agent: &AgentId,
    tasks: &[Arc<Task>],
    new_executors: &BTreeSet<ExecutorId>,
) {
    if agents.attached_session(agent).is_none() {
        return hurry(cx, agents, agent);
    }
    let mut orders = TaskOrders::default();
    let mut running = BTreeSet::new();
    for task in tasks {
        let Some(framework) = cx.registry.framework(&task.framework_id) else {
            continue;
        };
        orders.launch(framework, task);
        if !new_executors.contains(&task.executor_id) {
            running.insert((task.framework_id.clone(), task.executor_id.clone()));
        }
    }
    orders.send(cx, agents, agent, running);
}

/// Kills a task using the kill policy recorded in the log.
pub(crate) fn kill(cx: &mut StepContext<'_>, agents: &Agents, task: &Task) {
    let order = kill_order(cx.registry, task);
    send(cx, agents, &task.agent_id, order);
}

fn kill_order(registry: &Registry, task: &Task) -> Order {
    Order::Kill(Kill {
        framework_id: task.framework_id.to_string(),
        task_id: task.id.to_string(),
        kill_policy: task.kill.as_ref().and_then(|kill| kill.policy),
        request_index: Some(registry.kill_request(task).index),
    })
}

/// Tells an agent that the scheduler has acknowledged a status update.
pub(crate) fn acknowledge(
    cx: &mut StepContext<'_>,
    agents: &Agents,
    agent: &AgentId,
    framework: &FrameworkId,
    task: &TaskId,
    uuid: Bytes,
) {
    let order = Acknowledge {
        framework_id: framework.to_string(),
        task_id: task.to_string(),
        uuid,
    };
    send(cx, agents, agent, Order::Acknowledge(order));
}

/// Forwards a scheduler's message to its executor.
pub(crate) fn message(
    cx: &mut StepContext<'_>,
    agents: &Agents,
    framework: &FrameworkId,
    message: Message,
) {
    let agent = AgentId::from(&message.agent_id);
    let order = FrameworkMessage {
        framework_id: framework.to_string(),
        executor_id: message.executor_id.value,
        data: message.data,
    };
    send(cx, agents, &agent, Order::FrameworkMessage(order));
}

/// Shuts down an executor and its tasks.
pub(crate) fn shut_down_executor(
    cx: &mut StepContext<'_>,
    agents: &Agents,
    agent: &AgentId,
    framework: &FrameworkId,
    executor: &ExecutorId,
) {
    let order = ShutdownExecutor {
        framework_id: framework.to_string(),
        executor_id: executor.to_string(),
    };
    send(cx, agents, agent, Order::ShutdownExecutor(order));
}

/// Shuts down all executors and tasks of a removed framework. During a migration from Mesos, a
/// framework that is merely unknown is left alone.
pub(crate) fn shut_down_framework(
    cx: &mut StepContext<'_>,
    agents: &Agents,
    agent: &AgentId,
    framework: &FrameworkId,
) {
    let registry = cx.registry;
    if registry.is_migrating() && registry.completed_framework(framework).is_none() {
        return;
    }
    shut_down_at_once(cx, agents, agent, framework);
}

/// Shuts down a framework on an agent, even during a migration from Mesos.
pub(crate) fn shut_down_at_once(
    cx: &mut StepContext<'_>,
    agents: &Agents,
    agent: &AgentId,
    framework: &FrameworkId,
) {
    let framework_id = framework.to_string();
    let order = ShutdownFramework { framework_id };
    send(cx, agents, agent, Order::ShutdownFramework(order));
}

/// Sends an agent a framework's updated info.
pub(crate) fn update_framework(
    cx: &mut StepContext<'_>,
    agents: &Agents,
    agent: &AgentId,
    framework: &Framework,
) {
    send_shared(cx, agents, agent, framework, Kind::UpdateFramework);
}

/// Tells an agent to apply a committed operation.
pub(crate) fn apply_operation(cx: &mut StepContext<'_>, agents: &Agents, operation: &Operation) {
    let framework = operation.framework_id.as_ref();
    let order = ApplyOperation {
        framework_id: framework.map(FrameworkId::to_string).unwrap_or_default(),
        operation: Some((*operation.info).clone()),
        operation_uuid: operation.uuid.to_bytes(),
    };
    send(
        cx,
        agents,
        &operation.agent_id,
        Order::ApplyOperation(order),
    );
}

/// Tells an agent that an operation's status was acknowledged.
pub(crate) fn acknowledge_operation(
    cx: &mut StepContext<'_>,
    agents: &Agents,
    agent: &AgentId,
    framework: Option<&FrameworkId>,
    operation: OperationUuid,
    status_uuid: Bytes,
) {
    let order = AcknowledgeOperation {
        framework_id: framework.map(FrameworkId::to_string).unwrap_or_default(),
        operation_uuid: operation.to_bytes(),
        status_uuid,
    };
    send(cx, agents, agent, Order::AcknowledgeOperation(order));
}

/// Tells an agent to drain, which kills its tasks.
pub(crate) fn drain(cx: &mut StepContext<'_>, agents: &Agents, agent: &AgentId, drain: &Drain) {
    send(cx, agents, agent, Order::Drain(drain_order(drain)));
}

/// Builds the drain order, which an attaching agent receives in the response.
pub(crate) fn drain_order(drain: &Drain) -> session::Drain {
    session::Drain {
        config: Some(drain.config),
        started_ms: drain.started_at.0,
    }
}

/// Gives a task more time. The job runner repeats this when the agent attaches.
pub(crate) fn extend_time_limit(
    cx: &mut StepContext<'_>,
    agents: &Agents,
    framework: &Framework,
    (task, limit): (TaskId, DurationMs),
) {
    if let Some(known) = framework.tasks.get(&task) {
        let order = session::ExtendTimeLimit {
            framework_id: framework.id.to_string(),
            task_id: task.to_string(),
            limit_ms: limit.0,
        };
        send(cx, agents, &known.agent_id, Order::ExtendTimeLimit(order));
    }
}

/// Cancels a drain.
pub(crate) fn reactivate(cx: &mut StepContext<'_>, agents: &Agents, agent: &AgentId) {
    send(cx, agents, agent, Order::Reactivate(Reactivate {}));
}
