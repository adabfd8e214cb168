//! Rejects placeholders that nothing fills in, where their text has no use: in the names and paths
//! that Caprock itself reads, and a secret's in `env` or `args`. Elsewhere they cause a warning.

use caprock_model::template::{Placeholder, braced, placeholder_in};

use super::placeholders::{stays_text, with_usual_spelling};
use super::{Problem, problem};
use crate::spec::{Spec, Variable};

pub(super) fn check(spec: &Spec) -> Result<(), Problem> {
    for (name, value) in &spec.env {
        if let Some(secret) = unfilled_secret(value) {
            let text = format!(
                "'{name}': the secret '{secret:.60}' is filled in only in a template: write \
                 {{template: '{{{{ secret.{secret:.60} }}}}'}}, or pass it with 'secrets' or \
                 --secret-env"
            );
            return problem("env", text);
        }
    }
    if let Some(secret) = spec.args.iter().find_map(unfilled_secret) {
        let text = format!(
            "the secret '{secret:.60}' is not filled in, because other users of a machine can \
             read the arguments of a process: pass it as an environment variable with 'secrets'"
        );
        return problem("args", text);
    }
    for (field, text) in names_and_paths(spec).filter(|it| it.1.contains('{')) {
        if let Some((placeholder, remedy)) = stays_text(spec, &[field], text) {
            let text = format!("the placeholder '{placeholder}' is not filled in: {remedy}");
            return problem(field, text);
        }
    }
    Ok(())
}

/// Returns the first secret that a value names without being a template.
fn unfilled_secret(value: &Variable) -> Option<&str> {
    let Variable::Text(text) = value else {
        return None;
    };
    braced(text).find_map(|inside| {
        match placeholder_in(inside).or_else(|| with_usual_spelling(inside))? {
            Placeholder::Secret(name) => Some(name),
            _ => None,
        }
    })
}

/// Returns the texts that no task reads, if their own checks allow braces, with their fields.
fn names_and_paths(spec: &Spec) -> impl Iterator<Item = (&'static str, &String)> {
    let mut texts = vec![
        ("user", Some(&spec.user)),
        ("image", spec.image.as_ref()),
        ("work_dir", spec.work_dir.as_ref()),
        ("output", spec.output.as_ref()),
        ("role", spec.role.as_ref()),
        ("network", spec.network.as_ref()),
        ("spread", spec.spread.as_ref()),
    ];
    for fetch in &spec.fetch {
        texts.push(("fetch", Some(&fetch.uri)));
        texts.push(("fetch", fetch.destination.as_ref()));
    }
    for volume in &spec.volumes {
        texts.push(("volumes", Some(&volume.path)));
        texts.push(("volumes", volume.host_path.as_ref()));
    }
    for route in spec.routes() {
        texts.push(("service.routes", route.path.as_ref()));
    }
    let health = spec.service.as_ref().and_then(|it| it.health.as_ref());
    texts.push((
        "service.health.http",
        health.and_then(|it| it.http.as_ref()),
    ));
    texts
        .into_iter()
        .filter_map(|(field, text)| Some((field, text?)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    fn checked(fields: &Value) -> Result<(), String> {
        let mut job = json!({"name": "a", "image": "b", "user": "c"});
        for (name, value) in fields.as_object().unwrap() {
            job[name] = value.clone();
        }
        crate::check(&crate::read(job).unwrap().0).map_err(|it| it.to_string())
    }

    #[test]
    fn secret_outside_a_template_is_rejected_in_every_spelling() {
        for text in [
            "{{ secret.db }}",
            "pg://{{ index }}:{{secret.db|url}}@host",
            "${{ secret.db }}",
            "${{ secrets.db }}",
            "{{ Secret.db }}",
        ] {
            let template = "{template: '{{ secret.db }}'}";
            let sidecar = json!({"name": "s", "command": "x", "env": {"A": text}});
            for (fields, remedy) in [
                (json!({"env": {"A": text}}), template),
                (json!({ "sidecars": sidecar }), template),
                (json!({"args": [text]}), "with 'secrets'"),
            ] {
                let error = checked(&fields).unwrap_err();
                assert!(error.contains(remedy), "{error}");
            }
        }
    }

    #[test]
    fn placeholder_in_a_name_or_a_path_is_rejected() {
        let volume = json!({"host_path": "/srv/{{ index }}", "path": "/a"});
        for (fields, remedy) in [
            (json!({"image": "a:${{ github.sha }}"}), "${{ var.NAME }}"),
            (json!({"image": "a:${var.tag}"}), "${{ var.NAME }}"),
            (json!({"output": "{{ index }}.log"}), "write %a"),
            (json!({"work_dir": "/a/{{ index }}"}), "can be templates"),
            (json!({"fetch": "/a/{{ index }}.csv"}), "can be templates"),
            (json!({ "volumes": volume }), "can be templates"),
        ] {
            let error = checked(&fields).unwrap_err();
            assert!(error.contains(remedy), "{error}");
        }
    }

    #[test]
    fn text_for_another_program_is_accepted() {
        for fields in [
            json!({"env": {"A": {"template": r#"{{ "{{ secret.db }}" }}"#}}}),
            json!({"env": {"A": "{{ index }} {{ .secret.db }}"}}),
            json!({"files": {"a": "{{ secret.db }}"}}),
            json!({"command": "x", "work_dir": "/a/{{cookiecutter.name}}"}),
        ] {
            assert_eq!(checked(&fields), Ok(()));
        }
    }
}
