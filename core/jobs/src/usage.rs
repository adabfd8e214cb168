//! The totals behind `caprock usage`: what the tasks of each team and user were allocated and have
//! used on each day. The recent usage that orders the fair queue is in `jobs/fairness.rs`.
//!
//! The ledger holds finished attempts. `jobs/accounting.rs` enters each of them once, and adds the
//! running tasks to a copy whenever a [`Report`] is requested.

mod day;
mod report;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use caprock_model::exit::Consumption;
use caprock_model::{Millis, Resources};

pub use day::{Day, InvalidDay};
pub use report::{Column, InvalidQuery, Query, Report, Row};

/// The ledger merges or deletes old rows when it has more than this.
const ROWS_MAX: usize = 20_000;
/// The longest range of a report, and the longest time for which one attempt counts.
const DAYS_MAX: i32 = 1_000;
/// The user of a row in which all users of a team are merged.
pub const MERGED_USERS: &str = "";

/// Who is charged for a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Payer {
    pub team: String,
    pub user: String,
}

/// Identifies a row.
pub type Slot = (Day, Payer);

/// The amounts of one resource. Their unit is a thousandth of a CPU or GPU, or a megabyte, for one
/// millisecond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amounts {
    pub allocated: u64,
    /// The part of `allocated` whose use is known.
    pub measured: u64,
    pub used: u64,
}

/// The contents of a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of attempts that ended on this day.
    pub attempts: u64,
    /// CPUs, memory and GPUs.
    pub amounts: [Amounts; 3],
    /// The memory in use on GPUs, which is not allocated by itself. `None` if none was measured.
    pub gpu_mem_mb_ms: Option<u64>,
}

impl Totals {
    fn add(&mut self, other: &Self) {
        self.attempts = self.attempts.saturating_add(other.attempts);
        for (sum, more) in self.amounts.iter_mut().zip(other.amounts) {
            sum.allocated = sum.allocated.saturating_add(more.allocated);
            sum.measured = sum.measured.saturating_add(more.measured);
            sum.used = sum.used.saturating_add(more.used);
        }
        if let Some(more) = other.gpu_mem_mb_ms {
            let sum = self.gpu_mem_mb_ms.get_or_insert(0);
            *sum = sum.saturating_add(more);
        }
    }
}

/// What tasks hold: thousandths of CPUs, megabytes, and thousandths of GPUs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Allocated([u64; 3]);

impl Allocated {
    pub fn of(resources: &Resources) -> Self {
        let all = resources.quantities();
        let thousandths = |name| u64::try_from(all.get(name).0).unwrap_or_default();
        Self([
            thousandths("cpus"),
            thousandths("mem") / 1000,
            thousandths("gpus"),
        ])
    }

    fn add(&mut self, other: Self) {
        for (sum, more) in self.0.iter_mut().zip(other.0) {
            *sum = sum.saturating_add(more);
        }
    }

    fn for_ms(self, ms: u64) -> Totals {
        let amounts = self.0.map(|amount| Amounts {
            allocated: amount.saturating_mul(ms),
            ..Amounts::default()
        });
        Totals {
            amounts,
            ..Totals::default()
        }
    }
}

/// The time for which a task has held its resources, on the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Period {
    start: Millis,
    end: Millis,
}

impl Period {
    /// Creates a period. `start` may come from the clock of another leader.
    pub fn new(start: Millis, end: Millis) -> Self {
        let start = start.max(Day::of(end).plus(1 - DAYS_MAX).start()).min(end);
        Self { start, end }
    }

    /// Returns the milliseconds of the period before a day.
    fn before(self, day: Day) -> u64 {
        (day.start().clamp(self.start, self.end) - self.start)
            .0
            .unsigned_abs()
    }

    /// Returns the milliseconds of the period on a day.
    fn on(self, day: Day) -> u64 {
        self.before(day.plus(1)) - self.before(day)
    }

    /// Returns a day's part of an amount that is spread evenly. The parts add up exactly.
    fn part(self, day: Day, amount: u64) -> u64 {
        let whole = u128::from((self.end - self.start).0.unsigned_abs());
        let until = |day| (u128::from(amount) * u128::from(self.before(day))).checked_div(whole);
        let part = until(day.plus(1))
            .zip(until(day))
            .map(|(to, from)| to - from);
        part.and_then(|it| it.try_into().ok()).unwrap_or(amount)
    }
}

/// The totals by day, team and user.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ledger {
    rows: BTreeMap<Slot, Totals>,
    /// The rows that differ from their records.
    changed: BTreeSet<Slot>,
}

impl Ledger {
    pub fn get(&self, slot: &Slot) -> Option<&Totals> {
        self.rows.get(slot)
    }

    pub fn has_team(&self, team: &str) -> bool {
        self.rows.keys().any(|(_, payer)| payer.team == team)
    }

    /// Restores a stored row.
    pub fn load(&mut self, slot: Slot, totals: Totals) {
        self.rows.insert(slot, totals);
    }

    /// Drops a row whose record was deleted.
    pub fn unload(&mut self, slot: &Slot) {
        self.rows.remove(slot);
    }

    /// Returns the rows that have to be written or deleted.
    pub fn take_changed(&mut self) -> BTreeSet<Slot> {
        std::mem::take(&mut self.changed)
    }

    /// Enters a finished attempt. Only the sum of its use is known, so each day gets an even part.
    pub fn add_attempt(
        &mut self,
        payer: &Payer,
        allocated: Allocated,
        period: Period,
        used: Consumption,
    ) {
        let gpu_mem_mb_ms = used.gpu_mem_mb_ms;
        let used = [
            used.cpu_ms.map(|ms| ms.saturating_mul(1000)),
            used.mem_mb_ms,
            used.gpu_ms.map(|ms| ms.saturating_mul(1000)),
        ];
        let last = Day::of(period.end);
        for day in Day::of(period.start).through(last) {
            let mut totals = allocated.for_ms(period.on(day));
            totals.attempts = u64::from(day == last);
            totals.gpu_mem_mb_ms = gpu_mem_mb_ms.map(|it| period.part(day, it));
            for (amounts, used) in totals.amounts.iter_mut().zip(used) {
                if let Some(used) = used {
                    (amounts.measured, amounts.used) = (amounts.allocated, period.part(day, used));
                }
            }
            self.add((day, payer.clone()), &totals);
        }
        if self.rows.len() > ROWS_MAX {
            // Freeing a tenth keeps this pass over all rows rare.
            self.shrink(ROWS_MAX - ROWS_MAX / 10);
        }
    }

    /// Returns a copy of some days, with the tasks that run at `now`. Each has its start time.
    pub fn with_running(
        &self,
        days: &RangeInclusive<Day>,
        now: Millis,
        running: BTreeMap<Payer, Vec<(Millis, Allocated)>>,
    ) -> Self {
        let rows = self.rows.range((*days.start(), Payer::default())..);
        let rows = rows.take_while(|((day, _), _)| days.contains(day));
        let mut rows: BTreeMap<Slot, Totals> = rows.map(|(slot, it)| (slot.clone(), *it)).collect();
        for (payer, tasks) in running {
            // One pass over the days serves all tasks of a payer, however many there are.
            let mut starts: Vec<_> = tasks
                .iter()
                .map(|it| (Period::new(it.0, now), it.1))
                .collect();
            starts.sort_by_key(|(period, _)| period.start);
            let Some((longest, _)) = starts.first().copied() else {
                continue;
            };
            let (mut starts, mut earlier) = (starts.into_iter().peekable(), Allocated::default());
            for day in Day::of(longest.start).through(Day::of(now).min(*days.end())) {
                let mut totals = earlier.for_ms(longest.on(day));
                while let Some((period, allocated)) =
                    starts.next_if(|it| Day::of(it.0.start) == day)
                {
                    totals.add(&allocated.for_ms(period.on(day)));
                    earlier.add(allocated);
                }
                if days.contains(&day) {
                    rows.entry((day, payer.clone())).or_default().add(&totals);
                }
            }
        }
        let changed = BTreeSet::new();
        Self { rows, changed }
    }

    fn add(&mut self, slot: Slot, totals: &Totals) {
        self.rows.entry(slot.clone()).or_default().add(totals);
        self.changed.insert(slot);
    }

    fn remove(&mut self, slot: Slot) -> Totals {
        let totals = self.rows.remove(&slot).unwrap_or_default();
        self.changed.insert(slot);
        totals
    }

    /// Merges the users of old days, which keeps the totals of each team. The team with the most
    /// rows goes first, so that it cannot displace the details of others. Days are deleted only
    /// when nothing is left to merge.
    fn shrink(&mut self, limit: usize) {
        let mut teams: BTreeMap<String, (usize, VecDeque<Vec<Slot>>)> = BTreeMap::new();
        let slots: Vec<Slot> = self.rows.keys().cloned().collect();
        let is_same = |a: &Slot, b: &Slot| a.0 == b.0 && a.1.team == b.1.team;
        for users in slots.chunk_by(is_same).filter(|users| users.len() > 1) {
            let (count, days) = teams.entry(users[0].1.team.clone()).or_default();
            *count += users.len();
            days.push_back(users.to_vec());
        }
        while self.rows.len() > limit
            && let Some((count, days)) = teams.values_mut().max_by_key(|(count, _)| *count)
            && let Some(users) = days.pop_front()
        {
            *count -= users.len();
            let mut merged = users[0].clone();
            MERGED_USERS.clone_into(&mut merged.1.user);
            let mut sum = Totals::default();
            users
                .into_iter()
                .for_each(|slot| sum.add(&self.remove(slot)));
            self.add(merged, &sum);
        }
        let mut deleted = None;
        while let Some(slot) = self.rows.keys().next().cloned()
            && (self.rows.len() > limit || deleted == Some(slot.0))
        {
            deleted = Some(slot.0);
            self.remove(slot);
        }
    }
}

#[cfg(test)]
mod tests;
