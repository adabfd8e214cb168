//! Metrics of offer operations, in total and by type (Mesos: src/master/metrics.cpp).

use caprock_leader::OperationEnds;
use caprock_master_access::reads::Snapshot;
use caprock_process::metrics::Values;
use caprock_proto::mesos::v1::OperationState;
use caprock_proto::mesos::v1::offer::operation::Type;

const TYPES: [Type; 8] = [
    Type::Reserve,
    Type::Unreserve,
    Type::Create,
    Type::Destroy,
    Type::GrowVolume,
    Type::ShrinkVolume,
    Type::CreateDisk,
    Type::DestroyDisk,
];

const STATES: [(OperationState, &str); 3] = [
    (OperationState::OperationPending, "pending"),
    (OperationState::OperationRecovering, "recovering"),
    (OperationState::OperationUnreachable, "unreachable"),
];

const ENDS: [(OperationState, &str); 5] = [
    (OperationState::OperationFinished, "finished"),
    (OperationState::OperationFailed, "failed"),
    (OperationState::OperationError, "error"),
    (OperationState::OperationDropped, "dropped"),
    (OperationState::OperationGoneByOperator, "gone_by_operator"),
];

/// Adds the counts of terminal operations.
pub fn counters(ends: &OperationEnds, values: &mut Values) {
    for (state, end) in ENDS {
        let mut all = 0.0;
        for kind in TYPES {
            let count = ends.get(&(kind, state)).copied().unwrap_or(0) as f64;
            all += count;
            let kind = kind.as_str_name().to_lowercase();
            values.set(format!("master/operations/{kind}/{end}"), count);
        }
        values.set(format!("master/operations/{end}"), all);
    }
}

/// Adds the counts of non-terminal operations, which are zero without a snapshot.
pub fn gauges(snapshot: Option<&Snapshot>, values: &mut Values) {
    let names = TYPES.map(|kind| format!("{}/", kind.as_str_name().to_lowercase()));
    for kind in names.iter().map(String::as_str).chain([""]) {
        values.set(format!("master/operations/{kind}total"), 0.0);
        for (_, state) in STATES {
            values.set(format!("master/operations/{kind}{state}"), 0.0);
        }
    }
    let Some(snapshot) = snapshot else { return };
    for agent in snapshot.registry.agents() {
        for operation in agent.operations.values() {
            let state = match agent.is_reachable() {
                true => operation.state(),
                false => OperationState::OperationUnreachable,
            };
            let state = STATES.iter().find(|(known, _)| *known == state);
            let kind = operation.info.r#type().as_str_name().to_lowercase();
            for kind in [String::new(), format!("{kind}/")] {
                let mut count = |what: &str| {
                    *values
                        .named
                        .entry(format!("master/operations/{kind}{what}"))
                        .or_default() += 1.0;
                };
                count("total");
                if let Some((_, state)) = state {
                    count(state);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_operations_are_counted_by_type_starting_at_zero() {
        let mut values = Values::default();
        counters(&OperationEnds::default(), &mut values);
        assert_eq!(values.named.len(), (TYPES.len() + 1) * ENDS.len());
        assert!(values.named.values().all(|value| *value == 0.0));
        let finished = OperationState::OperationFinished;
        let ends = [
            ((Type::Reserve, finished), 2),
            ((Type::Create, finished), 1),
        ];
        counters(&ends.into_iter().collect(), &mut values);
        let named = &values.named;
        assert_eq!(named["master/operations/finished"], 3.0);
        assert_eq!(named["master/operations/reserve/finished"], 2.0);
        assert_eq!(named["master/operations/reserve/gone_by_operator"], 0.0);
    }
}
