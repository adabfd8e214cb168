//! Fills in the templates of a job's files and variables. [`caprock_model::job_task`] describes how
//! they travel in a task.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use caprock_agent_core::LaunchSpec;
use caprock_model::job_task::{PseudoSecret, Setting, is_free_of_secrets};
use caprock_model::template::{DNS_DOMAIN_VARIABLE, DNS_NAME_VARIABLE, Part, Placeholder};
use caprock_proto::mesos::v1::environment::Variable;
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo, Secret, Volume, secret};

use crate::volumes::files::Marks;

/// The maximum size of a container's templates with their values. A short template can repeat a
/// long secret.
const FILLED_BYTES_MAX: usize = 8 << 20;

/// A template cannot be filled in. No message contains a part of a value.
#[derive(Debug, thiserror::Error)]
#[error("Failed to fill in the template for '{target}': {cause}")]
pub struct Error {
    target: String,
    cause: Cause,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("{0}; this agent may be older than the masters")]
    Invalid(#[from] caprock_model::template::Error),
    #[error("the task has no value for '{0}'")]
    NoValue(String),
    #[error("the address in this network is not known before the start: use 'host_address'")]
    NoAddress,
    #[error("a secret is not UTF-8 or contains NUL: use a file for binary data")]
    NotText,
    #[error("the templates exceed {FILLED_BYTES_MAX} bytes: repeat their secrets less often")]
    TooLarge,
}

/// The values that only the agent knows.
#[derive(Debug, Clone, Copy)]
pub(super) struct Location<'a> {
    pub address: Option<&'a str>,
    pub host_address: &'a str,
    pub sandbox: &'a Path,
}

/// The templates of a container, and the values of their secrets.
#[derive(Debug, Default)]
pub(super) struct Templates {
    /// The names of variables, with their templates.
    variables: Vec<(String, String)>,
    /// The positions of volumes, with their templates.
    files: Vec<(usize, String)>,
    /// The templates of the command's arguments, by position.
    arguments: BTreeMap<usize, String>,
    pub marks: Marks,
    secrets: BTreeMap<String, Bytes>,
    /// The values of the variables that hold DNS names.
    dns_names: BTreeMap<String, String>,
}

impl Templates {
    /// Removes the templates from a launch, so that only references to stored secrets remain. Until
    /// [`Self::fill`], the volume of a template has no contents and cannot be attached.
    pub fn take(spec: &mut LaunchSpec) -> Self {
        let plain = super::environment::values_of(&spec.command);
        let is_name = |name: &str| [DNS_NAME_VARIABLE, DNS_DOMAIN_VARIABLE].contains(&name);
        let mut templates = Self {
            dns_names: plain.filter(|(name, _)| is_name(name)).collect(),
            ..Self::default()
        };
        take_variables(spec, |variable| {
            let template = take_template(variable.secret.as_mut()?)?;
            templates.variables.push((variable.name.clone(), template));
            Some(())
        });
        take_variables(spec, |variable| {
            match Setting::decode(variable)? {
                Setting::Argument { position, template } => {
                    templates.arguments.insert(position, template.to_owned());
                }
                Setting::FileMode { path, mode } => {
                    templates.marks.modes.insert(path.to_owned(), mode);
                }
                Setting::TemplateInput { .. } => return None,
            }
            Some(())
        });
        // Once the references are resolved, a secret looks like the text of a job.
        let of_job = spec.container_info.iter().filter(|_| spec.is_job);
        let free = of_job.flat_map(|it| &it.volumes).filter(|volume| {
            let contents = volume.source.as_ref().and_then(|it| it.secret.as_ref());
            contents.is_some_and(is_free_of_secrets)
        });
        templates.marks.free_of_secrets = free.map(|it| it.container_path.clone()).collect();
        let volumes = spec
            .container_info
            .iter_mut()
            .flat_map(|it| &mut it.volumes);
        let files = volumes.enumerate();
        let files = files.filter_map(|(at, it)| Some((at, take_template(secret_of(it)?)?)));
        templates.files = files.collect();
        templates
    }

    /// Removes the secrets of the templates from a launch whose references have been resolved.
    pub fn take_secrets(&mut self, spec: &mut LaunchSpec) {
        take_variables(spec, |variable| {
            let Setting::TemplateInput { name, secret } = Setting::decode(variable)? else {
                return None;
            };
            let value = secret.value.as_ref()?;
            self.secrets.insert(name.to_owned(), value.data.clone());
            Some(())
        });
    }

    /// Sets the variables, the arguments and the contents of the files.
    pub fn fill(
        &self,
        location: Location<'_>,
        environment: &mut Vec<(String, String)>,
        command: &mut CommandInfo,
        info: &mut ContainerInfo,
    ) -> Result<(), Error> {
        let mut room = FILLED_BYTES_MAX;
        let failed = |target: &str, cause| Error {
            target: target.to_owned(),
            cause,
        };
        for (name, template) in &self.variables {
            let value = self.render(template, location, &mut room).and_then(as_text);
            let value = value.map_err(|cause| failed(name, cause))?;
            environment.retain(|(known, _)| known != name);
            environment.push((name.clone(), value));
        }
        for (at, argument) in command.arguments.iter_mut().enumerate() {
            if let Some(template) = self.arguments.get(&at) {
                let value = self.render(template, location, &mut room).and_then(as_text);
                *argument = value.map_err(|cause| failed("args", cause))?;
            }
        }
        for (at, template) in &self.files {
            let volume = &mut info.volumes[*at];
            let data = self.render(template, location, &mut room);
            let data = data.map_err(|cause| failed(&volume.container_path, cause))?;
            if let Some(secret) = secret_of(volume) {
                secret.set_type(secret::Type::Value);
                secret.value = Some(secret::Value { data: data.into() });
            }
        }
        Ok(())
    }

    fn render(
        &self,
        template: &str,
        location: Location<'_>,
        room: &mut usize,
    ) -> Result<Vec<u8>, Cause> {
        let mut filled = Vec::new();
        for part in caprock_model::template::parse(template)? {
            let encoded;
            let value = match part {
                Part::Encoded(placeholder, filter) => {
                    let value = self.value_of(placeholder, location)?;
                    encoded = filter.apply_to_bytes(value).ok_or(Cause::NotText)?;
                    encoded.as_bytes()
                }
                Part::Text(text) => text.as_bytes(),
                Part::Value(placeholder) => self.value_of(placeholder, location)?,
            };
            *room = room.checked_sub(value.len()).ok_or(Cause::TooLarge)?;
            filled.extend_from_slice(value);
        }
        Ok(filled)
    }

    fn value_of<'a>(
        &'a self,
        placeholder: Placeholder<'_>,
        location: Location<'a>,
    ) -> Result<&'a [u8], Cause> {
        let missing = || Cause::NoValue(placeholder.to_string());
        let dns_name = |variable: &str| self.dns_names.get(variable).map(String::as_bytes);
        match placeholder {
            Placeholder::DnsName => dns_name(DNS_NAME_VARIABLE).ok_or_else(missing),
            Placeholder::DnsDomain => dns_name(DNS_DOMAIN_VARIABLE).ok_or_else(missing),
            Placeholder::Address => location.address.map(str::as_bytes).ok_or(Cause::NoAddress),
            Placeholder::HostAddress => Ok(location.host_address.as_bytes()),
            Placeholder::Sandbox => Ok(location.sandbox.as_os_str().as_encoded_bytes()),
            Placeholder::Secret(name) => {
                self.secrets.get(name).map(|it| &it[..]).ok_or_else(missing)
            }
            // The job runner fills these in.
            Placeholder::Port(_)
            | Placeholder::HostPort(_)
            | Placeholder::Index
            | Placeholder::Value
            | Placeholder::Count
            | Placeholder::Size(_)
            | Placeholder::Attribute(_)
            | Placeholder::Gang(..) => Err(missing()),
        }
    }
}

fn as_text(value: Vec<u8>) -> Result<String, Cause> {
    let text = String::from_utf8(value).ok();
    text.filter(|it| !it.contains('\0')).ok_or(Cause::NotText)
}

/// Removes the variables that `take` accepts.
fn take_variables(spec: &mut LaunchSpec, mut take: impl FnMut(&mut Variable) -> Option<()>) {
    if let Some(environment) = &mut spec.command.environment {
        environment.variables.retain_mut(|it| take(it).is_none());
    }
}

fn secret_of(volume: &mut Volume) -> Option<&mut Secret> {
    volume.source.as_mut()?.secret.as_mut()
}

fn take_template(secret: &mut Secret) -> Option<String> {
    let PseudoSecret::Template(text) = PseudoSecret::decode(secret)? else {
        return None;
    };
    let text = text.to_owned();
    secret.reference = None;
    Some(text)
}

#[cfg(test)]
mod tests {
    use caprock_model::secrets::HasSecrets;
    use caprock_proto::MesosMessage;
    use serde_json::json;

    use super::*;
    use crate::container::test_support::launch_spec;

    /// Returns the variable and the file that two templates become, given the secret `key`.
    fn filled([variable, file]: [&str; 2], key: &[u8]) -> Result<(String, Bytes), String> {
        let template = |text| json!({"reference": {"name": "caprock:template", "key": text}});
        let input = json!({"reference": {"name": "key@shop"}});
        let command = json!({"environment": {"variables": [
            {"name": "A", "secret": template(variable)},
            {"name": "caprock:template=key", "secret": input}]}});
        let info = json!({"type": "MESOS", "volumes": [
            {"mode": "RO", "container_path": "f", "source": {"secret": template(file)}}]});
        let mut spec = launch_spec("c");
        spec.command = CommandInfo::from_json(command.to_string().as_bytes()).unwrap();
        spec.container_info = ContainerInfo::from_json(info.to_string().as_bytes()).ok();

        let mut templates = Templates::take(&mut spec);
        assert_eq!(Vec::from_iter(spec.secret_names()), ["key@shop"]);
        spec.command.visit_secrets(&mut |it| {
            it.value = Some(secret::Value {
                data: key.to_vec().into(),
            });
        });
        templates.take_secrets(&mut spec);
        assert_eq!(spec.command.environment.unwrap().variables, []);

        let location = Location {
            address: None,
            host_address: "10.0.0.1",
            sandbox: Path::new("/s"),
        };
        let mut environment = vec![("A".to_owned(), "replaced".to_owned())];
        let mut info = spec.container_info.unwrap();
        templates
            .fill(
                location,
                &mut environment,
                &mut CommandInfo::default(),
                &mut info,
            )
            .map_err(|it| it.to_string())?;
        let file = secret_of(&mut info.volumes[0])
            .unwrap()
            .value
            .take()
            .unwrap();
        Ok((environment.remove(0).1, file.data))
    }

    #[test]
    fn secret_that_contains_a_placeholder_stays_text() {
        let templates = [
            "{{host_address}} {{secret.key}}",
            "{{sandbox}} {{secret.key}}",
        ];
        let (variable, file) = filled(templates, b"{{ sandbox }}\n'").unwrap();
        assert_eq!(variable, "10.0.0.1 {{ sandbox }}\n'");
        assert_eq!(file, "/s {{ sandbox }}\n'");
        assert_eq!(
            filled(["", "{{secret.key}}"], b"\xff\0").unwrap().1,
            &b"\xff\0"[..]
        );
    }

    #[test]
    fn secret_is_encoded_by_its_filter() {
        let templates = ["//a:{{secret.key|url}}@b", "{{secret.key|json}}"];
        let (variable, file) = filled(templates, b"k/\"=").unwrap();
        assert_eq!(variable, "//a:k%2F%22%3D@b");
        assert_eq!(file, r#""k/\"=""#);
    }

    #[test]
    fn arguments_and_modes_are_taken_from_their_variables() {
        let variable = |kind: &str, subject: &str, key: &str| {
            let reference = json!({"name": kind, "key": key});
            json!({"name": format!("{kind}={subject}"), "secret": {"reference": reference}})
        };
        let variables = [
            variable("caprock:argument", "1", "--bind={{host_address}}"),
            variable("caprock:file-mode", "a=b", "755"),
            variable("caprock:file-mode", "su", "4755"),
        ];
        let command = json!({"arguments": ["{{a}}", ""], "environment": {"variables": variables}});
        let mut spec = launch_spec("c");
        spec.command = CommandInfo::from_json(command.to_string().as_bytes()).unwrap();
        let templates = Templates::take(&mut spec);
        assert_eq!(templates.marks.modes, [("a=b".to_owned(), 0o755)].into());
        // The reference that remains cannot be resolved, which fails the task.
        assert_eq!(Vec::from_iter(spec.secret_names()), ["caprock:file-mode"]);
        let location = Location {
            address: None,
            host_address: "10.0.0.1",
            sandbox: Path::new("/s"),
        };
        let (command, info) = (&mut spec.command, &mut ContainerInfo::default());
        templates
            .fill(location, &mut Vec::new(), command, info)
            .unwrap();
        assert_eq!(command.arguments, ["{{a}}", "--bind=10.0.0.1"]);
    }

    #[test]
    fn only_a_file_of_a_job_can_be_free_of_secrets() {
        let source = json!({"secret": {"type": "VALUE", "value": {"data": "YQ=="}}});
        let volume = json!({"mode": "RO", "container_path": "f", "source": source});
        let info = json!({"type": "MESOS", "volumes": [volume]}).to_string();
        for is_job in [false, true] {
            let mut spec = launch_spec("c");
            spec.is_job = is_job;
            spec.container_info = ContainerInfo::from_json(info.as_bytes()).ok();
            let marks = Templates::take(&mut spec).marks;
            assert_eq!(marks.free_of_secrets.contains("f"), is_job);
        }
    }

    #[test]
    fn errors_name_the_template_but_no_value() {
        let (large, often) = (b"sesame".repeat(10_000), "{{secret.key}}".repeat(200));
        for (templates, key, expected) in [
            (
                ["{{secret.key}}", ""],
                &b"sesame\xff"[..],
                "'A': a secret is not UTF-8",
            ),
            (["{{secret.key}}", ""], b"sesame\0", "contains NUL"),
            (
                ["", "{{secret.key}}{{secret.other}}"],
                b"sesame",
                "'f': the task has no value",
            ),
            (["", "{{address}}"], b"sesame", "use 'host_address'"),
            (["", "{{future}}"], b"sesame", "older than the masters"),
            (["", &often], &large, "less often"),
        ] {
            let error = filled(templates, key).unwrap_err();
            assert!(
                error.contains(expected) && !error.contains("sesame"),
                "{error}"
            );
        }
    }
}
