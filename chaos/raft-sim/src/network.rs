//! The links between members: partitions, and the silence of a machine that loses power.

use std::collections::BTreeSet;
use std::time::Duration;

use caprock_raft_store::MemberId;
use turmoil::Sim;

use crate::call::host;

/// A fault in the link between two members.
#[derive(Clone, Copy, Debug)]
pub enum Cut {
    /// Nothing passes.
    Both(MemberId, MemberId),
    /// Nothing passes from the first to the second.
    OneWay(MemberId, MemberId),
    /// Messages are held until the link is repaired.
    Held(MemberId, MemberId),
}

impl Cut {
    fn begin(self, sim: &Sim<'_>) {
        match self {
            Self::Both(a, b) => sim.partition(host(a), host(b)),
            Self::OneWay(from, to) => sim.partition_oneway(host(from), host(to)),
            Self::Held(a, b) => sim.hold(host(a), host(b)),
        }
    }

    fn concerns(self, id: MemberId) -> bool {
        let (Self::Both(a, b) | Self::OneWay(a, b) | Self::Held(a, b)) = self;
        a == id || b == id
    }
}

/// The active link faults, one group at a time.
#[derive(Debug, Default)]
pub struct Network {
    cuts: Vec<Cut>,
    until_ms: u64,
}

impl Network {
    /// Returns whether no link is cut.
    pub fn is_whole(&self) -> bool {
        self.cuts.is_empty()
    }

    /// Returns whether the cuts are due to be repaired.
    pub fn is_due(&self, now_ms: u64) -> bool {
        !self.is_whole() && self.until_ms <= now_ms
    }

    /// Cuts links until the given time.
    pub fn cut(&mut self, sim: &Sim<'_>, cuts: Vec<Cut>, until_ms: u64) {
        for cut in &cuts {
            cut.begin(sim);
        }
        self.cuts.extend(cuts);
        self.until_ms = until_ms;
    }

    /// Repairs all links between the members.
    pub fn heal(&mut self, sim: &Sim<'_>, members: &BTreeSet<MemberId>) {
        self.cuts.clear();
        for a in members {
            for b in members.range(a + 1..) {
                sim.release(host(*a), host(*b));
            }
        }
    }

    /// Gives all links between the members this latency.
    pub fn delay(sim: &Sim<'_>, members: &BTreeSet<MemberId>, latency: Duration) {
        for a in members {
            for b in members.range(a + 1..) {
                sim.set_link_latency(host(*a), host(*b), latency);
            }
        }
    }

    /// Delivers everything that the member has sent. Call it one step before a crash. Otherwise no
    /// peer would ever receive a vote or an acknowledgement that the member then forgets in the
    /// crash.
    pub fn let_arrive(sim: &Sim<'_>, id: MemberId) {
        let from = sim.lookup(host(id));
        sim.links(|links| {
            let sent = links.flatten();
            for message in sent.filter(|message| message.pair().0.ip() == from) {
                message.deliver();
            }
        });
    }

    /// Kills the member's process without closing its connections, as a power failure does.
    /// Existing cuts remain.
    pub fn silently(
        &self,
        sim: &mut Sim<'_>,
        members: &BTreeSet<MemberId>,
        id: MemberId,
        end: impl FnOnce(&mut Sim<'_>),
    ) {
        let others = members.iter().filter(|other| **other != id);
        for other in others.clone() {
            sim.partition(host(id), host(*other));
        }
        end(sim);
        for other in others {
            sim.release(host(id), host(*other));
        }
        for cut in self.cuts.iter().filter(|cut| cut.concerns(id)) {
            cut.begin(sim);
        }
    }
}
