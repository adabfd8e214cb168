//! The SHUTDOWN call, which stops an executor and its tasks.

use caprock_model::{AgentId, ExecutorId};
use caprock_proto::mesos::v1::scheduler::call::Shutdown;

use crate::call::Admitted;
use crate::context::StepContext;
use crate::orders;
use crate::tasks::TaskHandler;

impl TaskHandler<'_> {
    pub(crate) fn shutdown(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        shutdown: &Shutdown,
    ) {
        cx.accepted(admitted.request);
        let agent = AgentId::from(&shutdown.agent_id);
        let executor = ExecutorId::from(&shutdown.executor_id);
        orders::shut_down_executor(cx, self.agents, &agent, &admitted.framework.id, &executor);
    }
}
