//! Finds the secrets in a message, and validates the names of stored secrets.

use std::collections::BTreeSet;

use caprock_proto::mesos::v1::{
    CheckInfo, CommandInfo, ContainerInfo, ExecutorInfo, HealthCheck, Image, Secret, TaskInfo,
};

use crate::team;

const NAME_BYTES_MAX: usize = 128;

/// A name that no stored secret can have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid secret name '{0}': use up to {NAME_BYTES_MAX} letters, digits, '-', '_' and '.', with \
     '/' between parts, such as 'shop/db-password'"
)]
pub struct InvalidName(String);

/// Checks the qualified name of a stored secret. It is also a URL path and an object of ACLs.
///
/// # Errors
/// The name is not valid.
pub fn check_name(name: &str) -> Result<(), InvalidName> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let is_part = |part: &str| {
        !matches!(part, "" | ".") && !part.starts_with("..") && part.chars().all(is_allowed)
    };
    let (plain, team) = team::split(name);
    let is_valid = plain.len() <= NAME_BYTES_MAX
        && plain.split('/').all(is_part)
        && team.map_or(plain == name, |team| team::check_name(team).is_ok());
    match is_valid {
        true => Ok(()),
        false => Err(InvalidName(name.chars().take(2 * NAME_BYTES_MAX).collect())),
    }
}

/// A message with secrets that an agent delivers to a container.
pub trait HasSecrets {
    /// Calls `visit` for each secret.
    fn visit_secrets(&mut self, visit: &mut dyn FnMut(&mut Secret));

    /// Returns the names of the stored secrets that the message refers to.
    fn secret_names(&mut self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        self.visit_secrets(&mut |secret| {
            names.extend(secret.reference.as_ref().map(|it| it.name.clone()));
        });
        names
    }
}

impl<T: HasSecrets> HasSecrets for Option<T> {
    fn visit_secrets(&mut self, visit: &mut dyn FnMut(&mut Secret)) {
        if let Some(message) = self {
            message.visit_secrets(visit);
        }
    }
}

impl HasSecrets for Secret {
    fn visit_secrets(&mut self, visit: &mut dyn FnMut(&mut Secret)) {
        visit(self);
    }
}

impl HasSecrets for CommandInfo {
    fn visit_secrets(&mut self, visit: &mut dyn FnMut(&mut Secret)) {
        for variable in self.environment.iter_mut().flat_map(|it| &mut it.variables) {
            variable.secret.visit_secrets(visit);
        }
    }
}

impl HasSecrets for Image {
    fn visit_secrets(&mut self, visit: &mut dyn FnMut(&mut Secret)) {
        if let Some(docker) = &mut self.docker {
            docker.config.visit_secrets(visit);
        }
    }
}

impl HasSecrets for ContainerInfo {
    fn visit_secrets(&mut self, visit: &mut dyn FnMut(&mut Secret)) {
        if let Some(mesos) = &mut self.mesos {
            mesos.image.visit_secrets(visit);
        }
        for volume in &mut self.volumes {
            volume.image.visit_secrets(visit);
            if let Some(source) = &mut volume.source {
                source.secret.visit_secrets(visit);
            }
        }
    }
}

impl HasSecrets for HealthCheck {
    fn visit_secrets(&mut self, visit: &mut dyn FnMut(&mut Secret)) {
        self.command.visit_secrets(visit);
    }
}

impl HasSecrets for CheckInfo {
    fn visit_secrets(&mut self, visit: &mut dyn FnMut(&mut Secret)) {
        if let Some(check) = &mut self.command {
            check.command.visit_secrets(visit);
        }
    }
}

impl HasSecrets for ExecutorInfo {
    fn visit_secrets(&mut self, visit: &mut dyn FnMut(&mut Secret)) {
        self.command.visit_secrets(visit);
        self.container.visit_secrets(visit);
    }
}

impl HasSecrets for TaskInfo {
    fn visit_secrets(&mut self, visit: &mut dyn FnMut(&mut Secret)) {
        self.command.visit_secrets(visit);
        self.container.visit_secrets(visit);
        self.executor.visit_secrets(visit);
        self.health_check.visit_secrets(visit);
        self.check.visit_secrets(visit);
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;

    use super::*;

    #[test]
    fn names_cannot_leave_their_prefix() {
        for name in ["db", "shop/db-password", "tls.key", ".env"] {
            assert_eq!(check_name(name), Ok(()));
        }
        let long = "x".repeat(NAME_BYTES_MAX + 1);
        for name in ["", "/db", "a/", "a//b", "a/../b", "a b", "a/%", "ü", &long] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn references_are_found_in_every_part_of_a_task() {
        let secret = |name| format!(r#"{{"type":"REFERENCE","reference":{{"name":"{name}"}}}}"#);
        let command = |name| {
            let variable = format!(
                r#"{{"name":"A","type":"SECRET","secret":{}}}"#,
                secret(name)
            );
            format!(r#"{{"environment":{{"variables":[{variable}]}}}}"#)
        };
        let image = |name| {
            let docker = format!(r#"{{"name":"i","config":{}}}"#, secret(name));
            format!(r#"{{"type":"DOCKER","docker":{docker}}}"#)
        };
        let json = format!(
            r#"{{"name":"t","task_id":{{"value":"t"}},"agent_id":{{"value":"a"}},"command":{},
            "executor":{{"executor_id":{{"value":"e"}},"command":{}}},
            "health_check":{{"command":{}}},"check":{{"command":{{"command":{}}}}},
            "container":{{"type":"MESOS","mesos":{{"image":{}}},"volumes":[
                {{"mode":"RO","container_path":"i","image":{}}},
                {{"mode":"RO","container_path":"s","source":{{"secret":{}}}}}]}}}}"#,
            command("a"),
            command("b"),
            command("c"),
            command("d"),
            image("e"),
            image("f"),
            secret("g"),
        );
        let names = TaskInfo::from_json(json.as_bytes()).unwrap().secret_names();
        assert_eq!(Vec::from_iter(names).concat(), "abcdefg");
    }
}
