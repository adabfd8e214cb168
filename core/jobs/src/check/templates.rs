//! Validates the placeholders of templates.

use caprock_model::template::{Error, Part, Placeholder, Size};

use super::{Problem, problem};
use crate::spec::{Spec, distance, placeholder_port};

const BRACES: &str = r#"for literal braces, write {{ "{{" }}"#;

pub(super) fn check(spec: &Spec) -> Result<(), Problem> {
    for template in spec.templates() {
        if template.field == "args" && template.secret_names().next().is_some() {
            let text = "other users of a machine can read the arguments of a process: pass the \
                        secret in 'secrets', 'env' or 'files'";
            return problem("args", text);
        }
        let Err(error) = check_one(spec, template.text) else {
            continue;
        };
        let remedy = match &error {
            Error::Unclosed(_) => format!(": {BRACES}"),
            Error::Unknown(name) => format!(": {}", suggest(spec, name)),
            Error::Filter(_) | Error::Filtered(_) => String::new(),
        };
        return problem(
            template.field,
            format!("'{}': {error}{remedy}", template.name),
        );
    }
    Ok(())
}

fn check_one(spec: &Spec, template: &str) -> Result<(), Error> {
    for part in caprock_model::template::parse(template)? {
        if let Part::Value(it @ (Placeholder::Port(port) | Placeholder::HostPort(port))) = part
            && placeholder_port(spec, port).is_none()
        {
            return Err(Error::Unknown(it.to_string()));
        }
    }
    Ok(())
}

fn suggest(spec: &Spec, unknown: &str) -> String {
    let unknown = unknown.split('|').next().unwrap_or(unknown).trim_end();
    let (kind, name) = unknown.split_once('.').unwrap_or((unknown, ""));
    if kind == "var" {
        return format!("write ${{{{ {unknown} }}}}, and declare it in 'variables'");
    }
    let unnamed = (0..spec.ports).map(|at| at.to_string());
    let ports: Vec<String> = unnamed.chain(spec.named_ports.keys().cloned()).collect();
    let known = ports
        .iter()
        .flat_map(|it| [Placeholder::Port(it), Placeholder::HostPort(it)]);
    let is_secret_name = caprock_model::secrets::check_name(name).is_ok();
    let secret = is_secret_name.then_some(Placeholder::Secret(name));
    let attribute = (kind != "attribute" && !name.is_empty()).then_some(name);
    let named = secret
        .into_iter()
        .chain(attribute.map(Placeholder::Attribute));
    let known = known.chain(Placeholder::SIMPLE).chain(named);
    let lower = unknown.to_lowercase();
    let close = known.map(|it| (distance(&it.to_string().to_lowercase(), &lower), it));
    match close.min_by_key(|it| it.0).filter(|it| it.0 <= 2) {
        Some((_, placeholder)) => format!("did you mean '{placeholder}'?"),
        None if lower == "memory" => "did you mean 'mem'?".to_owned(),
        None if Size::RESOURCES.iter().any(|it| unknown.starts_with(it)) => {
            "a size can only be multiplied by a positive number, as in {{ mem * 0.75 }}".to_owned()
        }
        None if matches!(kind, "port" | "host_port") => {
            "add the port to 'named_ports', or use one that the job has".to_owned()
        }
        None => format!(
            "there are port.NAME, host_port.NAME, address, host_address, dns_name, dns_domain, \
             index, count, value, cpus, mem, disk, gpus, attribute.NAME, gang.hosts, gang.ports, \
             gang.peers, sandbox and secret.NAME; {BRACES}"
        ),
    }
}
