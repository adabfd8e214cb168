//! The context of one step: the registry, the time, the settings, and the outputs for effects and
//! metrics.

use std::sync::Arc;

use caprock_model::log_line::LogLine;
use caprock_model::{DurationMs, Millis};
use caprock_proto::caprock::session::from_master;
use caprock_proto::mesos::v1::scheduler;
use caprock_registry::Registry;

use crate::config::Config;
use crate::effect::{Effect, Effects, Reply};
use crate::input::{AgentSessionId, RequestId, SessionId, TimerKey};
use crate::metrics::Counters;

/// The context passed to every handler during a step.
pub(crate) struct StepContext<'a> {
    /// The applied state. It may be ahead of the `Applied` inputs.
    pub registry: &'a Registry,
    /// The running time, for timeouts. It stands still while this process is paused.
    pub now: Millis,
    /// The sum of those pauses.
    pub paused: DurationMs,
    pub config: &'a Config,
    pub metrics: &'a mut Counters,
    pub out: &'a mut Effects,
}

impl StepContext<'_> {
    /// Returns the time to record or report, which includes the pauses.
    pub fn timestamp(&self) -> Millis {
        self.now + self.paused
    }

    pub fn reply(&mut self, request: RequestId, reply: Reply) {
        self.out.push(Effect::Reply { request, reply });
    }

    pub fn accepted(&mut self, request: RequestId) {
        self.reply(request, Reply::Accepted);
    }

    pub fn unavailable(&mut self, request: RequestId) {
        let text = "The registry could not commit the change; retry the call".to_owned();
        self.reply(request, Reply::Unavailable(text));
    }

    pub fn event(&mut self, session: SessionId, event: Arc<scheduler::Event>) {
        self.out.push(Effect::Event { session, event });
    }

    pub fn close(&mut self, session: SessionId) {
        self.out.push(Effect::Close(session));
    }

    #[expect(clippy::wrong_self_convention, reason = "named after the effect")]
    pub fn to_agent(&mut self, session: AgentSessionId, message: from_master::Message) {
        let message = Box::new(message);
        self.out.push(Effect::ToAgent { session, message });
    }

    pub fn wake(&mut self, at: Millis, key: TimerKey) {
        self.out.push(Effect::Wake { at, key });
    }

    pub fn log(&mut self, line: LogLine) {
        self.out.push(Effect::Log(Box::new(line)));
    }
}
