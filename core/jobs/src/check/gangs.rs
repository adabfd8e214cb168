//! Validates what the tasks of a gang need to find each other.

use caprock_model::template::{GangList, Placeholder};

use super::{Problem, problem};
use crate::spec::Spec;

pub(super) fn check(spec: &Spec) -> Result<(), Problem> {
    for (template, placeholder) in spec.placeholders() {
        let Placeholder::Gang(list, index) = placeholder else {
            continue;
        };
        let obstacle = if !spec.gang {
            "applies to gangs: add 'gang: true'"
        } else if list != GangList::Hosts && spec.port_count() == 0 {
            "needs a port: add 'ports: 1'"
        } else if index.is_some_and(|it| it >= spec.count) {
            "names no task: indexes start at 0, and are less than 'count'"
        } else {
            continue;
        };
        let text = format!("'{}': '{placeholder}' {obstacle}", template.name);
        return problem(template.field, text);
    }
    Ok(())
}

pub(super) fn warnings(spec: &Spec) -> Vec<Problem> {
    // An agent takes `default` for its bridge.
    let is_on_bridge = matches!(spec.own_network(), Some("bridge" | "default"));
    let warning = (spec.gang && spec.count > 1 && is_on_bridge).then(|| Problem {
        field: "network",
        text: "on the bridge, the tasks of a gang cannot connect to each other's own addresses or \
               to unmapped ports, as PyTorch and MPI do: remove 'network'"
            .to_owned(),
    });
    Vec::from_iter(warning)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn gang(template: &str, fields: &Value) -> Spec {
        let sidecar = json!({"name": "s", "command": "x", "env": {"A": {"template": template}}});
        let mut job = json!({"name": "a", "user": "me", "command": "x", "gang": true, "count": 2,
            "ports": 1, "sidecars": [sidecar]});
        for (name, value) in fields.as_object().unwrap() {
            job[name] = value.clone();
        }
        serde_json::from_value(job).unwrap()
    }

    #[test]
    fn placeholder_without_a_value_is_rejected() {
        crate::check(&gang("{{ gang.peers.1 }}", &json!({}))).unwrap();
        crate::check(&gang("{{ gang.hosts }}", &json!({"ports": 0}))).unwrap();
        for (template, fields, expected) in [
            ("{{ gang.hosts }}", json!({"gang": false}), "'gang: true'"),
            ("{{ gang.peers | json }}", json!({"ports": 0}), "a port"),
            ("{{ gang.ports.2 }}", json!({}), "names no task"),
            ("{{ gang.peers }}", json!({"count": 500}), "500 tasks"),
        ] {
            let problem = crate::check(&gang(template, &fields)).unwrap_err();
            assert!(problem.text.contains(expected), "{template}: {problem}");
        }
    }

    #[test]
    fn only_a_gang_on_the_bridge_gets_a_warning() {
        for (fields, expected) in [
            (json!({"network": "bridge"}), 1),
            (json!({"network": "bridge", "gang": false}), 0),
            (json!({"network": "host"}), 0),
        ] {
            let found = crate::warnings(&gang("", &fields));
            assert_eq!(found.len(), expected, "{fields}");
        }
    }
}
