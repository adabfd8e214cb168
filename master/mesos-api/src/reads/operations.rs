//! GET_OPERATIONS: the unacknowledged operations on reachable agents.

use caprock_master_access::reads::Snapshot;
use caprock_model::operation::conversion;
use caprock_proto::mesos::v1::master::response::GetOperations;
use caprock_proto::mesos::v1::{self, OperationState, OperationStatus, offer};
use caprock_registry::Operation;

/// Returns the operations whose resources the reader may see.
pub fn operations(snapshot: &Snapshot, may_view: impl Fn(&str) -> bool) -> GetOperations {
    let agents = snapshot.reachable_agents();
    let all = agents.flat_map(|agent| agent.operations.values());
    let seen = all.filter(|one| is_seen(&one.info, &may_view));
    GetOperations {
        operations: seen.map(|one| operation(one)).collect(),
    }
}

/// Mesos checks only the consumed resources, so it shows every reservation that is being made.
fn is_seen(operation: &offer::Operation, may_view: impl Fn(&str) -> bool) -> bool {
    let Ok(conversion) = conversion(operation) else {
        return true;
    };
    (conversion.consumed.iter())
        .chain(conversion.converted.iter())
        .filter_map(|entry| entry.reservation_role())
        .all(|role| may_view(role))
}

fn operation(operation: &Operation) -> v1::Operation {
    let pending = || OperationStatus {
        operation_id: operation.info.id.clone(),
        state: OperationState::OperationPending as i32,
        ..OperationStatus::default()
    };
    let framework = operation.framework_id.as_ref();
    v1::Operation {
        framework_id: framework.map(|id| id.to_proto()),
        agent_id: Some(operation.agent_id.to_proto()),
        info: (*operation.info).clone(),
        latest_status: operation.status.clone().unwrap_or_else(pending),
        statuses: operation.status.iter().cloned().collect(),
        uuid: v1::Uuid {
            value: operation.uuid.to_bytes(),
        },
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;
    use serde_json::json;

    use super::*;

    #[test]
    fn reservation_is_seen_only_by_those_who_see_its_role() {
        let resources = json!({"resources": [{
            "name": "cpus", "type": "SCALAR", "scalar": {"value": 1},
            "reservations": [{"type": "DYNAMIC", "role": "ml"}],
        }]});
        for operation in [
            json!({"type": "RESERVE", "reserve": resources}),
            json!({"type": "UNRESERVE", "unreserve": resources}),
        ] {
            let operation = offer::Operation::from_json(operation.to_string().as_bytes()).unwrap();
            assert!(is_seen(&operation, |role| role == "ml"));
            assert!(!is_seen(&operation, |role| role == "web"));
        }
    }
}
