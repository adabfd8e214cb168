//! The schemas that operations refer to, in the forms from which generators make good clients.

use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, Transform};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

const SCHEMAS: &str = "/components/schemas";
/// Requests refer to this place until it is known which of their names responses also use.
const INPUTS: &str = "/inputs";

/// A type has one schema for what its parser accepts, and another for what it serializes.
pub(super) struct Components {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

/// A field of a struct that holds parameters.
pub(super) struct Field {
    pub name: String,
    pub schema: Value,
    pub description: String,
    pub is_required: bool,
}

impl Field {
    pub fn optional(name: &str, schema: Value, description: &str) -> Self {
        Self {
            name: name.to_owned(),
            schema,
            description: description.to_owned(),
            is_required: false,
        }
    }
}

impl Components {
    pub fn new() -> Self {
        let at = |path: &'static str| {
            SchemaSettings::draft2020_12().with(|it| it.definitions_path = path.into())
        };
        Self {
            requests: at(INPUTS).into_generator(),
            responses: at(SCHEMAS).for_serialize().into_generator(),
        }
    }

    pub fn of_request<T: JsonSchema>(&mut self) -> Value {
        adjusted(self.requests.subschema_for::<T>().to_value(), in_request)
    }

    pub fn of_response<T: JsonSchema>(&mut self) -> Value {
        adjusted(self.responses.subschema_for::<T>().to_value(), in_response)
    }

    pub fn fields_of<T: JsonSchema>(&mut self) -> Vec<Field> {
        fields(&T::json_schema(&mut self.requests).to_value())
    }

    /// Returns all schemas. That of a request gets the suffix `Input` if responses have another.
    pub fn finish(mut self, paths: &mut Value) -> Value {
        let requests = self.requests.take_definitions(false);
        let responses = self.responses.take_definitions(false);
        let rename = |name: &str| match responses.get(name) {
            Some(other) if requests.get(name) != Some(other) => format!("{name}Input"),
            _ => name.to_owned(),
        };
        let mut all = Map::new();
        for (name, schema) in requests.clone() {
            let mut schema = adjusted(schema, in_request);
            relink(&mut schema, &rename);
            all.insert(rename(&name), schema);
        }
        relink(paths, &rename);
        for (name, schema) in responses {
            all.insert(name, adjusted(schema, in_response));
        }
        all.into()
    }
}

/// Splits the schema of a struct. A parameter that is absent has no value, so it is never null.
fn fields(object: &Value) -> Vec<Field> {
    let required = object["required"].as_array().cloned().unwrap_or_default();
    let field = |(name, schema): (&String, &Value)| {
        let mut schema = adjusted(schema.clone(), |it| drop(it.remove("default")));
        remove_null(&mut schema);
        let text = schema
            .as_object_mut()
            .and_then(|it| it.remove("description"));
        let text = text.as_ref().and_then(Value::as_str).unwrap_or_default();
        Field {
            is_required: required.iter().any(|it| it == name.as_str()),
            ..Field::optional(name, schema, text)
        }
    };
    let properties = object["properties"].as_object().into_iter().flatten();
    properties.map(field).collect()
}

fn relink(value: &mut Value, rename: &impl Fn(&str) -> String) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|it| relink(it, rename)),
        Value::Object(fields) => fields.values_mut().for_each(|it| relink(it, rename)),
        Value::String(text) => {
            if let Some(name) = text.strip_prefix(&format!("#{INPUTS}/")) {
                *text = format!("#{SCHEMAS}/{}", rename(name));
            }
        }
        _ => {}
    }
}

fn adjusted(mut value: Value, adjust: fn(&mut Schema)) -> Value {
    if let Ok(schema) = <&mut Schema>::try_from(&mut value) {
        RecursiveTransform(|schema: &mut Schema| {
            // Some generators reject `true` in place of `{}`.
            if schema.as_bool() == Some(true) {
                schema.ensure_object();
            }
            schema.remove("x-revision");
            unwrap_description(schema);
            merge_constants(schema);
            adjust(schema);
        })
        .transform(schema);
    }
    value
}

/// Moves a default to the description, because some generators require a field that has one.
fn in_request(schema: &mut Schema) {
    let is_empty = |it: &Value| it.is_null() || *it == "" || *it == json!([]);
    if let Some(default) = schema.remove("default").filter(|it| !is_empty(it)) {
        append(schema, &format!("The default is {default}."));
    }
}

/// Allows the fields of later releases. A field that may be absent is never null.
fn in_response(schema: &mut Schema) {
    schema.remove("default");
    if schema.get("additionalProperties") == Some(&Value::Bool(false)) {
        schema.remove("additionalProperties");
    }
    let required = schema.get("required").and_then(Value::as_array).cloned();
    let required = required.unwrap_or_default();
    let fields = schema.get_mut("properties").and_then(Value::as_object_mut);
    for (name, field) in fields.into_iter().flatten() {
        if !required.iter().any(|it| it == name.as_str()) {
            remove_null(field);
        }
    }
}

fn remove_null(field: &mut Value) {
    if let Some(Value::Array(values)) = field.get_mut("enum") {
        values.retain(|it| !it.is_null());
    }
    if let Some([kind, null]) = field["type"].as_array().map(Vec::as_slice)
        && null == "null"
    {
        field["type"] = kind.clone();
    }
    if let Some([Value::Object(inner), null]) = field["anyOf"].as_array().map(Vec::as_slice)
        && null["type"] == "null"
    {
        let mut merged = inner.clone();
        let own = field.as_object().into_iter().flatten();
        let own = own.filter(|(key, _)| *key != "anyOf");
        merged.extend(own.map(|(key, value)| (key.clone(), value.clone())));
        *field = merged.into();
    }
}

/// Removes the line breaks and the links of a doc comment.
fn unwrap_description(schema: &mut Schema) {
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = text
            .replace('\n', " ")
            .replace("[`", "`")
            .replace("`]", "`");
    }
}

/// Turns the alternatives that schemars makes of documented variants into one enumeration.
fn merge_constants(schema: &mut Schema) {
    let Some(Value::Array(variants)) = schema.get("oneOf").cloned() else {
        return;
    };
    if variants.iter().any(|it| it["type"] != "string") {
        return;
    }
    let mut values = Vec::new();
    for variant in &variants {
        values.extend(variant["enum"].as_array().into_iter().flatten());
        values.extend(variant.get("const"));
        if let Some((name, text)) = variant["const"]
            .as_str()
            .zip(variant["description"].as_str())
        {
            append(schema, &format!("`{name}`: {}", text.replace('\n', " ")));
        }
    }
    schema.remove("oneOf");
    schema.insert("type".to_owned(), "string".into());
    schema.insert("enum".to_owned(), json!(values));
}

fn append(schema: &mut Schema, sentence: &str) {
    let before = schema.get("description").and_then(Value::as_str);
    let text = format!("{} {sentence}", before.unwrap_or_default());
    schema.insert("description".to_owned(), text.trim_start().into());
}
