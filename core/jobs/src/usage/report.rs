//! The request and the response of `GET /usage`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use caprock_model::team;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Amounts, DAYS_MAX, Day, InvalidDay, Ledger, Totals};

const DEFAULT_DAYS: i32 = 30;
const HOUR_MS: f64 = 3_600_000.0;

/// A column by which the totals are broken down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Column {
    Day,
    Team,
    User,
}

/// What a report covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    pub days: RangeInclusive<Day>,
    pub by: Vec<Column>,
}

/// Why a report cannot be made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidQuery {
    #[error(transparent)]
    Day(#[from] InvalidDay),
    #[error("the first day, {0}, is after the last day, {1}")]
    Reversed(Day, Day),
    #[error("a report covers at most {DAYS_MAX} days: choose a shorter range")]
    TooLong,
    #[error("cannot break the totals down by '{0}': use day, team or user")]
    Column(String),
}

impl Query {
    /// Parses the first day, the last day and a list of columns. The default is the last 30 days,
    /// by team and user.
    ///
    /// # Errors
    /// A parameter is malformed, or the range is empty or too long.
    pub fn parse(today: Day, [from, to, by]: [Option<&str>; 3]) -> Result<Self, InvalidQuery> {
        let to = to.map_or(Ok(today), str::parse)?;
        let from = from.map_or(Ok(to.plus(1 - DEFAULT_DAYS)), str::parse)?;
        if from > to {
            return Err(InvalidQuery::Reversed(from, to));
        }
        if from.plus(DAYS_MAX) <= to {
            return Err(InvalidQuery::TooLong);
        }
        let columns = by.unwrap_or("team,user").split(',').map(|name| match name {
            "day" => Ok(Column::Day),
            "team" => Ok(Column::Team),
            "user" => Ok(Column::User),
            other => Err(InvalidQuery::Column(other.to_owned())),
        });
        let by = columns.collect::<Result<_, _>>()?;
        Ok(Self {
            days: from..=to,
            by,
        })
    }
}

/// What the tasks of jobs were allocated and have used. The tasks of frameworks do not count.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UsageReport")]
pub struct Report {
    /// The first day, as YYYY-MM-DD in UTC.
    pub from: String,
    /// The last day, which is included.
    pub to: String,
    /// Ordered by day, team and user. Days on which nothing ran have no rows.
    pub rows: Vec<Row>,
}

/// The totals of one day, team or user, or of a combination.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UsageRow")]
pub struct Row {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub day: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// The principal that submitted the jobs, or without one the user that they ran as. It is empty
    /// for old days whose users were merged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The number of attempts that have ended.
    pub attempts: u64,
    pub cpu_hours_allocated: f64,
    /// The CPU time of the measured attempts, or null if none was measured.
    pub cpu_hours_used: Option<f64>,
    /// The part of the allocation whose use is unknown, such as that of running tasks.
    pub cpu_hours_unmeasured: f64,
    pub mem_gib_hours_allocated: f64,
    /// The memory use of the measured attempts, or null if none was measured.
    pub mem_gib_hours_used: Option<f64>,
    /// The part of the allocation whose use is unknown.
    pub mem_gib_hours_unmeasured: f64,
    pub gpu_hours_allocated: f64,
    /// The busy time of the GPUs of the measured attempts, or null if none was measured.
    pub gpu_hours_used: Option<f64>,
    /// The part of the allocation whose use is unknown.
    #[serde(default)]
    pub gpu_hours_unmeasured: f64,
    /// The GPU memory that the measured attempts have used, or null if none was measured.
    pub gpu_mem_gib_hours_used: Option<f64>,
}

impl Ledger {
    /// Adds up the rows that pass `is_visible`, which receives the team and the user. `None` is the
    /// default team.
    pub fn report(&self, query: &Query, is_visible: impl Fn(Option<&str>, &str) -> bool) -> Report {
        let mut sums: BTreeMap<_, Totals> = BTreeMap::new();
        let by = |column| query.by.contains(&column);
        for ((day, payer), totals) in &self.rows {
            if query.days.contains(day) && is_visible(team::stored(&payer.team), &payer.user) {
                let team = by(Column::Team).then_some(&payer.team);
                let user = by(Column::User).then_some(&payer.user);
                let key = (by(Column::Day).then_some(day), team, user);
                sums.entry(key).or_default().add(totals);
            }
        }
        let rows = sums.into_iter().map(|((day, team, user), totals)| Row {
            day: day.map(Day::to_string),
            team: team.cloned(),
            user: user.cloned(),
            ..row(&totals)
        });
        Report {
            from: query.days.start().to_string(),
            to: query.days.end().to_string(),
            rows: rows.collect(),
        }
    }
}

fn row(totals: &Totals) -> Row {
    let [cpus, mem, gpus] = totals.amounts;
    let (cpus, mem) = (hours(cpus, 1000.0), hours(mem, 1024.0));
    let gpus = hours(gpus, 1000.0);
    Row {
        attempts: totals.attempts,
        cpu_hours_allocated: cpus.0,
        cpu_hours_used: cpus.1,
        cpu_hours_unmeasured: cpus.2,
        mem_gib_hours_allocated: mem.0,
        mem_gib_hours_used: mem.1,
        mem_gib_hours_unmeasured: mem.2,
        gpu_hours_allocated: gpus.0,
        gpu_hours_used: gpus.1,
        gpu_hours_unmeasured: gpus.2,
        gpu_mem_gib_hours_used: totals.gpu_mem_mb_ms.map(|it| it as f64 / 1024.0 / HOUR_MS),
        ..Row::default()
    }
}

/// Returns the allocated, the used and the unmeasured hours.
fn hours(amounts: Amounts, unit: f64) -> (f64, Option<f64>, f64) {
    let hours = |amount: u64| amount as f64 / unit / HOUR_MS;
    let is_known = amounts.measured > 0 || amounts.used > 0;
    (
        hours(amounts.allocated),
        is_known.then(|| hours(amounts.used)),
        hours(amounts.allocated.saturating_sub(amounts.measured)),
    )
}
