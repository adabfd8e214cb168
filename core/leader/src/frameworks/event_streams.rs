//! Event streams of schedulers: which one is current for a framework, and heartbeats.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_leader_api::sessions::DRIVER;
use caprock_model::log_line::LogLine;
use caprock_model::{FrameworkId, Millis};
use caprock_proto::caprock::registry::SubscribeAttempt;
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_proto::mesos::v1::scheduler::Event;
use caprock_registry::Framework;
use rpds::RedBlackTreeMapSync;

use crate::context::StepContext;
use crate::event;
use crate::input::{SessionId, TimerKey};
use crate::metrics;
use crate::state::LeaderState;

/// A framework's current subscription.
#[derive(Debug, Clone)]
pub(crate) struct Session {
    pub id: SessionId,
    /// The `Mesos-Stream-Id` that its calls must carry.
    pub stream_id: String,
    /// The key of its SUBSCRIBE call.
    pub key: Option<String>,
    /// The number that the scheduler gave its SUBSCRIBE call.
    pub attempt: Option<SubscribeAttempt>,
    /// When this leader received that call.
    pub received_at: Millis,
    /// Whether the stream belongs to a gateway, so that it may end although the scheduler runs.
    pub through_gateway: bool,
    /// Whether a gateway is resuming the stream that an earlier SUBSCRIBE with this key opened.
    pub resumes: bool,
    /// Whether the scheduler itself named the framework's ID in its SUBSCRIBE call.
    pub knows_id: bool,
    /// Whether the stream continues an earlier one, whose missed events the leader has to send.
    pub catches_up: bool,
}

impl Session {
    /// Returns the order of two subscriptions, if the same scheduler has numbered both.
    pub fn compare_attempts(&self, other: &Self) -> Option<Ordering> {
        let (own, other) = (self.attempt.as_ref()?, other.attempt.as_ref()?);
        (own.scheduler == other.scheduler).then(|| own.number.cmp(&other.number))
    }

    /// Returns whether both subscriptions come from the same libmesos driver.
    pub fn has_driver_of(&self, other: &Self) -> bool {
        self.driver().is_some() && self.driver() == other.driver()
    }

    /// Identifies the scheduler instance across its reconnects.
    pub fn scheduler_id(&self) -> &str {
        let key = self.driver().or(self.key.as_deref());
        key.unwrap_or(&self.stream_id)
    }

    fn driver(&self) -> Option<&str> {
        Some(self.key.as_ref()?.strip_prefix(DRIVER)?.split_once('~')?.0)
    }
}

/// All open streams. A stream exists from its `Subscribed` event until it is replaced,
/// closed, or its framework is removed.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    current: BTreeMap<FrameworkId, Session>,
    framework_of: BTreeMap<SessionId, FrameworkId>,
    /// Subscriptions that are waiting to be committed.
    opening: BTreeMap<SessionId, FrameworkId>,
    connected: RedBlackTreeMapSync<FrameworkId, ()>,
    /// The frameworks whose streams opened or closed since the last allocation run.
    touched: BTreeSet<FrameworkId>,
    /// The info of each connected framework that was last sent to its agents.
    announced: BTreeMap<FrameworkId, FrameworkInfo>,
}

impl Sessions {
    pub fn of(&self, framework: &FrameworkId) -> Option<&Session> {
        self.current.get(framework)
    }

    pub fn touched(&self) -> &BTreeSet<FrameworkId> {
        &self.touched
    }

    pub fn take_touched(&mut self) -> BTreeSet<FrameworkId> {
        std::mem::take(&mut self.touched)
    }

    pub fn is_connected(&self, framework: &FrameworkId) -> bool {
        self.current.contains_key(framework)
    }

    /// Records that a framework's agents have been sent its current info.
    pub fn note_announced(&mut self, framework: &Framework) {
        if self.is_connected(&framework.id) {
            let info = FrameworkInfo::clone(&framework.info);
            self.announced.insert(framework.id.clone(), info);
        }
    }

    /// Returns whether a framework's agents have been sent its current info.
    pub fn is_announced(&self, framework: &Framework) -> bool {
        let info: &FrameworkInfo = &framework.info;
        self.announced.get(&framework.id) == Some(info)
    }

    /// Records that the end of a gateway's stream will be the scheduler's own doing.
    pub fn note_departure(&mut self, stream_id: &str) {
        let mut sessions = self.current.values_mut();
        if let Some(session) = sessions.find(|session| session.stream_id == stream_id) {
            session.through_gateway = false;
        }
    }

    /// Returns whether a SUBSCRIBE of this framework is in the log but not answered yet.
    pub fn is_opening(&self, framework: &FrameworkId) -> bool {
        self.opening.values().any(|opening| opening == framework)
    }

    pub fn begin(&mut self, session: SessionId, framework: FrameworkId) {
        self.opening.insert(session, framework);
    }

    /// Completes an opening session. Returns false if the scheduler has disconnected in the
    /// meantime.
    pub fn finish(&mut self, session: SessionId) -> bool {
        self.opening.remove(&session).is_some()
    }

    /// Makes a stream its framework's current one, and returns the previous stream.
    pub fn open(&mut self, framework: FrameworkId, session: Session) -> Option<Session> {
        // The shell numbers the streams. A shared one would show a framework another one's events.
        let owner = self.framework_of.insert(session.id, framework.clone());
        assert!(owner.is_none(), "{:?} is opened twice", session.id);
        self.connected.insert_mut(framework.clone(), ());
        self.touched.insert(framework.clone());
        let previous = self.current.insert(framework, session);
        if let Some(previous) = &previous {
            self.framework_of.remove(&previous.id);
        }
        // A replaced stream that stayed in the index would still receive heartbeats.
        assert_eq!(
            self.framework_of.len(),
            self.current.len(),
            "a framework has several streams"
        );
        previous
    }

    /// Removes a closed stream. Returns it, with the framework whose current stream it was.
    pub fn remove(&mut self, session: SessionId) -> Option<(FrameworkId, Session)> {
        self.opening.remove(&session);
        let framework = self.framework_of.remove(&session)?;
        // Otherwise closing a replaced stream would disconnect the framework's new scheduler.
        let current = self.current.remove(&framework);
        let current = current.filter(|current| current.id == session);
        let session = current.expect("only the current stream of a framework is indexed");
        self.connected.remove_mut(&framework);
        self.announced.remove(&framework);
        self.touched.insert(framework.clone());
        Some((framework, session))
    }

    pub fn frameworks(&self) -> impl Iterator<Item = (&FrameworkId, SessionId)> {
        self.current
            .iter()
            .map(|(framework, session)| (framework, session.id))
    }

    pub fn framework_of(&self, session: SessionId) -> Option<&FrameworkId> {
        self.framework_of.get(&session)
    }

    pub fn connected(&self) -> &RedBlackTreeMapSync<FrameworkId, ()> {
        &self.connected
    }

    /// Sends an event to a framework; it is lost if the framework is not connected, as
    /// nothing is queued (Mesos: Framework::send in src/master/framework.cpp).
    pub fn send(&self, cx: &mut StepContext<'_>, to: &FrameworkId, event: Arc<Event>) {
        if let Some(session) = self.of(to) {
            cx.event(session.id, event);
        }
    }

    pub fn send_to_all(&self, cx: &mut StepContext<'_>, event: &Arc<Event>) {
        for session in self.current.values() {
            cx.event(session.id, Arc::clone(event));
        }
    }

    /// Lists inconsistencies between the maps, for tests.
    pub fn contradictions(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (framework, session) in &self.current {
            if self.framework_of.get(&session.id) != Some(framework) {
                found.push(format!(
                    "session {:?} of {framework} is not indexed",
                    session.id
                ));
            }
            if !self.connected.contains_key(framework) {
                found.push(format!("{framework} is connected but not in the view"));
            }
        }
        if self.current.len() != self.framework_of.len()
            || self.current.len() != self.connected.size()
        {
            found.push("the session maps differ in size".to_owned());
        }
        found
    }
}

impl LeaderState {
    pub(crate) fn heartbeat(&mut self, cx: &mut StepContext<'_>, session: SessionId) {
        if self.sessions.framework_of(session).is_none() {
            return;
        }
        cx.event(session, event::heartbeat());
        let at = cx.now + cx.config.heartbeat_interval;
        cx.wake(at, TimerKey::Heartbeat(session));
    }

    /// Handles a stream that the scheduler closed or that was dropped.
    pub(crate) fn session_closed(&mut self, cx: &mut StepContext<'_>, session: SessionId) {
        let Some((framework, session)) = self.sessions.remove(session) else {
            return;
        };
        cx.metrics.count(metrics::FRAMEWORKS_DISCONNECTED);
        cx.log(LogLine::info("framework disconnected").framework(&framework));
        self.departures.note_end(cx.now, &framework, &session);
        self.framework_disconnected(cx, &framework);
    }
}
