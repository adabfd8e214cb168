//! The MESSAGE call: best-effort delivery from a scheduler to one of its executors.

use caprock_proto::mesos::v1::scheduler::call::Message;

use crate::call::Admitted;
use crate::context::StepContext;
use crate::orders;
use crate::tasks::TaskHandler;

impl TaskHandler<'_> {
    pub(crate) fn message(
        &mut self,
        cx: &mut StepContext<'_>,
        admitted: &Admitted<'_>,
        message: Message,
    ) {
        cx.accepted(admitted.request);
        orders::message(cx, self.agents, &admitted.framework.id, message);
    }
}
