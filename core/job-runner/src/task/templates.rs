//! The runner's part of filling in templates. [`caprock_model::job_task`] describes how the rest
//! travels to the agent.

use std::collections::BTreeSet;

use caprock_jobs::Index;
use caprock_jobs::spec::{self, Spec, placeholder_port};
use caprock_model::job_task::Setting;
use caprock_model::template::{Filled, Placeholder};
use caprock_proto::mesos::v1::environment::Variable;

use super::{AssignedPorts, Site, container, site};

/// What distinguishes a task from the others of its job.
#[derive(Clone, Copy)]
pub(super) struct Values<'a> {
    pub index: Index,
    pub ports: &'a AssignedPorts,
    pub site: Site<'a>,
}

/// Fills in all values that do not depend on the container or on a secret.
pub(super) fn fill(spec: &Spec, template: &str, values: Values<'_>) -> Filled {
    let Values { index, ports, site } = values;
    let port = |name: &str| ports.get(placeholder_port(spec, name)?);
    let filled = caprock_model::template::fill(template, |placeholder| match placeholder {
        Placeholder::Port(name) => Some(container::inner_port(spec, port(name)?).to_string()),
        Placeholder::HostPort(name) => Some(port(name)?.1.to_string()),
        Placeholder::Index => Some(index.to_string()),
        Placeholder::Value => spec.value_of(index.0).map(str::to_owned),
        Placeholder::Count => Some(spec.count.to_string()),
        Placeholder::Size(size) => Some(site::size(spec, size)),
        Placeholder::Attribute(name) => site.attribute(name),
        Placeholder::Gang(list, None) => Some(site.gang?.list(list).join(",")),
        Placeholder::Gang(list, Some(at)) => site.gang?.list(list).get(at as usize).cloned(),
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

/// Returns the arguments, and the variables that carry those that the agent has to complete.
pub(super) fn arguments(spec: &Spec, values: Values<'_>) -> (Vec<String>, Vec<Variable>) {
    let (mut arguments, mut variables) = (Vec::new(), Vec::new());
    for (position, argument) in spec.args.iter().enumerate() {
        let filled = match argument {
            spec::Variable::Text(text) => Filled::Text(text.clone()),
            spec::Variable::Template(text) => fill(spec, text, values),
        };
        arguments.push(match filled {
            Filled::Text(text) => text,
            Filled::Template(rest) => {
                let template = &rest;
                variables.push(Setting::Argument { position, template }.encode());
                rest
            }
        });
    }
    (arguments, variables)
}

/// Returns the variables that carry the modes of a container's files.
pub(super) fn file_modes(spec: &Spec) -> impl Iterator<Item = Variable> {
    let files = spec.files.iter();
    files.filter_map(|(path, file)| {
        let mode = file.mode?.into();
        Some(Setting::FileMode { path, mode }.encode())
    })
}

/// Returns the variables that carry the secrets of a container's templates.
pub(super) fn inputs(spec: &Spec) -> impl Iterator<Item = Variable> {
    let names = spec.templates().flat_map(|it| it.secret_names());
    let names: BTreeSet<&str> = names.collect();
    names.into_iter().map(|name| {
        let secret = &container::reference(spec, name);
        Setting::TemplateInput { name, secret }.encode()
    })
}
