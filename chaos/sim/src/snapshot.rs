//! The state that survives a member's crash: encoded snapshots, and the log after them.

use anyhow::Result;
use caprock_leader::Leader;
use caprock_registry::{Limits, Registry};

use crate::event::Event;
use crate::network::End;
use crate::node::Node;
use crate::oracle::property;
use crate::world::World;

/// A state on disk.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// The length of the log that it covers.
    pub length: usize,
    /// Most snapshots are never read, so the state is encoded only when it is restored.
    registry: Registry,
}

impl Snapshot {
    pub fn of(registry: &Registry, length: usize) -> Self {
        let registry = registry.clone();
        Self { length, registry }
    }

    /// Restores the state as a new process would read it.
    pub fn restore(&self) -> Result<Registry> {
        Ok(Registry::restore(self.registry.chunks())?)
    }
}

impl World {
    pub fn snapshot_if_due(&mut self, member: usize) {
        let every = self.case.snapshot_every;
        let state = &mut self.members[member];
        let last = state.snapshot.as_ref().map_or(0, |taken| taken.length);
        if state.applied >= last + every {
            state.snapshot = Some(Snapshot::of(&state.registry, state.applied));
        }
    }

    /// Installs the leader's state on a member that is too far behind for entries.
    pub fn install_snapshot(&mut self, member: usize, leader: usize) {
        let Some(snapshot) = self.members[leader].snapshot.clone() else {
            return;
        };
        self.note(|| format!("member {member} installs a snapshot of {}", snapshot.length));
        match snapshot.restore() {
            Err(error) => self.fail(
                property::DIGESTS,
                format!("a snapshot cannot be installed: {error}"),
            ),
            Ok(registry) => {
                let state = &mut self.members[member];
                if state.applied < snapshot.length {
                    state.applied = snapshot.length;
                    state.registry = registry;
                }
                state.stored = state.stored.max(snapshot.length);
                state.snapshot = Some(snapshot);
                self.observe_installed(member);
            }
        }
    }

    pub fn crash_member(&mut self, member: usize) {
        self.note(|| format!("member {member} crashes"));
        for (pipe, end) in self.network.pipes_of(Node::Member(member)) {
            self.close_pipe(pipe, end);
        }
        if self.quorum.leader == Some(member) {
            // However quickly the member restarts, it starts as a follower.
            self.lose_leader();
        }
        self.members[member].process.die();
        self.members[member].forget();
        self.lose_requests(member);
        self.members_changed();
    }

    /// Erases the member's disk.
    pub fn wipe_member(&mut self, member: usize) {
        self.note(|| format!("member {member} has lost its disk"));
        let state = &mut self.members[member];
        state.stored = 0;
        state.snapshot = None;
        state.caught_up = false;
        self.lose_store(member);
    }

    /// Starts the process from the last snapshot and the log after it.
    pub fn start_member(&mut self, member: usize) {
        if self.members[member].process.alive || !self.members[member].present {
            return;
        }
        self.note(|| format!("member {member} starts"));
        let config = self.case.leader(member);
        let state = &mut self.members[member];
        state.leader = Leader::new(config);
        state.applied = state.snapshot.as_ref().map_or(0, |taken| taken.length);
        let restored = match &state.snapshot {
            None => Ok(Registry::new(Limits::default())),
            Some(snapshot) => snapshot.restore(),
        };
        match restored {
            Ok(registry) => state.registry = registry,
            Err(error) => {
                return self.fail(property::DIGESTS, format!("a snapshot on disk: {error}"));
            }
        }
        state.process.alive = true;
        self.members_changed();
        self.notify_committed(member);
    }

    /// Restarts the member as another version, on the same data.
    pub fn upgrade_member(&mut self, member: usize) {
        let state = &mut self.members[member];
        if state.process.alive && state.applied > 0 {
            state.snapshot = Some(Snapshot::of(&state.registry, state.applied));
        }
        self.crash_member(member);
        self.start_member(member);
    }

    /// Drops the requests that a member was handling when it died.
    fn lose_requests(&mut self, member: usize) {
        let lost: Vec<_> = self
            .requests
            .iter()
            .filter(|(_, request)| request.member == member && request.taken)
            .map(|(id, _)| *id)
            .collect();
        for request in lost {
            if let Some(known) = self.requests.get_mut(&request) {
                known.taken = false;
            }
            self.after(1, Event::CallFailed { request });
        }
    }

    /// Returns whether a client's pipe is connected to this member.
    pub fn leads_to(&self, pipe: u64, member: usize) -> bool {
        let known = self.network.pipes.get(&pipe);
        known.is_some_and(|pipe| pipe.node(End::Server) == Node::Member(member))
    }
}
