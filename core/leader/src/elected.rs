//! The first step of a term, which completes the state that the standby has prepared.

use caprock_model::log_line::LogLine;
use caprock_model::{DurationMs, FrameworkId};

use crate::context::StepContext;
use crate::faults::{self, Fault};
use crate::frameworks::grace::time_to_return;
use crate::input::TimerKey;
use crate::log_age::{Election, LogAge};
use crate::state::LeaderState;

impl LeaderState {
    pub(crate) fn elected(&mut self, cx: &mut StepContext<'_>) {
        cx.log(
            LogLine::info("took over the cluster")
                .detail(format!("term {}, master {}", self.term, self.master.id)),
        );
        self.proposals.log_age = LogAge::since(
            cx.now,
            Election {
                at: cx.timestamp(),
                index: cx.registry.applied(),
            },
        );
        let turns = self.pace.duration(cx.config.reattach_rate);
        self.announced_by = cx.now + turns;
        self.give_turns(cx);
        cx.wake(
            self.announced_by + cx.config.agent_reregister_timeout,
            TimerKey::Reregistration,
        );
        if !faults::is(Fault::ForgetDrains) {
            self.resume_drains(cx);
        }
        self.resume_maintenance(cx);
        self.departures.note_step(cx);
        self.recover_frameworks(cx);
        self.write_history_limits(cx);
        cx.wake(
            cx.now + cx.config.allocation_interval,
            TimerKey::AllocateAll,
        );
        // Missing agents are counted with each round of pings. One round must come exactly a ping
        // timeout after the last turn, so that an alarm precedes the replacement of tasks.
        let interval = cx.config.agent_ping_timeout;
        let shift = turns.0.checked_rem(interval.0).filter(|ms| *ms > 0);
        cx.wake(
            cx.now + shift.map_or(interval, DurationMs),
            TimerKey::PingAgents,
        );
    }

    /// Treats every framework as disconnected, because the previous leader's streams are gone.
    /// Those that were connected get the reconnect grace, and the timeouts of the others restart.
    fn recover_frameworks(&mut self, cx: &mut StepContext<'_>) {
        let registry = cx.registry;
        for framework in registry.frameworks() {
            let id: &FrameworkId = &framework.id;
            self.recovered_frameworks.insert(id.clone());
            if framework.subscribed {
                let timeout = time_to_return(cx.config, framework, false);
                self.propose_disconnect(cx, id, cx.now + timeout);
            } else if let Some(deadline) = framework.deadline {
                let at = self.removal_due(cx, framework, deadline);
                cx.wake(at, TimerKey::FrameworkDeadline(id.to_string()));
            }
        }
    }
}
