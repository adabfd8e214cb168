//! `caprock job scale`: to a number of instances, or by a number.

use std::process::ExitCode;

use anyhow::Context;
use serde_json::json;

use super::{Client, action};
use crate::block_on;
use crate::cli::job::{ActionTarget, Condition, Scaling, Wait};

pub fn run(target: &ActionTarget, scaling: Scaling, wait: &Wait) -> anyhow::Result<ExitCode> {
    let wait = wait.checked()?;
    let mut if_revision = target.condition.if_revision.clone();
    let (job, count, outcome) = match scaling {
        Scaling::To(count) => (target.job.clone(), count, format!("scaling to {count}")),
        Scaling::By(change) => {
            let detail = block_on(Client::new(&target.query.target).detail(&target.job))??;
            let (name, before) = (&detail.spec.name, detail.spec.count);
            let count = before.checked_add_signed(change).with_context(|| {
                format!("cannot scale '{name}' by {change}, because its count is {before}")
            })?;
            // The request fails if the count changes in the meantime, instead of undoing that.
            if if_revision.is_empty() {
                if_revision.extend(detail.revision);
            }
            let outcome = format!("scaling from {before} to {count}");
            (detail.summary.id.to_string(), count, outcome)
        }
    };
    let action = action::Action {
        job: &job,
        condition: &Condition { if_revision },
        key: None,
        name: "scale",
        body: json!({ "count": count }),
        outcome,
        wait,
    };
    action::run(&action, &target.query)
}
