//! The legacy endpoints `/maintenance/schedule`, `/maintenance/status`, `/machine/down` and
//! `/machine/up` (Mesos: `maintenanceSchedule` and related functions in src/master/http.cpp).

use bytes::Bytes;
use caprock_auth::acl::Action;
use caprock_http::{Reply, reply};
use caprock_master_access::Caller;
use caprock_proto::call::OperatorChange;
use caprock_proto::mesos::v1::MachineId;
use caprock_proto::mesos::v1::maintenance::Schedule;
use caprock_proto::mesos::v1::master::call;
use caprock_proto::{MediaType, decode};
use http::Method;
use http::request::Parts;

use super::{Parameters, json as json_reply, resources};
use crate::operator::OperatorApi;
use crate::operator::asker::Asker;
use crate::operator::change::submit;
use crate::reads;

pub(super) async fn schedule(
    api: &OperatorApi,
    asker: Asker<'_>,
    parts: &Parts,
    parameters: &Parameters,
    body: Bytes,
) -> Reply {
    if parts.method != Method::POST {
        let shown = asker.caller.allows(Action::GetMaintenanceSchedules, None);
        let schedule = reads::maintenance_schedule(&api.published, shown);
        return json_reply(parts, parameters, &resources::message(&schedule));
    }
    match decode::<Schedule>(MediaType::Json, body) {
        Ok(schedule) => {
            let change =
                OperatorChange::UpdateMaintenanceSchedule(call::UpdateMaintenanceSchedule {
                    schedule,
                    replaces: None,
                });
            submit(api, asker, Box::new(change)).await
        }
        Err(error) => reply::bad_request(error.to_string()),
    }
}

pub(super) fn status(
    api: &OperatorApi,
    caller: &Caller,
    parts: &Parts,
    parameters: &Parameters,
) -> Reply {
    let shown = caller.allows(Action::GetMaintenanceStatuses, None);
    let status = reads::maintenance_status(&api.published, shown);
    json_reply(parts, parameters, &resources::message(&status))
}

/// Handles `/machine/down`, whose body is a list of machines.
pub(super) async fn down(api: &OperatorApi, asker: Asker<'_>, body: &Bytes) -> Reply {
    match machines(body) {
        Ok(machines) => {
            let change = OperatorChange::StartMaintenance(call::StartMaintenance { machines });
            submit(api, asker, Box::new(change)).await
        }
        Err(error) => reply::bad_request(error.to_string()),
    }
}

/// Handles `/machine/up`, whose body is a list of machines.
pub(super) async fn up(api: &OperatorApi, asker: Asker<'_>, body: &Bytes) -> Reply {
    match machines(body) {
        Ok(machines) => {
            let change = OperatorChange::StopMaintenance(call::StopMaintenance { machines });
            submit(api, asker, Box::new(change)).await
        }
        Err(error) => reply::bad_request(error.to_string()),
    }
}

fn machines(body: &Bytes) -> anyhow::Result<Vec<MachineId>> {
    let list: Vec<serde_json::Value> = serde_json::from_slice(body)?;
    let read = |machine: serde_json::Value| {
        let text = Bytes::from(machine.to_string());
        Ok(decode::<MachineId>(MediaType::Json, text)?)
    };
    list.into_iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_list_is_parsed_from_the_body() {
        let read = |text: &'static str| machines(&Bytes::from_static(text.as_bytes()));
        let found = read(r#"[{"hostname":"a","ip":"10.0.0.1"},{"ip":"10.0.0.2"}]"#).unwrap();
        assert_eq!(found[0].hostname(), "a");
        assert_eq!(found[1].ip(), "10.0.0.2");
        for text in ["", "{}", "[1]", "null"] {
            assert!(read(text).is_err(), "{text}");
        }
    }
}
