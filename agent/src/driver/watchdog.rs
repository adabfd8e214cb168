//! Tells the masters when the driver is blocked on the disk, which the driver cannot do itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caprock_agent_core::LinkId;
use caprock_agent_core::conditions::Kind;
use caprock_model::{DurationMs, Millis};
use caprock_process::pauses;
use caprock_proto::caprock::session::from_agent::Message;
use caprock_proto::caprock::session::{Condition, Health};
use parking_lot::Mutex;
use tokio::sync::mpsc::WeakSender;

use crate::master_link::Outbox;

const INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT: DurationMs = DurationMs::from_secs(20);
pub(super) const STALLED: &str = "a write to the work directory has not returned for 20 s";

#[derive(Debug, Clone, Default)]
pub(super) struct Watchdog(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// These do not keep a session open.
    outboxes: BTreeMap<LinkId, WeakSender<Box<Message>>>,
    /// The state machine's last report.
    health: Health,
    began: Option<Millis>,
    has_reported: bool,
}

impl Watchdog {
    pub fn link_up(&self, link: LinkId, outbox: &Outbox) {
        self.0.lock().outboxes.insert(link, outbox.downgrade());
    }

    pub fn note_health(&self, health: &Health) {
        self.0.lock().health.clone_from(health);
    }

    /// Notes the start of work that may block.
    pub fn begin(&self) {
        self.0.lock().began = Some(pauses::running());
    }

    /// Notes its end. Returns whether the masters were told, which the state machine must learn in
    /// order to report the recovery.
    pub fn end(&self) -> bool {
        let mut state = self.0.lock();
        state.began = None;
        std::mem::take(&mut state.has_reported)
    }

    /// Never returns.
    pub async fn run(self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.look(pauses::running());
        }
    }

    fn look(&self, now: Millis) {
        let mut state = self.0.lock();
        if state.has_reported || state.began.is_none_or(|at| now.since(at) < TIMEOUT) {
            return;
        }
        state.has_reported = true;
        let mut health = state.health.clone();
        health.conditions.push(Condition {
            kind: Kind::DiskUnresponsive.name().to_owned(),
            message: STALLED.to_owned(),
        });
        for outbox in state.outboxes.values().filter_map(WeakSender::upgrade) {
            // A master that does not read its messages finds the agent unreachable instead.
            let _ = outbox.try_send(Box::new(Message::Health(health.clone())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_work_that_takes_too_long_is_reported_and_only_once() {
        let (watchdog, (outbox, mut sent)) = (Watchdog::default(), tokio::sync::mpsc::channel(4));
        watchdog.link_up(LinkId(0), &outbox);
        let late = || pauses::running() + TIMEOUT;
        watchdog.look(late());
        let before = pauses::running();
        watchdog.begin();
        watchdog.look(before);
        assert!(sent.is_empty());
        watchdog.look(late());
        watchdog.look(late());
        let Message::Health(health) = *sent.try_recv().unwrap() else {
            panic!("not a report");
        };
        assert_eq!(health.conditions[0].kind, "disk_unresponsive");
        assert!(sent.is_empty() && watchdog.end() && !watchdog.end());
    }
}
