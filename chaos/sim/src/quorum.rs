//! A model of a replicated log. Entries that a majority has written are committed. An election
//! keeps only those uncommitted entries that the winner has. Each member applies entries at its own
//! pace. A leader that loses its majority and regains it without an election resumes: it begins
//! another leadership in the same term.
//!
//! The model assumes these properties of the real store, which `caprock-raft-sim` checks:
//!
//! - `one_log`: all members apply the same entries in the same order, without gaps.
//! - `durable`: a committed entry survives every election, restart and snapshot.
//! - `one_leader`: a term has at most one leader, and a later leadership never has a lower term.
//! - `new_serial`: each leadership of a process has a higher serial number, also within a term.
//! - `new_term_after_restart`: a restarted member never leads a term that it has led before.
//! - `caught_up`: a leadership begins only after its member has applied every committed entry.
//! - `no_late_entry`: once a leadership has begun, no proposal of an earlier one is ever applied.
//! - `own_leadership`: a proposal enters the log at most once, and only in its own leadership.
//! - `in_order`: the proposals of a leadership enter the log in the order of their submission.
//! - `true_success`: a success has the entry's index and outcome, and the proposer has applied it.
//! - `true_refusal`: a proposal that is reported as not committed is never applied.
//! - `answered`: every proposal gets a result, or its leadership ends.
//! - `deposed`: a leader without a majority learns within a bounded time that it no longer leads.
//! - `progress`: a connected majority with working disks gets a leadership within a bounded time.

use std::collections::BTreeSet;
use std::rc::Rc;

use caprock_leader::{Input, ProposalFailure, ProposalId, Term};
use caprock_model::marks;
use caprock_proto::caprock::registry::Entry;
use caprock_quorum::LeadershipId;

use crate::event::Event;
use crate::faults::{self, Fault};
use crate::node::Node;
use crate::resumptions::Hang;
use crate::world::World;

/// The lag at which a follower gets a snapshot instead of entries.
const LAG_MAX: usize = 30;

/// The state of the consensus model.
#[derive(Debug, Default)]
pub struct Quorum {
    /// The entries, including blank ones. Uncommitted entries may be dropped.
    pub log: Vec<Option<Rc<Entry>>>,
    /// The length of the committed log.
    pub committed: usize,
    pub leader: Option<usize>,
    pub term: Term,
    pub voters: BTreeSet<usize>,
    /// Length of the log that the leader has to apply before it may act.
    takes_office: Option<usize>,
    /// The length of the log with the first entry of this term.
    term_start: usize,
    /// While the leader waits to resume, the length that was committed when it stopped serving.
    gap: Option<usize>,
    /// The hangs that begin with a certain kind of entry.
    pub traps: Vec<Hang>,
    /// Increases with each scheduled election.
    serial: u64,
    called: bool,
}

impl Quorum {
    fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Returns whether this member has stopped serving, and can resume in the same term.
    pub fn is_suspended(&self, member: usize) -> bool {
        self.leader == Some(member) && self.gap.is_some()
    }
}

impl World {
    fn members_talk(&self, one: usize, other: usize) -> bool {
        let up = |member: usize| self.members[member].process.is_up();
        one == other
            || up(one) && up(other) && self.network.talk(Node::Member(one), Node::Member(other))
    }

    /// Returns the voters whose support a member can get, including itself.
    fn followers_of(&self, member: usize) -> Vec<usize> {
        let voters = self.quorum.voters.iter().copied();
        voters
            .filter(|voter| self.members_talk(member, *voter) && self.members[*voter].votes())
            .collect()
    }

    fn has_majority(&self, member: usize) -> bool {
        self.members[member].process.is_up()
            && self.followers_of(member).len() >= self.quorum.majority()
    }

    /// Handles a change in connectivity: reconnected members catch up, and a leader that has lost
    /// its majority is replaced.
    pub fn members_changed(&mut self) {
        self.replicate();
        let led = self
            .quorum
            .leader
            .is_some_and(|leader| self.has_majority(leader));
        if !led && !self.quorum.called {
            self.call_election();
        }
    }

    fn call_election(&mut self) {
        self.quorum.called = true;
        self.quorum.serial += 1;
        let shortest = self.case.pace.election();
        let after = self.rngs.quorum.between(shortest, 4 * shortest);
        let serial = self.quorum.serial;
        self.after(after, Event::Election { serial });
    }

    pub fn election(&mut self, serial: u64) {
        if serial != self.quorum.serial {
            return;
        }
        self.quorum.called = false;
        if let Some(leader) = self.quorum.leader {
            if self.has_majority(leader) {
                if self.quorum.is_suspended(leader) {
                    self.notify_committed(leader);
                }
                return;
            }
            if self.keeps_term() {
                self.suspend(leader);
                return self.call_election();
            }
            self.lose_leader();
        }
        let candidates = self.candidates();
        match self.rngs.quorum.pick(&candidates).copied() {
            Some(winner) => self.elect(winner),
            // The event that makes an election possible again will schedule it.
            None if self.members.iter().any(|member| member.process.alive) => {
                self.call_election();
            }
            None => {}
        }
    }

    /// Returns the members that could win an election, because their log is at least as long as
    /// those of a majority.
    pub fn candidates(&self) -> Vec<usize> {
        let eligible = |member: &usize| {
            let stored = self.members[*member].stored;
            let voters = self.followers_of(*member);
            let behind = voters
                .iter()
                .filter(|voter| self.members[**voter].stored <= stored);
            self.members[*member].process.is_up()
                && self.members[*member].votes()
                && stored >= self.quorum.committed
                && behind.count() >= self.quorum.majority()
        };
        self.quorum
            .voters
            .iter()
            .copied()
            .filter(eligible)
            .collect()
    }

    /// Deposes the leader, which finds out after a delay.
    pub fn lose_leader(&mut self) {
        let Some(previous) = self.quorum.leader.take() else {
            return;
        };
        (self.quorum.takes_office, self.quorum.gap) = (None, None);
        self.end_leadership(previous);
    }

    /// Ends the leadership, but not the term. The next one begins when the whole log is applied.
    fn suspend(&mut self, leader: usize) {
        if self.quorum.takes_office.is_some() {
            return;
        }
        self.quorum.gap = Some(self.quorum.committed);
        self.quorum.takes_office = Some(match faults::is(Fault::ResumeEarly) {
            true => self.quorum.committed,
            false => self.quorum.log.len(),
        });
        self.end_leadership(leader);
    }

    fn end_leadership(&mut self, previous: usize) {
        self.note(|| format!("member {previous} has lost its majority"));
        self.note_leader_lost(previous);
        let member = &mut self.members[previous];
        let life = member.process.life;
        let office = LeadershipId {
            term: self.quorum.term,
            serial: member.serial,
        };
        let waiting = std::mem::take(&mut member.waiting);
        for (_, id) in waiting {
            self.answer(previous, id, Err(ProposalFailure::Unknown));
        }
        let delay = self.rngs.quorum.between(0, 600);
        self.after(
            delay,
            Event::Depose {
                member: previous,
                life,
                office,
            },
        );
    }

    /// Makes a member the leader. Uncommitted entries of earlier leaders are kept only if this
    /// member has them.
    pub fn elect(&mut self, winner: usize) {
        self.lose_leader();
        self.quorum.term += 1;
        let length = self.members[winner].stored;
        self.quorum.log.truncate(length);
        for member in &mut self.members {
            member.stored = member.stored.min(length);
        }
        // Append a blank entry, because committing an entry of the new term also commits all
        // earlier ones.
        self.quorum.log.push(None);
        self.quorum.leader = Some(winner);
        self.quorum.term_start = self.quorum.log.len();
        self.quorum.takes_office = Some(self.quorum.term_start);
        let term = self.quorum.term;
        self.note(|| format!("member {winner} is elected in term {term}"));
        self.replicate();
    }

    /// Transfers leadership to another eligible member, if there is one.
    pub fn transfer(&mut self, choice: usize) {
        let mut others = self.candidates();
        others.retain(|member| Some(*member) != self.quorum.leader);
        if !others.is_empty() {
            self.elect(others[choice % others.len()]);
        }
    }

    /// Sends missing entries to every member that the leader can reach.
    fn replicate(&mut self) {
        for member in 0..self.members.len() {
            self.replicate_to(member);
        }
    }

    fn replicate_to(&mut self, member: usize) {
        let Some(leader) = self.quorum.leader else {
            return;
        };
        let present = self.members[member].present;
        if !present || !self.members_talk(leader, member) || self.members[member].disk_full {
            return;
        }
        self.members[member].known_term = self.quorum.term;
        let (term, upto) = (self.quorum.term, self.quorum.log.len());
        let mut delay = self.rngs.quorum.between(0, 4);
        if member != leader {
            delay += self.delay();
        }
        let life = self.members[member].process.life;
        self.after(
            delay,
            Event::Stored {
                member,
                life,
                term,
                upto,
            },
        );
    }

    pub fn stored(&mut self, member: usize, life: u32, term: Term, upto: usize) {
        let outdated = term != self.quorum.term || !self.members[member].process.lives(life);
        if outdated || self.members[member].disk_full || self.members[member].disk_hangs {
            return;
        }
        let Some(leader) = self.quorum.leader else {
            return;
        };
        if self.members[member].stored + LAG_MAX < self.base_of(leader) {
            self.install_snapshot(member, leader);
        }
        let length = self.quorum.log.len();
        let known = &mut self.members[member];
        known.stored = known.stored.max(upto.min(length));
        if known.stored >= self.quorum.committed {
            known.caught_up = true;
            self.promote(member);
        }
        // The member's response must also reach the leader.
        if self.members_talk(leader, member) {
            self.advance();
            self.notify_committed(member);
        }
    }

    /// Returns the position before which this member's log has been replaced by a snapshot.
    fn base_of(&self, member: usize) -> usize {
        let snapshot = self.members[member].snapshot.as_ref();
        snapshot.map_or(0, |snapshot| snapshot.length)
    }

    /// Commits the entries that a majority has.
    fn advance(&mut self) {
        let mut stored: Vec<usize> = Vec::new();
        for voter in &self.quorum.voters {
            stored.push(self.members[*voter].stored);
        }
        stored.sort_unstable_by(|one, other| other.cmp(one));
        let agreed = stored.get(self.quorum.majority() - 1).copied();
        let agreed = agreed.unwrap_or(0);
        // Entries of earlier terms are committed only together with an entry of this term.
        if agreed <= self.quorum.committed || agreed < self.quorum.term_start {
            return;
        }
        self.quorum.committed = agreed;
        for member in 0..self.members.len() {
            self.notify_committed(member);
        }
    }

    /// Sends the commit index to a member.
    pub fn notify_committed(&mut self, member: usize) {
        let Some(leader) = self.quorum.leader else {
            return;
        };
        let known = &self.members[member];
        let news = known.applied < self.quorum.committed.min(known.stored);
        let (life, present) = (known.process.life, known.present);
        if !present || !self.members_talk(leader, member) {
            return;
        }
        if news || self.quorum.takes_office.is_some() && member == leader {
            let delay = match member == leader {
                true => self.rngs.quorum.between(0, 3),
                false => self.delay(),
            };
            self.after(delay, Event::Apply { member, life });
        }
    }

    pub fn apply(&mut self, member: usize, life: u32) {
        if !self.members[member].process.lives(life) {
            return;
        }
        let upto = self.quorum.committed.min(self.members[member].stored);
        self.catch_up(member, upto);
        let ready = self
            .quorum
            .takes_office
            .is_some_and(|needed| self.members[member].applied >= needed);
        if !ready || self.quorum.leader != Some(member) {
            return;
        }
        if self.quorum.gap.is_some() && !self.has_majority(member) {
            return;
        }
        if self.members[member].office.is_some() {
            self.leave_office(member);
        }
        self.quorum.takes_office = None;
        let gap = self.quorum.gap.take();
        if let Some(committed) = gap {
            self.note_resumption(member, committed);
        }
        self.take_office(member, gap.is_some());
    }

    /// Returns whether a member is the leader and knows it. A member that is re-elected or resumes
    /// may still act in an earlier leadership, whose state no longer matches the registry.
    pub fn is_in_office(&self, member: usize) -> bool {
        let leads = self.quorum.leader == Some(member) && self.quorum.takes_office.is_none();
        leads && self.members[member].term_in_office() == Some(self.quorum.term)
    }

    /// Starts to replicate a leader's proposal.
    pub fn propose(&mut self, member: usize, id: ProposalId, entry: Entry) {
        if !self.is_in_office(member) {
            // The leader does not know yet that it was deposed.
            return self.answer_late(member, id, ProposalFailure::Unknown);
        }
        if let Some(failure) = self.sizing().refusal_of(&entry) {
            return self.answer_late(member, id, failure);
        }
        let mut in_doubt = false;
        if !self.quiet {
            match self.rngs.quorum.below(400) {
                0..=2 => return self.answer_late(member, id, ProposalFailure::NotCommitted),
                3 => return self.answer_late(member, id, ProposalFailure::Unknown),
                4 => {
                    in_doubt = true;
                    self.answer_late(member, id, ProposalFailure::Unknown);
                }
                _ => {}
            }
        }
        self.append(member, entry);
        if !in_doubt {
            let length = self.quorum.log.len();
            self.members[member].waiting.insert(length, id);
        }
    }

    /// Appends an entry to the leader's log.
    pub fn append(&mut self, member: usize, entry: Entry) {
        if self.is_in_office(member) {
            self.spring_trap(&entry);
            self.quorum.log.push(Some(Rc::new(entry)));
            self.replicate();
        }
    }

    fn answer_late(&mut self, member: usize, id: ProposalId, failure: ProposalFailure) {
        let delay = self.rngs.quorum.between(0, 30);
        let life = self.members[member].process.life;
        let Some(office) = self.members[member].office else {
            return;
        };
        let result = Err(failure);
        self.after(
            delay,
            Event::Answer {
                member,
                life,
                office,
                id,
                result,
            },
        );
    }

    /// Adds a learner with an empty disk.
    pub fn add_learner(&mut self, member: usize) {
        let mut voters = self.quorum.voters.iter();
        let lacks_log = voters.any(|voter| !self.members[*voter].caught_up);
        marks::reach_if("member_joins_while_a_voter_lacks_the_log", lacks_log);
        self.members[member].present = true;
        self.members_changed();
    }

    /// Promotes a learner that has caught up.
    fn promote(&mut self, member: usize) {
        let mut voters = self.quorum.voters.clone();
        if self.members[member].present && voters.insert(member) && self.agree(&voters) {
            self.note(|| format!("member {member} has a vote"));
            self.quorum.voters = voters;
        }
    }

    /// Returns whether the leader could commit this set of voters. A majority of them then has the
    /// whole log, so one of them can take over after any failure.
    fn agree(&self, voters: &BTreeSet<usize>) -> bool {
        let Some(leader) = self.quorum.leader else {
            return false;
        };
        let up_to_date = voters.iter().filter(|voter| {
            let known = &self.members[**voter];
            self.members_talk(leader, **voter)
                && known.votes()
                && known.stored >= self.quorum.committed
        });
        self.quorum.takes_office.is_none() && up_to_date.count() > voters.len() / 2
    }

    /// Returns whether the voters could still elect a leader if one more of them lost its disk.
    pub fn can_spare_disk(&self) -> bool {
        let voters = self.quorum.voters.iter();
        let whole = voters.filter(|voter| self.members[**voter].caught_up);
        whole.count() > self.quorum.majority()
    }

    /// Removes and stops a voter, but never the leader or one of the last three.
    pub fn remove_voter(&mut self, member: usize) -> bool {
        let mut voters = self.quorum.voters.clone();
        let enough = voters.len() > 3 && self.quorum.leader != Some(member);
        if !enough || !voters.remove(&member) || !self.agree(&voters) {
            return false;
        }
        self.quorum.voters = voters;
        self.crash_member(member);
        self.members[member].present = false;
        self.members_changed();
        true
    }

    pub fn depose(&mut self, member: usize, life: u32, office: LeadershipId) {
        let state = &self.members[member];
        if state.process.lives(life) && state.office == Some(office) {
            self.leave_office(member);
        }
    }

    pub fn answered(
        &mut self,
        (member, life, office): (usize, u32, LeadershipId),
        proposal: ProposalId,
        result: Result<caprock_leader::Applied, ProposalFailure>,
    ) {
        let state = &self.members[member];
        if state.process.lives(life) && state.office == Some(office) {
            self.step_member(member, Input::Applied { proposal, result });
        }
    }
}
