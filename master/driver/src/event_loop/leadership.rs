//! Follows elections, and notifies agents of the leader and the members.

use std::sync::Arc;
use std::time::Instant;

use caprock_leader::{Input, LeaderView, Reply, Term};
use caprock_master_api::NO_LEADER;
use caprock_process::pauses;
use caprock_proto::caprock::session;
use caprock_raft_store::Leadership;

use super::Driver;
use crate::agents::Stamp;

impl Driver {
    pub(super) fn follow_leadership(&mut self, leadership: &Leadership) {
        let own = leadership.own();
        let led = self.term.is_some();
        self.announcements
            .restart(pauses::running(), self.agents.len());
        if led && own.map(|it| it.serial) != Some(self.serial) {
            self.deposed();
        }
        match own {
            Some(own) if self.term.is_none() => self.elected(own.term, own.serial),
            None if led => self.announce_leader(),
            Some(_) | None => {}
        }
    }

    fn elected(&mut self, term: Term, serial: u64) {
        tracing::info!(term, "this member is serving as the leader");
        self.withdraw_overdue_notices();
        self.term = Some(term);
        self.serial = serial;
        self.is_new_leader = true;
        let master = self.member.master_info();
        self.step(Input::Elected {
            term,
            serial,
            master,
        });
        self.published.set_view(self.leader.view());
        self.store.serve(serial);
    }

    /// Stops counting agents as in sync if the previous leader may have known that they are down.
    /// The sessions of a dead agent with different masters expire a few seconds apart.
    fn withdraw_overdue_notices(&mut self) {
        for session in self.agents.overdue(Instant::now()) {
            let message = session::from_agent::Message::InSync(session::InSync::default());
            self.step(Input::AgentMessage { session, message });
        }
    }

    fn deposed(&mut self) {
        tracing::warn!(term = self.term, "this member is no longer the leader");
        self.sessions.mark_deposed();
        self.step(Input::Deposed);
        for effect in std::mem::take(&mut self.effects) {
            self.carry_out(effect);
        }
        self.effects.clear();
        self.term = None;
        self.agents.forget_members();
        self.proposer.forget_all();
        self.timers.clear();
        self.sessions
            .end_all(&Reply::Unavailable(NO_LEADER.to_owned()));
        self.published.set_view(LeaderView::default());
        for (session, hello) in self.agents.hellos() {
            self.step(Input::AgentConnected { session, hello });
        }
    }

    /// Identifies this member in each message to an agent.
    pub(super) fn stamp(&self) -> Stamp {
        Stamp {
            epoch: self.store.epoch(),
            term: self.known_term(),
            leader_id: self.term.map_or(0, |_| self.member.id),
            serial: self.term.map_or(0, |_| self.serial),
        }
    }

    pub(super) fn known_term(&self) -> Term {
        self.term.unwrap_or_else(|| self.store.status().term)
    }

    /// Builds the message with which a follower reports the current leader to agents.
    pub(super) fn leader_notice(&self) -> session::Standing {
        let config = &self.settings.leader;
        let pings = i64::from(config.max_agent_ping_timeouts);
        let timeout_ms = config.agent_ping_timeout.0.saturating_mul(pings);
        let leader = match &*self.leadership.borrow() {
            Leadership::Following(leader) => leader.clone(),
            _ => caprock_raft_store::Leader::default(),
        };
        session::Standing {
            is_leader: false,
            leader_address: leader.address,
            leader_member_id: leader.member_id,
            cluster_id: self
                .published
                .registry()
                .cluster_id()
                .unwrap_or_default()
                .to_owned(),
            ping_timeout_ms: u32::try_from(timeout_ms).unwrap_or(u32::MAX),
        }
    }

    /// Sends agents a new list of members immediately: if this leader dies, they must already know
    /// the member that succeeds it.
    pub(super) fn members_changed(&mut self) {
        let addresses = self.member_addresses.borrow_and_update().clone();
        self.members = Arc::new(session::Members { addresses });
        if self.term.is_some() {
            self.agents.update_members(self.stamp(), &self.members);
        }
    }

    pub(super) fn announce_leader(&mut self) {
        // Agents do not follow a member that cannot name its cluster yet.
        if self.published.registry().cluster_id().is_none() {
            return self.announcements.postpone(pauses::running());
        }
        let sessions = self.agents.sessions_from(self.announcements.from);
        let slice = self.announcements.slice(pauses::running(), sessions);
        let (stamp, standing) = (self.stamp(), self.leader_notice());
        for session in slice {
            let message = session::from_master::Message::Standing(standing.clone());
            if !self.agents.send(session, stamp, message) {
                self.agent_closed(session);
            }
        }
    }
}
