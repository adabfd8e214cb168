//! The order of the roles.
//!
//! Free room goes to the role with the lowest share, and among equals to the one whose last start
//! was longest ago. For bookings, what a role has booked counts towards its share too, so that the
//! roles also take turns in the future.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::Role;

use super::Round;
use super::amounts::Amounts;
use super::lines::{Line, Precedence};
use crate::job::Job;
use crate::runner::queue::need::Need;

/// The first of some lines.
#[derive(Clone, Copy, Default)]
struct Winners {
    to_start: Option<(usize, Precedence)>,
    to_book: Option<(usize, Precedence)>,
}

/// The lines of all roles.
pub(super) struct Turns<'a> {
    lines: Vec<Line<'a>>,
    /// The lines of each top-level role, whose shares change together.
    families: BTreeMap<&'a str, Vec<usize>>,
    /// A tournament tree. Its root is at position 1, and its second half has the lines.
    tree: Vec<Winners>,
}

impl<'a> Turns<'a> {
    pub fn new(round: &mut Round<'a>, roles: &'a BTreeSet<Role>) -> Self {
        let jobs = round.jobs;
        let mut services: BTreeMap<&str, BTreeSet<_>> = BTreeMap::new();
        for job in jobs.ready_services() {
            for role in job.specs().map(|spec| jobs.roles.role_of(spec)) {
                services.entry(role).or_default().insert(job.id);
            }
        }
        let mut turns = Self {
            lines: Vec::new(),
            families: BTreeMap::new(),
            tree: vec![Winners::default(); 2 * roles.len().next_power_of_two()],
        };
        for (at, role) in roles.iter().enumerate() {
            let services = services.remove(role.as_str()).unwrap_or_default();
            turns.lines.push(Line::new(round, role, services));
            turns.families.entry(role.top_level()).or_default().push(at);
        }
        turns.update(round, (0..roles.len()).collect());
        turns
    }

    /// Returns the line whose next run is served now.
    pub fn next(&self, round: &mut Round<'a>) -> Option<usize> {
        let (to_start, to_book) = (self.tree[1].to_start?.0, self.tree[1].to_book?.0);
        let is_out_of_turn = to_start != to_book && self.lines[to_book].may_start(round);
        Some(if is_out_of_turn { to_start } else { to_book })
    }

    pub fn serve(&mut self, round: &mut Round<'a>, at: usize, may_borrow: bool) {
        let (started, booked) = (round.started, round.backfill.bookings.len());
        self.lines[at].serve(round, may_borrow);
        if self.lines[at].is_empty() {
            round.finished.insert(self.lines[at].role);
        }
        let mut changed = vec![at];
        if (started, booked) != (round.started, round.backfill.bookings.len()) {
            // A start may have taken the offers of other roles.
            for role in round.accounts.holders().iter().chain([self.lines[at].role]) {
                changed.extend(self.families.get(role.top_level()).into_iter().flatten());
            }
        }
        self.update(round, changed);
    }

    /// Lets the runs continue that could only borrow.
    pub fn resume_borrowers(&mut self, round: &Round<'a>) {
        self.lines.iter_mut().for_each(Line::resume_borrowers);
        self.update(round, (0..self.lines.len()).collect());
    }

    fn update(&mut self, round: &Round<'a>, mut changed: Vec<usize>) {
        changed.sort_unstable();
        for at in &mut changed {
            let entry = self.lines[*at].precedence(round).map(|it| (*at, it));
            *at += self.tree.len() / 2;
            (self.tree[*at].to_start, self.tree[*at].to_book) = (entry, entry);
        }
        while changed.first().is_some_and(|at| *at > 1) {
            changed.iter_mut().for_each(|at| *at /= 2);
            changed.dedup();
            round.effort.add_each(changed.len(), 2);
            for at in &changed {
                self.tree[*at] = self.play(round, [self.tree[2 * at], self.tree[2 * at + 1]]);
            }
        }
    }

    fn play(&self, round: &Round<'a>, pair: [Winners; 2]) -> Winners {
        let [to_start, to_book] = [
            (pair.map(|it| it.to_start), &round.accounts),
            (pair.map(|it| it.to_book), round.future_shares()),
        ]
        .map(|(pair, shares)| {
            pair.into_iter().flatten().min_by(|one, other| {
                let by_share = || shares.order(self.lines[one.0].role, self.lines[other.0].role);
                let order = one.1.rank.cmp(&other.1.rank).then_with(by_share);
                order.then(one.1.tie.cmp(&other.1.tie))
            })
        });
        Winners { to_start, to_book }
    }
}

impl Round<'_> {
    /// Notes a run that waits for agents. The first such run becomes *senior*: its role stays first
    /// until it has started, so that it does not starve.
    ///
    /// That is needless if it only has to succeed a task of its own role. It would then take the
    /// room of whichever task ends next, and the roles would alternate regardless of their weights.
    pub(super) fn nominate(&mut self, need: &Need<'_>) {
        if self.first.is_some() {
            return;
        }
        self.first = Some(need.job.id);
        if self.incumbent == self.first || !self.has_predecessor(need) {
            self.decisions.backfill_update.senior = self.first;
        }
    }

    /// Returns whether one batch task of a run's role holds all the room that the run needs.
    fn has_predecessor(&self, need: &Need<'_>) -> bool {
        let (jobs, demand) = (self.jobs, Amounts::of(&need.demand));
        if need.tasks > 1 || need.job.is_service() {
            return false;
        }
        let is_own = |job: &Job| {
            self.effort.add_each(1, 5);
            jobs.roles.role_of(&job.spec) == need.role.as_str() && !job.is_service()
        };
        let starts = self.decisions.starts.iter();
        let new = starts.filter(|it| is_own(&jobs.jobs[&it.job]));
        let new = new.flat_map(|it| &it.tasks);
        let new = new.map(|(_, agent, it)| (agent.as_str(), &it.claimed));
        let running = jobs.live.batch_tasks(&jobs.jobs).filter(|it| is_own(it.0));
        let running = running.map(|(.., task)| (task.agent.id.as_str(), &task.resources));
        new.chain(running).any(|(agent, resources)| {
            Amounts::sum(resources).covers(demand)
                && (jobs.hosts.get(agent)).is_some_and(|it| it.is_usable() && need.suits(it))
        })
    }
}
