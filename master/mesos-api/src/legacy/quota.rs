//! The legacy endpoints `/quota` and `/weights` (Mesos: src/master/quota_handler.cpp,
//! src/master/weights_handler.cpp).

use anyhow::anyhow;
use bytes::Bytes;
use caprock_http::{Reply, path, reply};
use caprock_proto::call::OperatorChange;
use caprock_proto::mesos::v1::master::call;
use caprock_proto::mesos::v1::quota::QuotaRequest;
use caprock_proto::{MediaType, decode};
use http::Method;
use http::request::Parts;
use serde_json::{Value, json};

use super::{Parameters, json as json_reply, resources};
use crate::operator::OperatorApi;
use crate::operator::asker::Asker;
use crate::operator::change::submit;
use crate::reads;

/// Handles `GET /quota`, `POST /quota` and `DELETE /quota/<role>`.
pub(super) async fn quota(
    api: &OperatorApi,
    asker: Asker<'_>,
    parts: &Parts,
    parameters: &Parameters,
    body: Bytes,
) -> Reply {
    match parts.method {
        Method::POST => set(api, asker, body).await,
        Method::DELETE => remove(api, asker, parts.uri.path()).await,
        _ => {
            let may_get = |role: &str| asker.caller.sees_quota(role);
            let status = reads::quota_status(&api.published.registry(), may_get);
            let value = json!({
                "infos": resources::messages(&status.infos),
                "configs": resources::messages(&status.configs),
            });
            json_reply(parts, parameters, &value)
        }
    }
}

async fn set(api: &OperatorApi, asker: Asker<'_>, body: Bytes) -> Reply {
    let shown = String::from_utf8_lossy(&body).into_owned();
    match decode::<QuotaRequest>(MediaType::Json, body) {
        Ok(quota_request) => {
            let change = OperatorChange::SetQuota(call::SetQuota { quota_request });
            submit(api, asker, Box::new(change)).await
        }
        Err(error) => reply::bad_request(format!(
            "Failed to parse set quota request JSON '{shown}': {error}"
        )),
    }
}

async fn remove(api: &OperatorApi, asker: Asker<'_>, full_path: &str) -> Reply {
    let Some(role) = role_of(full_path) else {
        return reply::bad_request(format!(
            "Failed to parse remove quota request for path '{full_path}': the role is missing"
        ));
    };
    let change = OperatorChange::RemoveQuota(call::RemoveQuota { role });
    submit(api, asker, Box::new(change)).await
}

/// Returns the role that follows `/quota/`. It may itself contain slashes.
fn role_of(full_path: &str) -> Option<String> {
    let normal = path::normalize(full_path, "master").ok()?;
    let role = normal.strip_prefix("/quota/")?;
    let role = percent_encoding::percent_decode_str(role)
        .decode_utf8()
        .ok()?;
    (!role.is_empty()).then(|| role.into_owned())
}

/// Handles `GET /weights` and `PUT /weights`.
pub(super) async fn weights(
    api: &OperatorApi,
    asker: Asker<'_>,
    parts: &Parts,
    parameters: &Parameters,
    body: &Bytes,
) -> Reply {
    if parts.method != Method::PUT {
        let may_view = |role: &str| asker.caller.sees_role(role);
        let infos = reads::weight_infos(&api.published.registry(), may_view);
        return json_reply(parts, parameters, &resources::messages(&infos));
    }
    match parse_weights(body) {
        Ok(update_weights) => {
            let change = OperatorChange::UpdateWeights(update_weights);
            submit(api, asker, Box::new(change)).await
        }
        Err(error) => reply::bad_request(error.to_string()),
    }
}

fn parse_weights(body: &Bytes) -> anyhow::Result<call::UpdateWeights> {
    let shown = String::from_utf8_lossy(body);
    let list: Vec<Value> = serde_json::from_slice(body).map_err(|error| {
        anyhow!("Failed to parse update weights request JSON '{shown}': {error}")
    })?;
    let wrapped = json!({ "weight_infos": list }).to_string();
    decode(MediaType::Json, wrapped).map_err(|error| {
        anyhow!("Failed to convert weights JSON array to protobuf '{shown}': {error}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_is_parsed_from_the_rest_of_the_path() {
        for (path, role) in [
            ("/quota/eng", Some("eng")),
            ("/master/quota/eng", Some("eng")),
            ("//quota/a/b/", Some("a/b")),
            ("/quota/a%2Fb", Some("a/b")),
            ("/quota", None),
            ("/master/quota/", None),
        ] {
            assert_eq!(role_of(path).as_deref(), role, "{path}");
        }
    }

    #[test]
    fn weights_are_a_list_of_messages() {
        let parse = |text: &'static str| parse_weights(&Bytes::from_static(text.as_bytes()));
        let parsed = parse(r#"[{"role":"a","weight":2.5},{"role":"b","weight":1}]"#).unwrap();
        assert_eq!(parsed.weight_infos.len(), 2);
        assert_eq!(parsed.weight_infos[0].weight, 2.5);
        for bad in [
            "",
            "{}",
            r#"{"role":"a","weight":1}"#,
            r#"[{"role":"a"}]"#,
            "[1]",
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
