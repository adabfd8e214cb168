//! The runner's part of filling in templates. [`caprock_model::template`] describes how the rest
//! travels to the agent.

use std::collections::BTreeSet;

use caprock_jobs::Index;
use caprock_jobs::spec::{self, Spec, placeholder_port};
use caprock_model::template::{ARGUMENT, FILE_MODE, Filled, INPUT, Placeholder, REFERENCE};
use caprock_proto::mesos::v1::environment::Variable;
use caprock_proto::mesos::v1::{Secret, secret};

use super::{AssignedPorts, container};

/// Fills in the ports and the index.
pub(super) fn fill(spec: &Spec, template: &str, index: Index, ports: &AssignedPorts) -> Filled {
    let port = |name: &str| ports.get(placeholder_port(spec, name)?);
    let filled = caprock_model::template::fill(template, |placeholder| match placeholder {
        Placeholder::Port(name) => Some(container::inner_port(spec, port(name)?).to_string()),
        Placeholder::HostPort(name) => Some(port(name)?.1.to_string()),
        Placeholder::Index => Some(index.to_string()),
        Placeholder::Address
        | Placeholder::HostAddress
        | Placeholder::DnsName
        | Placeholder::DnsDomain
        | Placeholder::Sandbox
        | Placeholder::Secret(_) => None,
    });
    // Submitted templates are valid. The agent would report any other.
    filled.unwrap_or_else(|_| Filled::Template(template.to_owned()))
}

/// Wraps a template that the agent has to complete.
pub(super) fn reference(template: String) -> Secret {
    keyed(REFERENCE, template)
}

/// Returns the arguments, and the variables that carry those that the agent has to complete.
pub(super) fn arguments(
    spec: &Spec,
    index: Index,
    ports: &AssignedPorts,
) -> (Vec<String>, Vec<Variable>) {
    let (mut arguments, mut variables) = (Vec::new(), Vec::new());
    for (at, argument) in spec.args.iter().enumerate() {
        let filled = match argument {
            spec::Variable::Text(text) => Filled::Text(text.clone()),
            spec::Variable::Template(text) => fill(spec, text, index, ports),
        };
        arguments.push(match filled {
            Filled::Text(text) => text,
            Filled::Template(rest) => {
                variables.push(carrier(ARGUMENT, &at.to_string(), rest.clone()));
                rest
            }
        });
    }
    (arguments, variables)
}

/// Returns the variables that carry the modes of a container's files.
pub(super) fn file_modes(spec: &Spec) -> impl Iterator<Item = Variable> {
    let files = spec.files.iter();
    files.filter_map(|(path, file)| Some(carrier(FILE_MODE, path, file.mode?.into())))
}

fn carrier(kind: &str, subject: &str, setting: String) -> Variable {
    container::secret_variable(format!("{kind}={subject}"), keyed(kind, setting))
}

fn keyed(name: &str, key: String) -> Secret {
    let (name, key) = (name.to_owned(), Some(key));
    Secret {
        r#type: Some(secret::Type::Reference as i32),
        reference: Some(secret::Reference { name, key }),
        value: None,
    }
}

/// Returns the variables that carry the secrets of a container's templates.
pub(super) fn inputs(spec: &Spec) -> impl Iterator<Item = Variable> {
    let names = spec.templates().flat_map(|it| it.secret_names());
    let names: BTreeSet<&str> = names.collect();
    names.into_iter().map(|name| {
        container::secret_variable(format!("{INPUT}{name}"), container::reference(spec, name))
    })
}
