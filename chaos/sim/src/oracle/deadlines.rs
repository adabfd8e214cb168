//! Property: a framework is removed if and only if it stays disconnected past its deadline.

use caprock_model::{DurationMs, marks};
use caprock_proto::caprock::registry::RemoveFramework;

use super::property::DEADLINES;
use crate::network::End;
use crate::node::Node;
use crate::world::World;

/// The allowance for timer and message delays.
const SLACK_MS: i64 = 100;

impl World {
    /// Records that a framework counts as disconnected from now on, even if its stream still
    /// delivers events.
    fn note_left(&mut self, number: usize) {
        let framework = &mut self.frameworks[number];
        framework.left_at = self.now;
        framework.opened = None;
    }

    /// Records that the streams of a deposed leader are closed. They count as closed even if
    /// neither end knows it, because the next leader measures from its election.
    pub fn note_leader_lost(&mut self, member: usize) {
        for number in 0..self.frameworks.len() {
            let opened = self.frameworks[number].opened;
            if opened.is_some_and(|pipe| self.leads_to(pipe, member)) {
                self.note_left(number);
            }
        }
    }

    /// Records the end of a pause. The leader's own pause does not count as a framework's absence.
    pub fn note_pause(&mut self, node: Node, paused_at: i64) {
        if matches!(node, Node::Member(member) if self.is_in_office(member)) {
            for framework in &mut self.frameworks {
                framework.left_at += self.now - paused_at.max(framework.left_at);
            }
        }
    }

    /// Checks a removal in the log.
    pub fn judge_removal(&mut self, removal: &RemoveFramework) {
        if removal.expired_deadline_ms.is_none() {
            return;
        }
        let id = &removal.framework_id;
        let mut found = self.frameworks.iter();
        let Some(framework) = found.find(|one| one.id.as_ref() == Some(id)) else {
            return;
        };
        marks::reach_if(
            "framework_expires_after_a_stream_that_does_not_count",
            framework.uncounted_end_at > framework.left_at,
        );
        let timeout = framework.info.failover_timeout();
        let timeout = DurationMs::from_seconds_f64(timeout).unwrap_or_default().0;
        let away = self.now - framework.left_at;
        if self.case.has_default_schedulers {
            let text = format!("{id} is removed, although only masters have failed");
            self.fail(DEADLINES, text);
        } else if away + SLACK_MS < timeout {
            let text =
                format!("{id} is removed after {away} ms; it may stay away for {timeout} ms");
            self.fail(DEADLINES, text);
        }
    }

    /// Checks an ERROR event on a scheduler's current stream.
    pub fn judge_stream_error(&mut self, number: usize, error: &str) {
        if self.case.has_default_schedulers {
            let text = format!("scheduler {number} has no rival, but is evicted: {error}");
            self.fail(DEADLINES, text);
        }
    }

    /// Checks that no framework past its deadline remains at the end.
    pub fn judge_deadlines(&mut self, leader: usize) {
        let state = &self.members[leader];
        let clock = &state.process.clock;
        // This allows for all pauses of the leader, including those before its election.
        let elected_at = clock.when_running(state.leader.view().elected_at);
        let grace = self.case.pace.leader(leader).reconnect_grace.0;
        let due = |framework: &caprock_registry::Framework| {
            let timeout = DurationMs::from_seconds_f64(framework.info.failover_timeout());
            let grace = if framework.has_left { 0 } else { grace };
            let timeout = timeout.unwrap_or_default().0.max(grace);
            // A framework that disconnected before the election gets its full timeout from the
            // election. Earlier deadlines belong to a previous leader and its clock.
            let deadline = clock.when_running(framework.deadline?);
            let earliest = elected_at + timeout;
            let is_own = (earliest..=self.now + timeout).contains(&deadline);
            Some(if is_own { deadline } else { earliest })
        };
        let slack = 10 * self.case.pace.tick();
        let away = state.registry.frameworks().filter(|one| !one.subscribed);
        let late = away
            .filter_map(|one| Some((&one.id, due(one)?)))
            .find(|(_, due)| due + slack < self.now)
            .map(|(id, due)| {
                let now = self.now;
                format!("{id} is still there; it was due at {due}, now it is {now}")
            });
        if let Some(text) = late {
            self.fail(DEADLINES, text);
        }
    }

    /// Records a leader's response to SUBSCRIBE, which means that the framework is connected in the
    /// log.
    pub fn note_opened(&mut self, member: usize, pipe: u64) {
        let known = self.network.pipes.get(&pipe);
        if let Some(Node::Scheduler(number)) = known.map(|pipe| pipe.node(End::Client))
            && self.is_in_office(member)
        {
            self.frameworks[number].opened = Some(pipe);
        }
    }

    /// Records that a pipe starts to close. Only the most recently opened stream counts, because an
    /// unfinished attempt to resubscribe is not a reconnection.
    pub fn note_pipe_ends(&mut self, client: Node, pipe: u64) {
        let Node::Scheduler(number) = client else {
            return;
        };
        if self.frameworks[number].opened == Some(pipe) {
            self.note_left(number);
        } else {
            self.frameworks[number].uncounted_end_at = self.now;
        }
    }
}
