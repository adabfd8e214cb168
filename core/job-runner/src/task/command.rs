//! The command of a task, with its environment and its downloads.

use std::collections::BTreeMap;

use caprock_jobs::spec::prologue::shell_command;
use caprock_jobs::spec::{Fetch, Spec, Variable, port_position, port_variable, signal_name};
use caprock_jobs::{Index, JobId};
use caprock_model::job_task::{PseudoSecret, Signals};
use caprock_model::secrets::IDENTITY_VARIABLE;
use caprock_model::template::Filled;
use caprock_proto::mesos::v1::{CommandInfo, Environment, command_info, environment};

use super::templates::{self, Values};
use super::{AssignedPorts, container};

/// Builds a task's command and environment. The job's own `env` overrides the variables that are
/// set here.
pub(super) fn command(spec: &Spec, job: JobId, values: Values<'_>) -> CommandInfo {
    let index = values.index;
    let mut variables = values.site.variables(spec);
    variables.extend(default_variables(spec, (job, index), values.ports));
    let secrets = spec.secrets.iter();
    let secrets = secrets.map(|(name, secret)| (name.clone(), container::reference(spec, secret)));
    let mut secrets: BTreeMap<String, _> = secrets.collect();
    for (name, value) in &spec.env {
        let value = match value {
            Variable::Text(text) => Filled::Text(text.clone()),
            Variable::Template(text) => templates::fill(spec, text, values),
        };
        match value {
            Filled::Text(text) => drop(variables.insert(name.clone(), text)),
            Filled::Template(rest) => {
                secrets.insert(name.clone(), PseudoSecret::Template(&rest).encode());
            }
        }
    }
    let identity = caprock_jobs::spec::identity::reference(spec, job);
    secrets.extend(identity.map(|it| (IDENTITY_VARIABLE.to_owned(), it)));
    variables.retain(|name, _| !secrets.contains_key(name));
    let secrets = secrets.into_iter();
    let secrets = secrets.map(|(name, secret)| container::secret_variable(name, secret));
    let variable = |(name, value)| environment::Variable {
        name,
        value: Some(value),
        ..environment::Variable::default()
    };
    let (arguments, for_agent) = templates::arguments(spec, values);
    let uses_entrypoint = spec.command.is_empty();
    let variables = variables.into_iter().map(variable);
    CommandInfo {
        value: (!uses_entrypoint).then(|| shell_command(spec, (job, index))),
        shell: uses_entrypoint.then_some(false),
        arguments,
        user: Some(spec.user.clone()).filter(|user| !user.is_empty()),
        environment: Some(Environment {
            variables: variables
                .chain(secrets)
                .chain(templates::inputs(spec))
                .chain(templates::file_modes(spec))
                .chain(for_agent)
                .collect(),
        }),
        uris: spec.fetch.iter().map(uri).collect(),
    }
}

/// Returns the variables that describe the job, its user, its ports and its signals.
fn default_variables(
    spec: &Spec,
    (job, index): (JobId, Index),
    ports: &AssignedPorts,
) -> BTreeMap<String, String> {
    let mut variables: BTreeMap<String, String> = BTreeMap::new();
    let own = [
        ("CAPROCK_JOB_ID", job.to_string()),
        ("CAPROCK_JOB_NAME", spec.name.clone()),
        ("CAPROCK_JOB_INDEX", index.to_string()),
        ("CAPROCK_JOB_COUNT", spec.count.to_string()),
    ];
    variables.extend(own.map(|(name, value)| (name.to_owned(), value)));
    if let Some(commit) = &spec.commit {
        variables.insert("CAPROCK_JOB_COMMIT".to_owned(), commit.clone());
        variables.insert("CAPROCK_JOB_DIRTY".to_owned(), spec.dirty.to_string());
    }
    if let Some(value) = spec.value_of(index.0) {
        variables.insert("CAPROCK_JOB_VALUE".to_owned(), value.to_owned());
    }
    variables.extend(
        spec.team()
            .map(|it| ("CAPROCK_TEAM".to_owned(), it.to_owned())),
    );
    if !spec.image_user {
        // The agent adds HOME, because only it knows the user's home directory.
        variables.extend(["USER", "LOGNAME"].map(|name| (name.to_owned(), spec.user.clone())));
    }
    for (number, port) in ports.iter().enumerate() {
        let named = port.0.as_deref().map(port_variable);
        for variable in named.into_iter().chain([format!("PORT{number}")]) {
            if spec.own_network().is_some() {
                variables.insert(format!("HOST_{variable}"), port.1.to_string());
            }
            variables.insert(variable, container::inner_port(spec, port).to_string());
        }
    }
    for (variable, port) in &spec.port_variables {
        if let Some(port) = port_position(spec, port).and_then(|at| ports.get(at)) {
            variables.insert(
                variable.clone(),
                container::inner_port(spec, port).to_string(),
            );
        }
    }
    let warning = super::Warning::of(spec);
    let signals = Signals {
        stop: spec
            .stop_signal
            .as_ref()
            .and_then(|it| signal_name(it).ok()),
        stops_main_only: spec.stop_main_only,
        warning: warning.as_ref().map(|it| it.signal),
        warning_mark: warning.and_then(|it| it.mark),
    };
    variables.extend(signals.encode());
    variables
}

/// Describes a download. Checksums and destinations add prefixes to the URI, so that an agent that
/// does not know them rejects it instead of ignoring them.
fn uri(fetch: &Fetch) -> command_info::Uri {
    let destination = fetch.destination.as_ref().map_or("", |_| "destination:");
    let checksum = fetch.sha256.as_ref().map(|sum| format!("sha256:{sum}:"));
    command_info::Uri {
        value: [destination, &checksum.unwrap_or_default(), &fetch.uri].concat(),
        executable: fetch.executable.then_some(true),
        output_file: fetch.destination.clone(),
        ..command_info::Uri::default()
    }
}
