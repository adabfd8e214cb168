//! The runner's part of filling in templates. [`caprock_template`] describes how the rest travels
//! to the agent.

use std::collections::BTreeSet;

use caprock_proto::mesos::v1::environment::Variable;
use caprock_proto::mesos::v1::{Secret, secret};
use caprock_template::{Filled, INPUT, Placeholder, REFERENCE};

use super::{AssignedPorts, container, port_position};
use crate::job::Index;
use crate::spec::Spec;

/// Finds the port of a placeholder by its name or its position.
pub(crate) fn placeholder_port(spec: &Spec, port: &str) -> Option<usize> {
    port_position(spec, port).or_else(|| port_position(spec, &format!("PORT{port}")))
}

/// Fills in the ports and the index.
pub(super) fn fill(spec: &Spec, template: &str, index: Index, ports: &AssignedPorts) -> Filled {
    let port = |name: &str| ports.get(placeholder_port(spec, name)?);
    let filled = caprock_template::fill(template, |placeholder| match placeholder {
        Placeholder::Port(name) => Some(container::inner_port(spec, port(name)?).to_string()),
        Placeholder::HostPort(name) => Some(port(name)?.1.to_string()),
        Placeholder::Index => Some(index.to_string()),
        Placeholder::Address
        | Placeholder::HostAddress
        | Placeholder::Sandbox
        | Placeholder::Secret(_) => None,
    });
    // Submitted templates are valid. The agent would report any other.
    filled.unwrap_or_else(|_| Filled::Template(template.to_owned()))
}

/// Wraps a template that the agent has to complete.
pub(super) fn reference(template: String) -> Secret {
    let (name, key) = (REFERENCE.to_owned(), Some(template));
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
