//! Validates the placeholders for DNS names.

use caprock_model::template::{Placeholder, placeholders};

use super::{Problem, problem};
use crate::spec::Spec;

pub(super) fn check(spec: &Spec) -> Result<(), Problem> {
    match spec.field_with(Placeholder::DnsName) {
        Some(field) if !spec.has_dns_names() => problem(
            field,
            "a batch job has a 'dns_name' only with 'named_ports': add one, or use 'address'",
        ),
        _ => Ok(()),
    }
}

impl Spec {
    fn field_with(&self, wanted: Placeholder<'_>) -> Option<&'static str> {
        let field_of = |spec: &Spec| {
            let mut templates = spec.templates();
            let found = templates.find(|it| placeholders(it.text).any(|it| it == wanted));
            found.map(|it| it.field)
        };
        let mut sidecars = self.sidecars.iter();
        let in_sidecar = sidecars.any(|it| field_of(&self.of_sidecar(it)).is_some());
        field_of(self).or(in_sidecar.then_some("sidecars"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn services_and_batch_jobs_with_named_ports_have_a_name() {
        let env = json!({"ME": {"template": "{{ dns_name }}"}});
        let sidecars = json!([{"name": "proxy", "command": "true", "env": env}]);
        for (field, value) in [("env", env), ("sidecars", sidecars)] {
            let mut job = json!({"name": "db", "user": "me", "command": "true", field: value});
            let spec: Spec = serde_json::from_value(job.clone()).unwrap();
            assert_eq!(crate::check(&spec).unwrap_err().field, field);
            job["named_ports"] = json!({"rpc": "auto"});
            let spec: Spec = serde_json::from_value(job.clone()).unwrap();
            crate::check(&spec).unwrap();
            job["service"] = json!({});
            let spec: Spec = serde_json::from_value(job).unwrap();
            crate::check(&spec).unwrap();
        }
    }
}
