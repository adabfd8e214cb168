//! Builds the operations of OpenAPI from the declarations of routes, and from Rust types.

use caprock_auth::policy::{Acl, Realm};
use caprock_http::accept::JSON;
use caprock_http::problem::{self, Problem};
use caprock_master_api::headers::WAIT;
use http::StatusCode;
use schemars::JsonSchema;
use serde_json::{Value, json};

use super::components::{Components, Field};
use super::{Confirmation, Declaration, Retry};

const TEXT: &str = "text/plain";
const ERROR: &str = "An error. It is JSON if `Accept` names `application/problem+json`.";

/// The operations that have been described so far.
pub(crate) struct Document {
    paths: Value,
    components: Components,
}

/// One method of one path.
pub(crate) struct Operation<'a> {
    fields: &'a mut Value,
    components: &'a mut Components,
}

impl Document {
    pub fn new() -> Self {
        Self {
            paths: json!({}),
            components: Components::new(),
        }
    }

    /// Adds a route that has a name. Its tag is the first segment of its path.
    pub fn add(&mut self, route: &Declaration) {
        let (row, Some(id)) = (&route.row, route.id) else {
            return;
        };
        let (summary, details) = row.summary.split_once(". ").unwrap_or((row.summary, ""));
        let details = (!details.is_empty()).then(|| format!("{details}."));
        let details: Vec<String> = details.into_iter().chain(access(row.rule.acl)).collect();
        let mut fields = json!({
            "operationId": id,
            "summary": summary,
            "tags": [row.path.split(['/', '.']).find(|it| !it.is_empty())],
            "parameters": [accept_parameter()],
            "responses": {"default": {
                "description": ERROR,
                "content": {
                    problem::MEDIA_TYPE: {"schema": self.components.of_response::<Problem>()},
                    TEXT: {"schema": {"type": "string"}},
                },
            }},
        });
        if !details.is_empty() {
            fields["description"] = details.join(" ").into();
        }
        if row.rule.realm == Realm::Public && !route.identifies_caller {
            fields["security"] = json!([]);
        }
        let operation = Operation {
            fields: &mut fields,
            components: &mut self.components,
        };
        (route.signature.describe)(operation).add_declared(route);
        for method in row.methods {
            self.paths[row.path][method.as_str().to_lowercase()] = fields.clone();
        }
    }

    /// Returns the paths and the schemas that they refer to.
    pub fn finish(mut self) -> (Value, Value) {
        let schemas = self.components.finish(&mut self.paths);
        (self.paths, schemas)
    }
}

impl Operation<'_> {
    /// Adds the parameters that are read before the handler runs.
    fn add_declared(mut self, route: &Declaration) {
        if !matches!(route.retry, Retry::Unkeyed | Retry::Exclusive) {
            let text = "A unique key of up to 128 characters. A retry with the same key gets the \
                        first response, and changes nothing.";
            self = self.header("Idempotency-Key", text);
        }
        if route.waits {
            let text = "For how many seconds, up to 45, to wait for another `ETag`. A duration \
                        with a unit is accepted too.";
            let seconds = self.components.of_request::<u64>();
            self.parameter("query", Field::optional(WAIT, seconds, text));
        }
        if route.confirmation == Confirmation::QuorumIfAvailable {
            let boolean = self.components.of_request::<bool>();
            let text = "Accepts only the leader's verdict.";
            self.parameter("query", Field::optional("leader", boolean, text));
        }
    }

    /// Adds each field of a struct as a parameter.
    pub(super) fn parameters<T: JsonSchema>(mut self, place: &str) -> Self {
        for field in self.components.fields_of::<T>() {
            self.parameter(place, field);
        }
        self
    }

    pub(super) fn header(mut self, name: &str, description: &str) -> Self {
        let field = Field::optional(name, json!({"type": "string"}), description);
        self.parameter("header", field);
        self
    }

    /// Adds the parameter that selects the team.
    pub fn in_team(mut self) -> Self {
        let text = "The team in which names are resolved, and to which a list is limited.";
        let field = Field::optional("team", json!({"type": "string"}), text);
        self.parameter("query", field);
        self
    }

    fn parameter(&mut self, place: &str, field: Field) {
        let mut parameter = json!({"in": place, "name": field.name});
        parameter["description"] = field.description.into();
        parameter["schema"] = field.schema;
        if field.is_required {
            parameter["required"] = true.into();
        }
        if place == "path" {
            parameter["schema"]["minLength"] = 1.into();
        }
        if let Value::Array(parameters) = &mut self.fields["parameters"] {
            parameters.push(parameter);
        }
    }

    pub(super) fn body<T: JsonSchema>(self, is_required: bool) -> Self {
        let schema = self.components.of_request::<T>();
        self.fields["requestBody"] =
            json!({"required": is_required, "content": {JSON: {"schema": schema}}});
        self
    }

    /// Adds a request body that is not JSON.
    pub fn binary_body(self, description: &str) -> Self {
        let schema = json!({"type": "string", "format": "binary"});
        self.fields["requestBody"] = json!({
            "required": true,
            "description": description,
            "content": {"application/octet-stream": {"schema": schema}},
        });
        self
    }

    pub fn returns<T: JsonSchema>(self) -> Self {
        self.returns_as::<T>(JSON)
    }

    pub fn returns_text(self) -> Self {
        self.returns_as::<String>(TEXT)
    }

    /// Adds a form of the response that is not text.
    pub fn returns_binary(self, media_type: &str) -> Self {
        let this = self.status(StatusCode::OK);
        this.fields["responses"]["200"]["content"][media_type]["schema"] =
            json!({"type": "string", "format": "binary"});
        this
    }

    /// Adds a form of the response with the status 200.
    pub fn returns_as<T: JsonSchema>(self, media_type: &str) -> Self {
        let schema = self.components.of_response::<T>();
        let this = self.status(StatusCode::OK);
        this.fields["responses"]["200"]["content"][media_type]["schema"] = schema;
        this
    }

    /// Adds a status of success, whose response has no body so far.
    pub(super) fn status(self, status: StatusCode) -> Self {
        self.fields["responses"][status.as_str()]["description"] = status.canonical_reason().into();
        self
    }

    /// Adds a header of the response with the status 200.
    pub fn returns_header(self, name: &str, description: &str) -> Self {
        let header = json!({"description": description, "schema": {"type": "string"}});
        self.fields["responses"]["200"]["headers"][name] = header;
        self
    }
}

/// Most generators derive `Accept` from the responses, and ignore this parameter as the standard
/// requires. The others would send no such header, and could not parse an error.
fn accept_parameter() -> Value {
    json!({
        "in": "header",
        "name": "Accept",
        "description": "The default asks for errors as JSON.",
        "schema": {"type": "string", "default": format!("*/*, {}", problem::MEDIA_TYPE)},
    })
}

fn access(acl: Acl) -> Option<String> {
    let names = |actions: &[_]| {
        let names: Vec<String> = actions.iter().map(|it| format!("`{it}`")).collect();
        names.join(", ")
    };
    Some(match acl {
        Acl::Open | Acl::PerCall => return None,
        Acl::Require(action) => format!("Needs the ACL action {}.", names(&[action])),
        Acl::Path => "Needs the ACL action `get_endpoints` for this path.".to_owned(),
        Acl::PerObject(actions) => format!("Each object is checked for {}.", names(actions)),
        Acl::Filter(actions) => format!("The response is filtered by {}.", names(actions)),
    })
}
