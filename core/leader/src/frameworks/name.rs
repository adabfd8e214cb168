//! Records the order in which frameworks got their names, because service discovery gives a name to
//! the principal that had it first.
//!
//! The registration times usually have that order. They do not after a rename, or after an election
//! of a master whose clock is behind. Only then does the leader store a later time in a label.

use caprock_model::Millis;
use caprock_proto::mesos::v1::{FrameworkInfo, Label};
use caprock_registry::{Framework, NAMED_AT_LABEL};

use crate::context::StepContext;

/// Sets the label in the info that a scheduler has sent, and removes the scheduler's own.
pub(super) fn record_order(
    cx: &StepContext<'_>,
    known: Option<&Framework>,
    info: &mut FrameworkInfo,
) {
    if let Some(labels) = &mut info.labels {
        labels.labels.retain(|label| label.key != NAMED_AT_LABEL);
    }
    let latest_rival = || {
        let rivals = cx.registry.frameworks();
        let rivals = rivals.filter(|it| it.info.principal != info.principal);
        let rivals = rivals.filter(|it| !it.is_job_runner);
        rivals.map(|it| it.named_at()).max()
    };
    let after = |rival: Millis| Millis(rival.0.saturating_add(1));
    let named_at = match known {
        None => latest_rival().filter(|it| *it > cx.timestamp()).map(after),
        Some(known) => {
            let rival = (known.info.name != info.name).then(latest_rival).flatten();
            let named_at = rival.map(after).max(Some(known.named_at()));
            named_at.filter(|it| *it > known.registered_at)
        }
    };
    if let Some(Millis(named_at)) = named_at {
        info.labels.get_or_insert_default().labels.push(Label {
            key: NAMED_AT_LABEL.to_owned(),
            value: Some(named_at.to_string()),
        });
    }
}
