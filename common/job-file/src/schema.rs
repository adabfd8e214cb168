//! The JSON Schema of job files: that of jobs, with variables.

use serde_json::{Value, json};

use crate::variables::FIELD;

/// Returns the JSON Schema of one document of a job file.
pub fn json_schema() -> Value {
    let mut schema = caprock_jobs::json_schema();
    let variables = json!({
        "description": "Variables of the whole file, with their defaults; null makes one required. \
                        Use one as ${{ var.NAME }}, and set it with --var NAME=VALUE.",
        "type": ["object", "null"],
        "propertyNames": {"pattern": "^[A-Za-z_][A-Za-z0-9_-]*$"},
        "additionalProperties": {"type": ["string", "number", "boolean", "null"]},
    });
    let definitions = schema["definitions"].as_object_mut().into_iter().flatten();
    for pattern in definitions.filter_map(|(_, it)| it.get_mut("pattern")) {
        let own = pattern.as_str().unwrap_or_default();
        *pattern = format!(r"{own}|\$\{{\{{\s*var\.").into();
    }
    schema["definitions"]["Job"]["properties"][FIELD] = variables.clone();
    schema["definitions"]["Declarations"] = json!({
        "type": "object",
        "properties": {FIELD: variables},
        "required": [FIELD],
        "additionalProperties": false,
    });
    let entry = json!({"anyOf": [
        {"$ref": "#/definitions/Job"},
        {"$ref": "#/definitions/Declarations"},
    ]});
    schema["anyOf"] = json!([entry, {"type": "array", "items": entry}, {"type": "null"}]);
    schema
}
