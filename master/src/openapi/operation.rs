//! Builds operations from the rows of the access table, and from Rust types.

use caprock_auth::policy::{self, Acl, Realm, Route};
use caprock_http::problem::{self, Problem};
use caprock_master_api::route::Endpoint;
use caprock_master_api::table::ROUTES;
use http::{Method, StatusCode};
use schemars::JsonSchema;
use serde_json::{Value, json};

use super::components::Components;

pub(super) const JSON: &str = "application/json";
pub(super) const TEXT: &str = "text/plain";
const ERROR: &str = "An error. It is JSON if `Accept` names `application/problem+json`.";

/// The operations that have been described so far.
pub(super) struct Api {
    paths: Value,
    components: Components,
}

/// One method of one path.
pub(super) struct Operation<'a> {
    fields: &'a mut Value,
    components: &'a mut Components,
}

impl Api {
    pub fn new() -> Self {
        Self {
            paths: json!({}),
            components: Components::new(),
        }
    }

    /// Adds an operation such as `GET /jobs`. Generated clients name a function after `id`, so it
    /// must not change. Its tag is the first segment of the path.
    pub fn route(&mut self, route: &str, id: &str) -> Operation<'_> {
        let (method, path) = route.split_once(' ').expect("a route is 'METHOD PATH'");
        let row = row(method, path).expect("a described route is in the access table");
        let (summary, details) = row.summary.split_once(". ").unwrap_or((row.summary, ""));
        let details = (!details.is_empty()).then(|| format!("{details}."));
        let details: Vec<String> = details.into_iter().chain(access(row)).collect();
        let fields = &mut self.paths[path][method.to_lowercase()];
        *fields = json!({
            "operationId": id,
            "summary": summary,
            "tags": [path.split(['/', '.']).find(|it| !it.is_empty())],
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
        if row.rule.realm == Realm::Public {
            fields["security"] = json!([]);
        }
        let components = &mut self.components;
        Operation { fields, components }
    }

    /// Returns the paths and the schemas that they refer to.
    pub fn finish(mut self) -> (Value, Value) {
        let schemas = self.components.finish(&mut self.paths);
        (self.paths, schemas)
    }
}

impl Operation<'_> {
    /// Replaces the summary of a row that serves several operations.
    pub fn summary(self, text: &str) -> Self {
        self.fields["summary"] = text.into();
        self
    }

    /// Lets clients send their credentials to a route that needs none.
    pub fn identifies_caller(self) -> Self {
        if let Value::Object(fields) = self.fields {
            fields.remove("security");
        }
        self
    }

    pub fn path(self, name: &str, description: &str) -> Self {
        let schema = json!({"type": "string", "minLength": 1});
        self.parameter("path", name, schema, description)
    }

    pub fn query<T: JsonSchema>(self, name: &str, description: &str) -> Self {
        let schema = self.components.of_request::<T>();
        self.parameter("query", name, schema, description)
    }

    /// Adds a query parameter that has one of these values.
    pub fn choice(self, name: &str, values: impl Into<Value>, description: &str) -> Self {
        let schema = json!({"type": "string", "enum": values.into()});
        self.parameter("query", name, schema, description)
    }

    pub fn header(self, name: &str, description: &str) -> Self {
        self.parameter("header", name, json!({"type": "string"}), description)
    }

    pub fn parameter(self, place: &str, name: &str, schema: Value, description: &str) -> Self {
        let mut parameter = json!({"in": place, "name": name, "description": description});
        parameter["schema"] = schema;
        if place == "path" {
            parameter["required"] = true.into();
        }
        if let Value::Array(parameters) = &mut self.fields["parameters"] {
            parameters.push(parameter);
        }
        self
    }

    /// Adds the parameter that `Acls::selected_team` reads.
    pub fn in_team(self) -> Self {
        let text = "The team in which names are resolved, and to which a list is limited.";
        self.query::<String>("team", text)
    }

    pub fn idempotent(self) -> Self {
        let text = "A unique key of up to 128 characters. A retry with the same key gets the first \
                    response, and changes nothing.";
        self.header("Idempotency-Key", text)
    }

    pub fn body<T: JsonSchema>(self) -> Self {
        let schema = self.components.of_request::<T>();
        self.fields["requestBody"] =
            json!({"required": true, "content": {JSON: {"schema": schema}}});
        self
    }

    pub fn optional_body<T: JsonSchema>(self) -> Self {
        let this = self.body::<T>();
        this.fields["requestBody"]["required"] = false.into();
        this
    }

    /// Adds a request body that is not JSON.
    pub fn raw_body(self, media_type: &str, description: &str) -> Self {
        self.fields["requestBody"] = json!({
            "required": true,
            "description": description,
            "content": {media_type: {"schema": {"type": "string", "format": "binary"}}},
        });
        self
    }

    pub fn returns<T: JsonSchema>(self) -> Self {
        self.returns_as::<T>(JSON)
    }

    /// Adds a form of the response with the status 200.
    pub fn returns_as<T: JsonSchema>(self, media_type: &str) -> Self {
        let schema = self.components.of_response::<T>();
        let this = self.status(StatusCode::OK);
        this.fields["responses"]["200"]["content"][media_type]["schema"] = schema;
        this
    }

    /// Adds a status of success, whose response has no body so far.
    pub fn status(self, status: StatusCode) -> Self {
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

fn row(method: &str, path: &str) -> Option<&'static Route<Endpoint>> {
    let first = policy::find(ROUTES, path)?;
    policy::for_method(ROUTES, first.path, &method.parse::<Method>().ok()?).ok()
}

fn access(row: &Route<Endpoint>) -> Option<String> {
    let names = |actions: &[_]| {
        let names: Vec<String> = actions.iter().map(|it| format!("`{it}`")).collect();
        names.join(", ")
    };
    Some(match row.rule.acl {
        Acl::Open | Acl::PerCall => return None,
        Acl::Require(action) => format!("Needs the ACL action {}.", names(&[action])),
        Acl::Path => "Needs the ACL action `get_endpoints` for this path.".to_owned(),
        Acl::PerObject(actions) => format!("Each object is checked for {}.", names(actions)),
        Acl::Filter(actions) => format!("The response is filtered by {}.", names(actions)),
    })
}
