//! The legacy endpoints `/reserve`, `/unreserve`, `/create-volumes` and `/destroy-volumes` (Mesos:
//! `reserve`, `createVolumes` and related functions in src/master/http.cpp).

use std::collections::BTreeMap;

use anyhow::anyhow;
use bytes::Bytes;
use caprock_http::{Reply, query, reply};
use caprock_master_api::route::Endpoint;
use caprock_proto::call::OperatorChange;
use caprock_proto::mesos::v1::master::call;
use caprock_proto::mesos::v1::{AgentId, Resource};
use caprock_proto::{MediaType, decode};
use serde_json::Value;

use crate::operator::OperatorApi;
use crate::operator::asker::Asker;
use crate::operator::change::submit;

pub(super) async fn handle(
    api: &OperatorApi,
    asker: Asker<'_>,
    endpoint: Endpoint,
    body: &Bytes,
) -> Reply {
    let form = query::parse(&String::from_utf8_lossy(body));
    match call_of(endpoint, &form) {
        Ok(change) => submit(api, asker, Box::new(change)).await,
        Err(error) => reply::bad_request(error.to_string()),
    }
}

fn call_of(endpoint: Endpoint, form: &BTreeMap<String, String>) -> anyhow::Result<OperatorChange> {
    let agent_id = AgentId {
        value: parameter(form, "slaveId")?.to_owned(),
    };
    Ok(match endpoint {
        Endpoint::Reserve => {
            let source = match form.get("source") {
                Some(text) => list("source", text)?,
                None => Vec::new(),
            };
            OperatorChange::ReserveResources(call::ReserveResources {
                agent_id,
                source,
                resources: list("resources", parameter(form, "resources")?)?,
            })
        }
        Endpoint::Unreserve => OperatorChange::UnreserveResources(call::UnreserveResources {
            agent_id,
            resources: list("resources", parameter(form, "resources")?)?,
        }),
        Endpoint::CreateVolumes => OperatorChange::CreateVolumes(call::CreateVolumes {
            agent_id,
            volumes: list("volumes", parameter(form, "volumes")?)?,
        }),
        _ => OperatorChange::DestroyVolumes(call::DestroyVolumes {
            agent_id,
            volumes: list("volumes", parameter(form, "volumes")?)?,
        }),
    })
}

fn parameter<'a>(form: &'a BTreeMap<String, String>, name: &str) -> anyhow::Result<&'a str> {
    form.get(name)
        .map(String::as_str)
        .ok_or_else(|| anyhow!("Missing '{name}' query parameter in the request body"))
}

fn list(name: &str, text: &str) -> anyhow::Result<Vec<Resource>> {
    let broken = |error: String| {
        anyhow!("Error in parsing '{name}' query parameter in the request body: {error}")
    };
    let values: Vec<Value> =
        serde_json::from_str(text).map_err(|error| broken(error.to_string()))?;
    values
        .into_iter()
        .map(|value| {
            decode::<Resource>(MediaType::Json, value.to_string())
                .map_err(|error| broken(error.to_string()))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn form_fields_are_converted_to_operator_calls() {
        let resources = r#"[{"name":"cpus","type":"SCALAR","scalar":{"value":1},"role":"r"}]"#;
        let mut form = BTreeMap::new();
        let error = |form: &_| call_of(Endpoint::Reserve, form).unwrap_err().to_string();
        assert!(error(&form).contains("Missing 'slaveId'"));
        form.insert("slaveId".to_owned(), "S0".to_owned());
        assert!(error(&form).contains("Missing 'resources'"));
        form.insert("resources".to_owned(), "[{]".to_owned());
        assert!(error(&form).contains("Error in parsing 'resources'"));
        form.insert("resources".to_owned(), resources.to_owned());
        let Ok(OperatorChange::ReserveResources(reserve)) = call_of(Endpoint::Reserve, &form)
        else {
            panic!("not a reservation");
        };
        assert_eq!(reserve.agent_id.value, "S0");
        assert_eq!(reserve.resources[0].role(), "r");
    }
}
