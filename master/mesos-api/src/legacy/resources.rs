//! Resources as plain JSON objects: numbers for scalars, text for ranges and sets
//! (Mesos: src/common/http.cpp, `json(JSON::ObjectWriter*, const Resources&)`).

use caprock_model::{Amount, Quantities, Resource, Resources};
use caprock_proto::MesosMessage;
use serde_json::Value;

use crate::reads::json::Object;

/// The resources that are listed even when their amount is zero.
const ALWAYS: [&str; 4] = ["cpus", "gpus", "mem", "disk"];

/// Writes the fields of a resources object.
pub fn write(object: &mut Object<'_>, resources: &Resources) {
    let plain = resources.non_revocable();
    for name in ALWAYS {
        if !plain.names().iter().any(|present| present.as_str() == name) {
            object.field(name, 0.0);
        }
    }
    add(object, &plain, "");
    add(object, &resources.revocable(), "_revocable");
}

fn add(object: &mut Object<'_>, resources: &Resources, suffix: &str) {
    for name in resources.names() {
        let name = name.as_str();
        let field = format!("{name}{suffix}");
        match resources
            .iter()
            .find(|r| r.name().as_str() == name)
            .map(Resource::amount)
        {
            Some(Amount::Ranges(_)) => object.field(&field, ranges(resources, name)),
            Some(Amount::Set(_)) => object.field(&field, set(resources, name)),
            _ => object.field(&field, resources.scalar(name).to_f64()),
        }
    }
}

fn ranges(resources: &Resources, name: &str) -> String {
    let all = resources.ranges(name);
    let pairs: Vec<String> = all
        .iter()
        .map(|(begin, end)| format!("{begin}-{end}"))
        .collect();
    format!("[{}]", pairs.join(", "))
}

fn set(resources: &Resources, name: &str) -> String {
    let mut items: Vec<String> = Vec::new();
    for resource in resources
        .iter()
        .filter(|resource| resource.name().as_str() == name)
    {
        if let Amount::Set(set) = resource.amount() {
            items.extend(set.iter().map(str::to_owned));
        }
    }
    format!("{{{}}}", items.join(", "))
}

/// Returns the non-zero amounts by name.
pub fn quantities(quantities: &Quantities) -> Value {
    let fields = quantities
        .iter()
        .map(|(name, amount)| (name.to_string(), amount.to_f64().into()));
    Value::Object(fields.collect())
}

/// Converts API messages to their JSON form.
pub fn messages<M: MesosMessage>(list: &[M]) -> Value {
    Value::Array(list.iter().map(message).collect())
}

/// Converts one API message to its JSON form.
pub fn message<M: MesosMessage>(message: &M) -> Value {
    // Only an infinite double can fail, because it has no JSON form.
    serde_json::from_str(&message.to_json()).unwrap_or(Value::Null)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reads::json;

    fn written(resources: &Resources) -> Value {
        let text = json::object(|object| write(object, resources));
        serde_json::from_slice(&text).unwrap()
    }

    #[test]
    fn scalars_ranges_and_sets_are_written() {
        let resources =
            Resources::parse("cpus:2;mem:512;ports:[1-2,5-9];disks:{a,b}", "*").unwrap();
        let expected = serde_json::json!({
            "cpus": 2.0, "gpus": 0.0, "mem": 512.0, "disk": 0.0,
            "ports": "[1-2, 5-9]", "disks": "{a, b}",
        });
        assert_eq!(written(&resources), expected);
    }

    #[test]
    fn empty_resources_are_written_as_four_zeros() {
        assert_eq!(written(&Resources::default())["gpus"], 0.0);
        assert_eq!(quantities(&Quantities::default()), serde_json::json!({}));
    }
}
