//! Serves the next tasks of instances. What they need in addition to their places is found, freed
//! and booked as for any other run. They differ in two ways:
//!
//! - A successor that is no larger than its predecessor *goes first*, before all shares. A team
//!   gains nothing by that, because only one instance of a service at a time may have two tasks.
//! - It can count on the room and the quota that its instance already has. In a drain, that
//!   includes the quota of a predecessor that keeps running.

use std::collections::BTreeMap;

use caprock_jobs::Index;
use caprock_jobs::spec::Spec;
use caprock_model::{AgentId, Quantities, Resources, Role};

use super::keys::Key;
use super::lines::Line;
use super::nodes::Node;
use super::search::Search;
use super::{Round, Verdict};
use crate::faults::{self, Fault};
use crate::job::{Job, Live, Run};
use crate::runner::Jobs;
use crate::runner::queue::need::{Need, Residents};
use crate::task;

/// The next task of an instance.
#[derive(Clone, Copy)]
pub(super) struct Successor<'a> {
    pub job: &'a Job,
    pub index: Index,
    pub spec: &'a Spec,
    pub kind: Kind,
    pub goes_first: bool,
}

/// In the order in which a line serves them. The leader learns of places before it judges claims,
/// so a start beyond the limit must not follow one that the limit has to allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// It starts beside a predecessor that has to leave a draining agent.
    Drained,
    /// It starts beside its predecessor, or its instance has lost its place.
    Plain,
    /// Its instance is down, and has a place that does not suffice.
    Returning,
    /// Its predecessor stops once it has room.
    Requested,
}

impl Jobs {
    /// Returns whether a task needs no more of any resource than its instance has had in the same
    /// role. Ports do not count, as in a share.
    pub(crate) fn is_no_larger(&self, job: &Job, index: Index, spec: &Spec) -> bool {
        let size = task::scalars(spec);
        let run = &job.runs[index.position()];
        let running = run.kept().filter_map(|it| job.history.get(&it.version));
        let has_proven = job.fallback.is_some() || run.kept().next().is_none();
        let proven = has_proven.then(|| job.proven().0);
        running.map(|it| &it.spec).chain(proven).any(|earlier| {
            self.roles.role_of(earlier) == self.roles.role_of(spec)
                && task::scalars(earlier).contains(&size)
        })
    }
}

impl Need<'_> {
    /// Returns whether the task may exceed the limit of its role.
    pub(crate) fn may_exceed_limit(&self, jobs: &Jobs) -> bool {
        let is_drained = |it: &Successor<'_>| it.index == self.index && it.kind == Kind::Drained;
        let role = jobs.roles.role_of(self.spec);
        self.job.is_service() && successors_of(jobs, self.job, role).iter().any(is_drained)
    }
}

/// Returns whether an instance other than a canary has two tasks because of a drain, or else
/// because of an update. A drain therefore never waits for an update that is stuck.
fn has_overlap(job: &Job, is_drain: bool) -> bool {
    let is_present = |it: &&Live| it.lost_since().is_none() && !it.overdue;
    let overlaps = |run: &Run| {
        run.tasks().filter(is_present).nth(1).is_some()
            && run.tasks().any(|it| it.draining) == is_drain
    };
    job.runs.iter().skip(job.canaries()).any(overlaps)
}

/// Returns whether a run without a working task has had one. With `every_agent`, the instance of
/// a deployed service on an agent that has just joined counts too.
fn is_displaced(job: &Job, run: &Run) -> bool {
    let has_run = run.attempts.last().is_some() || run.tasks().next().is_some();
    (has_run || (job.spec.every_agent && job.has_worked())) && !job.keeps_crashing(run)
}

fn is_drained(task: &Live) -> bool {
    task.draining || faults::is(Fault::UpdateBeyondLimit)
}

/// Returns the successors of a service that wait in a role, unless they are like any new instance.
pub(super) fn successors_of<'a>(jobs: &'a Jobs, job: &'a Job, role: &'a str) -> Vec<Successor<'a>> {
    let queued = jobs.startable(job, role);
    let queued = queued.filter(|index| !jobs.places.is_waiting(job.id, *index));
    let queued = queued.map(|index| {
        let run = &job.runs[index.position()];
        let kind = if run.kept().any(|it| is_drained(it) && it.may_serve()) {
            Kind::Drained
        } else if run.kept().next().is_none() && jobs.has_place((job.id, index)) {
            Kind::Returning
        } else {
            Kind::Plain
        };
        (index, &**job.target(index).0, kind)
    });
    let requested = jobs.queue.requests.of(job);
    let requested = requested.filter(|(_, spec)| jobs.roles.role_of(spec) == role);
    let requested = requested.map(|(index, spec)| (index, spec, Kind::Requested));
    // The turns for an update and for a drain.
    let mut is_taken = [false, true].map(|is_drain| has_overlap(job, is_drain));
    let mut all = Vec::new();
    for (index, spec, kind) in queued.chain(requested) {
        let run = &job.runs[index.position()];
        // Until a drained task has left, the run's other tasks use the turn of the drain.
        let serving = run.kept().filter(|it| it.may_serve());
        let predecessor = serving.max_by_key(|it| it.draining);
        let is_canary = job.awaits_promotion() && std::ptr::eq(spec, &*job.spec);
        let turn = predecessor.map(|it| &mut is_taken[usize::from(it.draining)]);
        let may_go_first = match &turn {
            Some(is_taken) => !**is_taken,
            None => is_displaced(job, run),
        };
        let goes_first = may_go_first && !is_canary && jobs.is_no_larger(job, index, spec);
        if let Some(is_taken) = turn {
            *is_taken |= goes_first;
        }
        if goes_first || kind >= Kind::Returning {
            all.push(Successor {
                job,
                index,
                spec,
                kind,
                goes_first,
            });
        }
    }
    all
}

/// What a successor can count on, and no other run can.
#[derive(Default)]
pub(crate) struct Credit {
    /// Resources on each agent, in unallocated form.
    pub room: BTreeMap<AgentId, Resources>,
    /// What its instance is charged for.
    pub charged: Vec<(Role, Quantities)>,
}

impl<'a> Round<'a> {
    /// Decides what becomes of a successor.
    pub(super) fn decide_successor(
        &mut self,
        line: &mut Line<'a>,
        successor: Successor<'a>,
        key: Key,
    ) -> Verdict {
        let Successor {
            job, index, kind, ..
        } = successor;
        let credit = self.jobs.credit((job.id, index), kind);
        let version = (job.id, job.target(index).1);
        let mut search = if kind >= Kind::Returning {
            self.search_for(self.need_beside(successor, &credit), key)
        } else {
            let known = self.searches.remove(&version);
            known.unwrap_or_else(|| self.search_for(self.need(job, index), key))
        };
        search.party.goes_first = successor.goes_first;
        search.turn_to(self, index, key);
        let starts = self.decisions.starts.len();
        let verdict = self.place_on_credit(line, &mut search, &credit, kind);
        if let Some(start) = self.decisions.starts.get_mut(starts) {
            start.takes_any_offer |= successor.goes_first && !search.yielding.is_empty();
            start.successor = Some(kind);
        }
        if kind < Kind::Returning {
            search.party.goes_first = false;
            self.searches.insert(version, search);
        }
        verdict
    }

    fn need_beside(&self, successor: Successor<'a>, credit: &Credit) -> Need<'a> {
        let jobs = self.jobs;
        let residents = || self.residents.get_or_init(|| Residents::of(jobs)).clone();
        let run = (successor.job, successor.index, successor.spec);
        let mut need = Need::least(jobs, run, residents);
        if successor.kind == Kind::Requested {
            need.forget_own_tasks(&jobs.hosts);
        }
        let mut room = credit.room.clone();
        room.retain(|agent, _| jobs.hosts.get(agent).is_some_and(|it| it.is_usable()));
        need.own = Some(room);
        need
    }

    /// Places a run as if its own room and quota were free.
    fn place_on_credit(
        &mut self,
        line: &mut Line<'a>,
        search: &mut Search<'a>,
        credit: &Credit,
        kind: Kind,
    ) -> Verdict {
        let mut lent: Vec<(usize, Node<'a>, &Resources)> = Vec::new();
        for (agent, own) in &credit.room {
            if let Some(node) = self.nodes.find(agent) {
                lent.push((node, self.nodes[node].clone(), own));
                self.nodes.change(node).add_own(own);
            }
        }
        self.choose_size(search, true);
        let role = search.need.role.clone();
        let limit = self.quota_credit(&search.need, credit, |it| {
            it.top_level() == role.top_level()
        });
        // A predecessor that keeps running frees nothing, so other roles keep their guarantees.
        let free = self.quota_credit(&search.need, credit, |_| kind != Kind::Drained);
        self.shift_quota(&role, (&limit, &free), true);
        let verdict = self.place(line, search, true);
        self.shift_quota(&role, (&limit, &free), false);
        for (node, before, own) in lent {
            self.nodes.change(node).remove_own(own, &before);
        }
        verdict
    }

    /// Returns how much more quota allows a run because of what its instance is charged in some
    /// roles. No quota restricts a resource of which it needs no more than that.
    fn quota_credit(
        &self,
        need: &Need<'_>,
        credit: &Credit,
        counts: impl Fn(&Role) -> bool,
    ) -> Quantities {
        let charged = credit.charged.iter().filter(|(role, _)| counts(role));
        let own = charged.fold(Quantities::new(), |sum, (_, it)| sum + it);
        if own.is_empty() {
            return own;
        }
        let plenty = self.accounts.consumed(&need.role) + &self.jobs.hosts.supply.total;
        let each = own.iter().map(|(name, amount)| {
            let more = plenty.of(name) + amount;
            let suffices = need.demand.of(name) <= amount;
            (name.clone(), if suffices { more } else { amount })
        });
        each.collect()
    }

    fn shift_quota(&mut self, role: &Role, amounts: (&Quantities, &Quantities), is_added: bool) {
        if amounts.0.is_empty() && amounts.1.is_empty() {
            return;
        }
        let later = self.future.as_mut().map(|future| &mut future.accounts);
        for accounts in [&mut self.accounts].into_iter().chain(later) {
            accounts.shift_quota(role, amounts, is_added);
        }
        self.known_pools.clear();
    }
}
