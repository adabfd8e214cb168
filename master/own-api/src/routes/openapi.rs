//! `GET /openapi.json`: the OpenAPI description of the routes that are not a Mesos API.

use std::sync::LazyLock;

use bytes::Bytes;
use caprock_http::{Reply, accept, reply};
use caprock_process::version::CAPROCK_VERSION;
use http::HeaderMap;
use serde_json::{Map, Value, json};

use super::ALL;
use crate::api::{Answer, Document, Head, Operation, Output};

const INTRODUCTION: &str = "The routes of Caprock's masters and gateways that are not a Mesos API. \
    Any master accepts any request, and forwards it to the leader if necessary. Later releases may \
    add routes, parameters, fields and values of enumerations. Times are milliseconds since 1970.";

/// It is built at the first request, so it costs a master nothing until then.
static TEXT: LazyLock<Bytes> = LazyLock::new(|| description().to_string().into());

pub(super) struct Description;

impl Output for Description {
    fn into_reply(self, request: &HeaderMap) -> Reply {
        reply::ok(request, accept::JSON, TEXT.clone())
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        operation.returns::<Map<String, Value>>()
    }
}

pub(super) async fn show(_: Head) -> Answer<Description> {
    Ok(Description)
}

/// Builds the description.
pub fn description() -> Value {
    let mut document = Document::new();
    for route in &*ALL {
        document.add(&route.declaration);
    }
    let (paths, schemas) = document.finish();
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Caprock", "version": CAPROCK_VERSION, "description": INTRODUCTION},
        "servers": [{"url": "/"}],
        "paths": paths,
        // The empty alternative is for clusters that do not authenticate.
        "security": [{"token": []}, {"password": []}, {"certificate": []}, {}],
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer", "bearerFormat": "JWT"},
                "password": {"type": "http", "scheme": "basic"},
                "certificate": {"type": "mutualTLS"},
            },
        },
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_parameter_is_documented_and_those_of_the_path_are_read() {
        for (path, operations) in description()["paths"].as_object().unwrap() {
            let declared = path.split('/').filter(|it| it.starts_with('{'));
            let declared = BTreeSet::from_iter(declared.map(|it| it.trim_matches(['{', '}'])));
            for operation in operations.as_object().unwrap().values() {
                let mut read = BTreeSet::new();
                for parameter in operation["parameters"].as_array().unwrap() {
                    let name = parameter["name"].as_str().unwrap();
                    assert_ne!(parameter["description"], "", "{path}: document {name}");
                    read.extend((parameter["in"] == "path").then_some(name));
                }
                assert_eq!(read, declared, "the handler of {path} needs this `Path`");
            }
        }
    }

    /// Generated clients name their types and functions after these.
    #[test]
    fn names_of_schemas_and_operations_are_unique() {
        let description = description();
        for name in description["components"]["schemas"]
            .as_object()
            .unwrap()
            .keys()
        {
            let is_numbered = name.trim_end_matches("Input").ends_with(char::is_numeric);
            assert!(
                !is_numbered,
                "{name}: two types share a name; use #[schemars(rename)]"
            );
        }
        let mut seen = BTreeSet::new();
        let paths = description["paths"].as_object().unwrap().values();
        for operation in paths.flat_map(|it| it.as_object().unwrap().values()) {
            let id = operation["operationId"].as_str().unwrap();
            assert!(seen.insert(id), "two operations are named {id}");
        }
    }
}
