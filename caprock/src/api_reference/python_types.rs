//! Writes `python/src/caprock/job_types.py` from the OpenAPI description.

use std::collections::BTreeMap;

use serde_json::Value;

const HEADER: &str = r#""""The JSON of the jobs API and of service discovery, as typed dicts.

A job has the fields of a job file. Responses of a newer cluster may have more fields.
"""

# Generated from the Rust types by `CAPROCK_WRITE_DOCS=1 script/test reference`. Do not edit.
# ruff: noqa: E501
# fmt: off

from collections.abc import Sequence
from typing import Any, Literal, NotRequired, TypedDict

# A number with a unit, such as "90s" or "1h30m".
Duration = str
# A number, or text with a unit, such as "500m" or "2GB".
Amount = float | str
"#;

/// The schemas that the package uses. Those that they refer to are written too.
const ROOTS: &[&str] = &[
    "Job",
    "JobSummary",
    "JobStatus",
    "LogPiece",
    "Plan",
    "Instance",
    "ServiceSummary",
    "Storage",
];

/// The usual form of values that may also be written as text.
const SCALARS: [(&str, &str); 6] = [
    ("Count", "int"),
    ("Signed", "int"),
    ("Cpus", "Amount"),
    ("Size", "Amount"),
    ("Duration", "Duration"),
    ("PortNumber", r#"int | Literal["auto"]"#),
];

struct Module<'a> {
    schemas: &'a Value,
    classes: BTreeMap<&'a str, String>,
}

pub fn module(description: &Value) -> String {
    let mut module = Module {
        schemas: &description["components"]["schemas"],
        classes: BTreeMap::new(),
    };
    for name in ROOTS {
        module.named(name);
    }
    HEADER.to_owned() + &module.classes.into_values().collect::<String>()
}

impl<'a> Module<'a> {
    /// Returns the annotation for a named schema, and writes its class. The type of a request also
    /// serves for responses, so that a program can change a job's `spec` and submit it again.
    fn named(&mut self, name: &'a str) -> String {
        let name = name.trim_end_matches("Input");
        if let Some((_, annotation)) = SCALARS.iter().find(|it| it.0 == name) {
            return (*annotation).to_owned();
        }
        let schema = self.schemas.get(format!("{name}Input"));
        let schema = schema.or(self.schemas.get(name)).expect(name);
        if !schema["properties"].is_object() {
            return self.forms(schema).join(" | ");
        }
        if !self.classes.contains_key(name) {
            // A class may refer to itself.
            self.classes.insert(name, String::new());
            let class = self.class(name, schema);
            self.classes.insert(name, class);
        }
        name.to_owned()
    }

    /// The required fields come first.
    fn class(&mut self, name: &str, schema: &'a Value) -> String {
        let (mut required, mut optional) = (String::new(), String::new());
        for (field, inner) in schema["properties"].as_object().into_iter().flatten() {
            let mut names = schema["required"].as_array().into_iter().flatten();
            let is_required = names.any(|it| it == field.as_str());
            let mut forms = self.forms(inner);
            forms.retain(|it| is_required || it != "None");
            let (annotation, text) = (forms.join(" | "), docstring(inner));
            if is_required {
                required += &format!("    {field}: {annotation}\n{text}");
            } else {
                optional += &format!("    {field}: NotRequired[{annotation}]\n{text}");
            }
        }
        let text = docstring(schema);
        let gap = if text.is_empty() { "" } else { "\n" };
        format!("\n\nclass {name}(TypedDict):\n{text}{gap}{required}{optional}")
    }

    /// Returns the members of the union that a schema stands for.
    fn forms(&mut self, schema: &'a Value) -> Vec<String> {
        if let Some((_, name)) = schema["$ref"].as_str().and_then(|it| it.rsplit_once('/')) {
            return vec![self.named(name)];
        }
        if let Some(alternatives) = schema["anyOf"].as_array() {
            let usual = alternatives.iter().filter(|it| it["x-shorthand"].is_null());
            return usual.flat_map(|it| self.forms(it)).collect();
        }
        let kinds = &schema["type"];
        let kinds = kinds
            .as_array()
            .map_or(std::slice::from_ref(kinds), Vec::as_slice);
        kinds
            .iter()
            .map(|it| self.form(it.as_str(), schema))
            .collect()
    }

    fn form(&mut self, kind: Option<&str>, schema: &'a Value) -> String {
        let mut inner = |key: &str| self.forms(&schema[key]).join(" | ");
        match (kind, schema["enum"].as_array()) {
            (Some("string"), Some(values)) => {
                let values = values.iter().filter(|it| it.is_string());
                let values: Vec<String> = values.map(Value::to_string).collect();
                format!("Literal[{}]", values.join(", "))
            }
            (Some("string"), None) => "str".to_owned(),
            (Some("integer"), _) => "int".to_owned(),
            (Some("number"), _) => "float".to_owned(),
            (Some("boolean"), _) => "bool".to_owned(),
            (Some("null"), _) => "None".to_owned(),
            (Some("array"), _) => match inner("items").as_str() {
                // A list of this union would take neither a list of names nor one of IDs.
                "str | int" => "Sequence[str | int]".to_owned(),
                items => format!("list[{items}]"),
            },
            (Some("object"), _) => format!("dict[str, {}]", inner("additionalProperties")),
            _ => "Any".to_owned(),
        }
    }
}

fn docstring(schema: &Value) -> String {
    let text = schema["description"].as_str();
    // A JSON string without its quotes has only escapes that Python also knows.
    let text = text.map(|it| format!("    \"\"{}\"\"\n", Value::from(it)));
    text.unwrap_or_default()
}
