//! Decides what a master does when it meets another epoch of its cluster (ADR 16).
//!
//! A recovery or a restore starts a new epoch. The old masters must then accept nothing, but a
//! recovery that was a mistake must not stop them. Both cases look alike from the numbers of the
//! epochs, so the rule uses another fact: whether a quorum has *kept working*. A quorum that has
//! had no leader for a while must ask before it serves again, and gives way to a newer epoch. One
//! that has kept working gives way only to an operator's decision, or if its agents have left it.
//! A newer epoch that no agent has ever followed may be a test of a backup, so the agents decide.

mod claim;
mod rivals;
#[cfg(test)]
mod tests;

pub use claim::{Activity, BadClaim, Claim};
pub use rivals::{LogEnd, Origin};

use crate::faults::{self, Fault};

/// What the other processes of the cluster have reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Testimony {
    /// The masters that answered, of any epoch.
    pub masters: Vec<Claim>,
    /// A sample of the agents, with `None` for each one that did not answer.
    pub agents: Vec<Option<Claim>>,
    /// The epoch to which the leader of this master's own quorum has given way.
    pub leader_gave_way_to: Option<u64>,
}

/// What a master does. Each variant except `Continue` names the other epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ruling {
    /// It takes part in its quorum, and may serve.
    #[default]
    Continue,
    /// It continues, but another epoch is in use too, so an operator has to stop one of them.
    Conflict(u64),
    /// It must not serve yet, and asks again.
    Wait(u64),
    /// It stops permanently.
    GiveWay(u64),
}

impl Testimony {
    /// Returns whether this master, or another one of its epoch, has had a leader without a break.
    pub fn has_kept_working(&self, own: Claim) -> bool {
        let peers = self.masters.iter().filter(|it| it.epoch == own.epoch);
        let peers = peers.filter(|it| !it.is_rival_of(own));
        peers.chain([&own]).any(|it| it.activity != Activity::Down)
    }

    /// Returns the rival to which this master must give way, if there is one.
    pub fn better_rival(&self, own: Claim) -> Option<Claim> {
        let rivals = self.masters.iter().filter(|it| it.is_rival_of(own));
        let best = rivals.copied().max_by_key(|it| it.rank());
        best.filter(|it| it.rank() > own.rank())
    }

    /// Returns whether the agents must be asked first, because [`rule`] would take an empty sample
    /// for a cluster without agents.
    pub fn lacks_agents_to_decide(&self, own: Claim) -> bool {
        let doubtful = self.master(|it| it.epoch > own.epoch && it.has_served && it.is_unfollowed);
        self.agents.is_empty() && doubtful.is_some() && !self.has_kept_working(own)
    }

    /// Returns the newest epoch among the masters with this property.
    fn master(&self, fits: impl Fn(&Claim) -> bool) -> Option<u64> {
        let fitting = self.masters.iter().filter(|it| fits(it));
        fitting.map(|it| it.epoch).max()
    }

    /// Returns the number of agents with this property, and the newest epoch among them.
    fn agents(&self, fits: impl Fn(&Claim) -> bool) -> (usize, Option<u64>) {
        let fitting = self.agents.iter().flatten().filter(|it| fits(it));
        (fitting.clone().count(), fitting.map(|it| it.epoch).max())
    }

    /// Returns the newest epoch among the agents with this property, if they are a majority of the
    /// sample. A single agent may have taken part in a test, so it never decides alone.
    fn most_agents(&self, fits: impl Fn(&Claim) -> bool) -> Option<u64> {
        let (count, epoch) = self.agents(fits);
        epoch.filter(|_| count > self.agents.len() / 2)
    }
}

/// Decides for the master that makes the claim `own`.
pub fn rule(own: Claim, heard: &Testimony) -> Ruling {
    if let Some(rival) = heard.better_rival(own) {
        return Ruling::GiveWay(rival.epoch);
    }
    // A worse rival that has not heard of this master may still begin to serve.
    let rival = heard.master(|it| it.is_rival_of(own));
    if let Some(epoch) = rival.filter(|_| !own.has_served) {
        return Ruling::Wait(epoch);
    }
    let always = faults::is(Fault::NewerEpochAlwaysWins);
    let ordered = heard.master(|it| it.epoch > own.epoch && (it.takes_over || always));
    if let Some(epoch) = ordered.or(heard.leader_gave_way_to) {
        return Ruling::GiveWay(epoch);
    }
    match heard.has_kept_working(own) {
        true => while_working(own, heard),
        false if faults::is(Fault::OldQuorumResumes) && own.has_served => Ruling::Continue,
        false => before_serving(own, heard),
    }
}

/// Returns whether a master of this epoch may open a session with an agent. An agent that has a
/// leader stays with it, because it would reject that leader for ever once it had seen a newer
/// epoch.
pub fn may_claim_agent(own: Claim, agent: Claim) -> bool {
    own.takes_over || !is_led_in_older(own, &agent) || faults::is(Fault::NewerEpochAlwaysWins)
}

/// Returns whether a leader may send its address to the agents that are not attached to it. A test
/// of a backup must not, because it would take the agents away while the real masters are down. It
/// is no test if an operator has said so, or if most agents have come by themselves.
pub fn may_invite_agents(own: Claim, attached: usize, registered: usize) -> bool {
    own.takes_over || attached > registered / 2
}

fn is_led_in_older(own: Claim, other: &Claim) -> bool {
    other.epoch < own.epoch && other.activity == Activity::Led
}

/// Returns whether an agent takes, or would take, the orders of this master.
fn follows(own: Claim, agent: &Claim) -> bool {
    agent.epoch <= own.epoch && may_claim_agent(own, *agent)
}

fn while_working(own: Claim, heard: &Testimony) -> Ruling {
    let is_newer = |it: &Claim| it.epoch > own.epoch;
    let older = heard.master(|it| is_led_in_older(own, it));
    // One agent that both sides can ask is enough to keep one of them running.
    if heard.agents(|it| follows(own, it)).0 == 0 {
        let stayed = heard.most_agents(|it| is_led_in_older(own, it));
        if let Some(epoch) = heard.most_agents(is_newer).or(stayed.and(older)) {
            return Ruling::GiveWay(epoch);
        }
    }
    let newer = heard.master(|it| is_newer(it) && it.has_served);
    let other = newer.or(heard.agents(is_newer).1).or(older);
    other.map_or(Ruling::Continue, Ruling::Conflict)
}

fn before_serving(own: Claim, heard: &Testimony) -> Ruling {
    let is_newer = |it: &Claim| it.epoch > own.epoch;
    let (left, epoch) = heard.agents(is_newer);
    let may_be_test = |it: &Claim| it.is_unfollowed && left == 0 && !heard.agents.is_empty();
    let successor = heard.master(|it| is_newer(it) && it.has_served && !may_be_test(it));
    if let Some(epoch) = successor.or(heard.most_agents(is_newer)) {
        return Ruling::GiveWay(epoch);
    }
    let is_unproven = !own.has_served && !own.takes_over;
    if is_unproven && !faults::is(Fault::NewerEpochAlwaysWins) {
        // This epoch has accepted nothing yet, so it loses nothing by stopping.
        if let Some(epoch) = heard.master(|it| is_led_in_older(own, it)) {
            return Ruling::GiveWay(epoch);
        }
        // An election may still succeed, and an agent notices a dead leader only after a timeout.
        let electing = heard.master(|it| it.activity == Activity::Electing);
        if let Some(epoch) = electing.or(heard.agents(|it| is_led_in_older(own, it)).1) {
            return Ruling::Wait(epoch);
        }
    }
    let is_recovering = heard.master(|it| is_newer(it) && !it.has_served).is_some();
    let is_awaited = heard.most_agents(|it| follows(own, it)).is_some();
    if let Some(test) = heard
        .master(is_newer)
        .filter(|_| is_awaited && !is_recovering)
    {
        return Ruling::Conflict(test);
    }
    // These are signs of a recovery, but too weak to stop a master for ever.
    let outnumbered = epoch.filter(|_| left > heard.agents(|it| follows(own, it)).0);
    let led = heard.agents(|it| is_newer(it) && it.activity == Activity::Led);
    let sign = heard.master(is_newer).or(led.1).or(outnumbered);
    sign.map_or(Ruling::Continue, Ruling::Wait)
}
