//! Finds placeholders that stand where nothing fills them in, and would reach a task as text.
//!
//! They cause warnings, because the same text can be meant for another program's templates.
//! [`super::unfilled`] rejects those that cannot be.

use std::collections::BTreeMap;

use caprock_model::template::{
    ATTRIBUTE_PREFIX, DNS_DOMAIN_VARIABLE, DNS_NAME_VARIABLE, GangList, Part, Placeholder,
    SIZE_PREFIX, braced, placeholder_in,
};
use serde_json::Value;

use super::Problem;
use crate::spec::schema::field_names;
use crate::spec::{Spec, Variable, placeholder_port, port_position, port_variable};

pub(super) fn warnings(spec: &Spec) -> Vec<Problem> {
    let mut found = Vec::new();
    // Most jobs have no braces, and a submission can have thousands of jobs.
    let json = serde_json::to_string(spec).unwrap_or_default();
    if json.contains("{{") || json.contains("${var.") {
        let job = serde_json::json!(spec);
        // The environment of a script is whatever its submitter's shell had.
        for &field in field_names::<Spec>().iter().filter(|it| **it != "slurm") {
            let mut warn = |text| found.push(Problem { field, text });
            visit(spec, &mut vec![field], &job[field], &mut warn);
        }
        found.extend(unencoded_passwords(spec));
    }
    found.extend(unexpanded_variables(spec, &spec.env, &spec.args));
    for sidecar in &spec.sidecars {
        found.extend(unexpanded_variables(spec, &sidecar.env, &sidecar.args));
    }
    found
}

/// Searches a value and the keys of its maps. `path` has the keys from the job down to the value.
fn visit<'a>(spec: &Spec, path: &mut Vec<&'a str>, value: &'a Value, warn: &mut dyn FnMut(String)) {
    match value {
        Value::Array(items) => items.iter().for_each(|it| visit(spec, path, it, warn)),
        Value::Object(entries) => {
            for (key, entry) in entries {
                if let Some((text, _)) = leftover(spec, key, false) {
                    warn(format!(
                        "'{text}' is not filled in, because it is in the name '{key}'"
                    ));
                }
                path.push(key);
                visit(spec, path, entry, warn);
                path.pop();
            }
        }
        Value::String(text) => {
            let own = path.strip_prefix(&["sidecars"]).unwrap_or(&path[..]);
            let place = || match &path[1..] {
                [] => String::new(),
                inner => format!(" in '{}'", inner.join(".")),
            };
            if matches!(own, ["env" | "files", _, "template"] | ["args", "template"]) {
                if let Some(placeholder) = after_dollars(text).find_map(placeholder_in) {
                    warn(format!(
                        "the '$' before '{{{{ {placeholder} }}}}'{} stays text: remove it, or \
                         write {{{{ \"$\" }}}} if you mean it",
                        place()
                    ));
                }
                return;
            }
            if let Some((text, remedy)) = stays_text(spec, own, text) {
                let place = place();
                warn(format!(
                    "the placeholder '{text}'{place} stays text: {remedy}"
                ));
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Returns the first placeholder in a text that is no template, with a remedy.
pub(super) fn stays_text(spec: &Spec, path: &[&str], text: &str) -> Option<(String, String)> {
    let is_file = matches!(path, ["files", ..]);
    let found = leftover(spec, text, is_file).map(|(text, it)| (text, remedy(path, it)));
    found.or_else(|| near_miss(path, text, is_file))
}

/// Returns the first placeholder in a text as it is written, and its meaning unless it is a
/// variable.
fn leftover<'a>(
    spec: &Spec,
    text: &'a str,
    is_file: bool,
) -> Option<(String, Option<Placeholder<'a>>)> {
    let is_variable = |inside: &str| inside.trim_start().starts_with("var.");
    let is_foreign = |inside: &str| match placeholder_in(inside) {
        Some(Placeholder::Value) => spec.values.is_empty(),
        found => found.is_none() && !is_variable(inside),
    };
    let is_foreign_template = text.contains("{%") || braced(text).any(is_foreign);
    // A job may carry a job file, which has variables of its own.
    let declares_variables = text.lines().any(|it| it.trim_end().ends_with("variables:"));
    let in_braces = braced(text).find(|inside| match placeholder_in(inside) {
        Some(Placeholder::Secret(_)) => !declares_variables,
        Some(Placeholder::Port(name) | Placeholder::HostPort(name))
            if placeholder_port(spec, name).is_some() =>
        {
            true
        }
        Some(Placeholder::Value) if spec.values.is_empty() => false,
        // Other programs also have values with names such as `index`.
        Some(_) => !is_foreign_template && !declares_variables,
        None => is_variable(inside) && !declares_variables,
    });
    if let Some(inside) = in_braces {
        let shown: String = inside.trim().chars().take(60).collect();
        return Some((format!("{{{{ {shown} }}}}"), placeholder_in(inside)));
    }
    // This is the syntax of Nomad, but in a file it may be meant for Terraform.
    let (_, rest) = text.split_once("${var.").filter(|_| !is_file)?;
    let name: String = rest.split_once('}')?.0.chars().take(60).collect();
    Some((format!("${{var.{name}}}"), None))
}

/// Returns what stands between each `${{` and its `}}`.
fn after_dollars(text: &str) -> impl Iterator<Item = &str> {
    let opened = text.split("${{").skip(1);
    opened.filter_map(|rest| Some(rest.split_once("}}")?.0))
}

/// Returns the kind of a placeholder in the singular and in lower case, and its name.
fn kind_and_name(inside: &str) -> Option<(String, &str)> {
    let (kind, name) = inside.split('|').next()?.trim().split_once('.')?;
    let kind = kind.to_ascii_lowercase().trim_end_matches('s').to_owned();
    Some((kind, name))
}

/// Returns the placeholder that a spelling such as `secrets.db` stands for.
pub(super) fn with_usual_spelling(inside: &str) -> Option<Placeholder<'_>> {
    let (kind, name) = kind_and_name(inside)?;
    match kind.as_str() {
        "secret" => Some(Placeholder::Secret(name)),
        "port" => Some(Placeholder::Port(name)),
        "host_port" => Some(Placeholder::HostPort(name)),
        _ => None,
    }
}

/// Returns the first placeholder that is written as for another system, with a remedy.
fn near_miss(path: &[&str], text: &str, is_file: bool) -> Option<(String, String)> {
    let correct = |inside: &str| {
        // `leftover` has decided about the right spellings.
        if inside.trim_start().starts_with("var.") || placeholder_in(inside).is_some() {
            return None;
        }
        if matches!(kind_and_name(inside)?.0.as_str(), "var" | "variable") {
            return Some(remedy(path, None));
        }
        let meant = with_usual_spelling(inside)?;
        let remedy = remedy(path, Some(meant));
        Some(format!("it is spelled {{{{ {meant} }}}}; {remedy}"))
    };
    // A file may be a workflow of GitHub, or another program's template.
    if text.contains("{%") || is_file && braced(text).any(|it| correct(it).is_none()) {
        return None;
    }
    let is_expression = |inside: &&str| {
        inside.trim_start().starts_with(char::is_alphabetic) && !text.contains("variables:")
    };
    let misspelled = braced(text).find_map(|inside| Some((inside, correct(inside)?)));
    let (inside, remedy) = match misspelled {
        Some(found) => found,
        None => (after_dollars(text).find(is_expression)?, remedy(path, None)),
    };
    Some((format!("{{{{ {:.60} }}}}", inside.trim()), remedy))
}

fn remedy(path: &[&str], placeholder: Option<Placeholder<'_>>) -> String {
    let Some(placeholder) = placeholder else {
        return "a variable is written ${{ var.NAME }}, and works only in a job file that declares \
                it in 'variables'"
            .to_owned();
    };
    match (path, placeholder) {
        (["env", _] | ["files", _] | ["files", _, "text"], _) => {
            "to fill it in, write the entry as {template: TEXT}".to_owned()
        }
        (["command"] | [.., "health", "command"], Placeholder::Secret(_)) => {
            "pass the secret as an environment variable with 'secrets'".to_owned()
        }
        (["args"], _) => "to fill it in, write the argument as {template: TEXT}".to_owned(),
        (["command"] | [.., "health", "command"], Placeholder::Port(name)) => {
            let variable = match name.parse::<u32>() {
                Ok(position) => format!("PORT{position}"),
                Err(_) => port_variable(name),
            };
            format!("a command is no template, so write ${variable}")
        }
        (["command"] | [.., "health", "command"], _) => {
            "set a variable in 'env' to {template: TEXT}, and use that variable".to_owned()
        }
        (["output"], Placeholder::Index) => "write %a for the task's index".to_owned(),
        _ => "only the entries of 'env', 'files' and 'args' can be templates".to_owned(),
    }
}

/// Finds a secret as the password of a URL, which a character such as `/` would end.
fn unencoded_passwords(spec: &Spec) -> Vec<Problem> {
    let mut found = Vec::new();
    for template in spec.all_templates() {
        let parts = caprock_model::template::parse(template.text).unwrap_or_default();
        let (mut is_in_url, mut secret) = (false, None);
        for part in parts {
            match part {
                Part::Text(text) => {
                    if let Some(name) = secret.take().filter(|_| text.starts_with('@')) {
                        let text = format!(
                            "the secret '{name}' is a part of a URL in '{}', which breaks if it \
                             contains a character such as '/': write {{{{ secret.{name} | url }}}}",
                            template.name
                        );
                        let field = template.field;
                        found.push(Problem { field, text });
                    }
                    let (starts_url, rest) = match text.rsplit_once("://") {
                        Some((_, rest)) => (true, rest),
                        None => (false, text),
                    };
                    let ends_user = rest.contains(|c: char| c.is_whitespace() || "/@".contains(c));
                    is_in_url = (is_in_url || starts_url) && !ends_user;
                }
                Part::Value(Placeholder::Secret(name)) if is_in_url => secret = Some(name),
                Part::Value(_) | Part::Encoded(..) => {}
            }
        }
    }
    found
}

/// Returns the placeholder with the value of a variable that Caprock sets, if there is one.
fn placeholder_for(variable: &str) -> Option<String> {
    if let Some(name) = variable.strip_prefix(ATTRIBUTE_PREFIX) {
        return Some(Placeholder::Attribute(&name.to_lowercase()).to_string());
    }
    if let Some(name) = variable.strip_prefix(SIZE_PREFIX) {
        return placeholder_in(&name.to_lowercase()).map(|it| it.to_string());
    }
    let placeholder = match variable {
        "CAPROCK_JOB_INDEX" => Placeholder::Index,
        "CAPROCK_JOB_VALUE" => Placeholder::Value,
        "CAPROCK_JOB_COUNT" => Placeholder::Count,
        "MESOS_SANDBOX" => Placeholder::Sandbox,
        DNS_NAME_VARIABLE => Placeholder::DnsName,
        DNS_DOMAIN_VARIABLE => Placeholder::DnsDomain,
        _ => {
            let list = GangList::ALL
                .into_iter()
                .find(|it| it.variable() == variable);
            Placeholder::Gang(list?, None)
        }
    };
    Some(placeholder.to_string())
}

/// Finds a variable that Caprock sets in `env` or `args`, which no shell expands.
fn unexpanded_variables(
    spec: &Spec,
    env: &BTreeMap<String, Variable>,
    args: &[Variable],
) -> Vec<Problem> {
    let is_shell_flag = |it: &Variable| matches!(it.text(), "-c" | "-ec" | "-euc" | "-lc" | "-xc");
    let args = if args.iter().any(is_shell_flag) {
        &[]
    } else {
        args
    };
    let values = env
        .iter()
        .map(|(name, it)| ("env", format!("'{name}': "), it));
    let values = values.chain(args.iter().map(|it| ("args", String::new(), it)));
    let port_of = |variable: &str| {
        let mut names = spec.named_ports.keys();
        let named = names.find(|name| port_variable(name) == variable).cloned();
        let position = variable.strip_prefix("PORT");
        let position = position.filter(|_| port_position(spec, variable).is_some());
        named.or(position.map(str::to_owned))
    };
    let problem = |(field, entry, value): (&'static str, String, &Variable)| {
        let (variable, placeholder) = value.text().split('$').skip(1).find_map(|rest| {
            let rest = rest.trim_start_matches(['{', '(']);
            let variable = rest
                .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
                .next()?;
            match port_of(variable) {
                Some(port) => Some((variable, Some(Placeholder::Port(&port).to_string()))),
                None if variable.starts_with("CAPROCK_") || variable == "MESOS_SANDBOX" => {
                    Some((variable, placeholder_for(variable)))
                }
                None => None,
            }
        })?;
        let remedy = match placeholder {
            Some(it) => format!("write the entry as {{template: TEXT}}, with {{{{ {it} }}}}"),
            None => "use it in 'command' instead".to_owned(),
        };
        let text =
            format!("{entry}${variable} stays text, because no shell expands it here: {remedy}");
        Some(Problem { field, text })
    };
    values.filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn said(fields: &Value) -> String {
        let mut job = json!({"name": "a", "command": "b", "named_ports": {"http": "auto"}});
        for (name, value) in fields.as_object().unwrap() {
            job[name] = value.clone();
        }
        let found = warnings(&crate::read(job).unwrap().0);
        Vec::from_iter(found.iter().map(ToString::to_string)).join("\n")
    }

    #[test]
    fn placeholder_that_stays_text_gets_a_remedy() {
        let url = json!({"template": "pg://{{ secret.user | url }}:{{ secret.key }}@db/a"});
        for (fields, expected) in [
            (json!({"command": "b {{ port.http }}"}), "write $PORT_HTTP"),
            (json!({"command": "b {{index}}"}), "set a variable in 'env'"),
            (json!({"args": ["{{ port.0 }}"]}), "argument as {template"),
            (json!({"command": "b {{ secret.a }}"}), "with 'secrets'"),
            (
                json!({"env": {"template": "{{ address }}"}}),
                "in 'template'",
            ),
            (
                json!({"files": {"a": "{{ $a }} {{ secret.a | json }}"}}),
                "entry as {template",
            ),
            (
                json!({"files": {"a": {"text": "{{ index }}", "mode": "755"}}}),
                "entry as",
            ),
            (json!({"files": {"{{ index }}.conf": ""}}), "in the name"),
            (
                json!({"labels": {"a": "{{ index }}"}}),
                "only the entries of",
            ),
            (
                json!({"service": {"health": {"command": "c {{ port.http }}"}}}),
                "$PORT_HTTP",
            ),
            (
                json!({"sidecars": {"name": "s", "env": {"A": "{{ index }}"}}}),
                "in 'env.A'",
            ),
            (
                json!({"command": "b ${{ var.tag }}"}),
                "declares it in 'variables'",
            ),
            (
                json!({"labels": {"a": "{{ var.tag }}"}}),
                "is written ${{ var.NAME }}",
            ),
            (json!({"env": {"A": "${var.tag}"}}), "'${var.tag}'"),
            (
                json!({"env": {"A": "localhost:${PORT_HTTP}"}}),
                "{{ port.http }}",
            ),
            (json!({"args": ["--port=$(PORT0)"]}), "{{ port.0 }}"),
            (json!({"env": {"A": "$CAPROCK_JOB_INDEX"}}), "{{ index }}"),
            (
                json!({"env": {"A": "${CAPROCK_GANG_HOSTS%%,*}"}}),
                "{{ gang.hosts }}",
            ),
            (json!({"args": ["-Xmx${CAPROCK_TASK_MEM}m"]}), "{{ mem }}"),
            (
                json!({"env": {"A": "$CAPROCK_ATTRIBUTE_RACK"}}),
                "{{ attribute.rack }}",
            ),
            (json!({"env": {"A": "$CAPROCK_JOB_ID"}}), "in 'command'"),
            (json!({"env": {"A": "$MESOS_SANDBOX/x"}}), "'A': $MESOS_"),
            (
                json!({"env": {"A": "{{ mem * 0.5 }}"}}),
                "entry as {template",
            ),
            (
                json!({"env": {"A": "${{ ports.http }}"}}),
                "spelled {{ port.http }}",
            ),
            (
                json!({"files": {"a": "p={{ Secret.db }}"}}),
                "spelled {{ secret.db }}",
            ),
            (json!({"command": "b {{ ports.http }}"}), "write $PORT_HTTP"),
            (json!({"args": ["{{ vars.tag }}"]}), "${{ var.NAME }}"),
            (
                json!({"env": {"A": "${{ github.sha }}"}}),
                "${{ var.NAME }}",
            ),
            (
                json!({"env": {"A": {"template": "${{ secret.db }}"}}}),
                "the '$' before",
            ),
            (json!({"env": {"A": url}}), "write {{ secret.key | url }}"),
        ] {
            let text = said(&fields);
            assert!(
                text.contains(expected) && !text.contains('\n'),
                "{fields}: {text}"
            );
        }
    }

    #[test]
    fn templates_and_the_text_of_other_programs_cause_no_warning() {
        for text in [
            "{{ $labels.instance }} is at {{ $value | humanize }}",
            "{{ range .Ports }}{{ index . 0 }}{{ end }}",
            "{% for port in ports %}{{ port.name }} {{ index }}{% endfor %}",
            "{{ user }} lives at {{ address }}",
            "${{ github.sha }} ${{ secrets.TOKEN }} ${{ vars.A }}",
            "echo ${A:-${B}} $PORT_HTTP {a,{b,c}} ${var.region}",
            r#"{"a":{"b":{"index":1}}}"#,
            "variables:\n  a: 1\nname: ${{ var.a }}\nenv: {A: {template: '{{ secret.a }}'}}",
        ] {
            assert_eq!(said(&json!({"files": {"a": text}})), "", "{text}");
        }
        let template = json!({"template": "//{{ secret.a | url }}@b {{ port.http }}"});
        let containers = json!({"name": "a", "env": {"A": template}, "files": {"a": template},
            "args": ["sh", "-c", "b $PORT_HTTP", {"template": "{{ index }}"}]});
        assert_eq!(said(&containers), "");
        assert_eq!(said(&json!({"sidecars": containers})), "");
    }
}
