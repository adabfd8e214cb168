//! The check of what a restore or a recovery has quarantined.

use std::collections::BTreeMap;

use caprock_jobs::view::quarantine::{Item, Kind};

use crate::Status::{Ok, Warning};
use crate::verdict::counted;
use crate::{Check, Problem};

/// The number of items of each kind that wait for an operator.
#[derive(Clone, Debug, Default)]
pub struct Quarantined(BTreeMap<Kind, usize>);

impl Quarantined {
    pub fn of(items: &[Item]) -> Self {
        let mut counts = BTreeMap::new();
        for item in items {
            *counts.entry(item.kind).or_default() += 1;
        }
        Self(counts)
    }

    /// Names what is quarantined, such as "2 jobs, 1 drain". The text is empty if nothing is.
    pub fn summary(&self) -> String {
        let each = self.0.iter().map(|(kind, count)| {
            let (one, several) = match kind {
                Kind::Agent => ("missing agent", "missing agents"),
                Kind::Job => ("job", "jobs"),
                Kind::Schedule => ("missed run", "missed runs"),
                Kind::Tasks => ("job with unknown tasks", "jobs with unknown tasks"),
                Kind::Framework => ("absent framework", "absent frameworks"),
                Kind::Kill => ("kill", "kills"),
                Kind::Drain => ("drain", "drains"),
                Kind::Machine => ("machine in maintenance", "machines in maintenance"),
                Kind::Volume => ("deletion of a volume", "deletions of volumes"),
                Kind::Setting => ("backup command", "backup commands"),
            };
            counted(*count, one, several)
        });
        Vec::from_iter(each).join(", ")
    }

    pub(crate) fn check(&self) -> Option<Check> {
        let count: usize = self.0.values().sum();
        (count > 0).then(|| {
            let message = format!(
                "held since a restore or a recovery: {}; see `caprock restore status`",
                self.summary()
            );
            let mut check = Check::new("restore", Ok, "");
            check.report(Problem::new("restore_held", Warning, message).times(count));
            check
        })
    }
}
