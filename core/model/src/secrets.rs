//! Secrets in the descriptions of tasks and executors: their redaction for readers, and references
//! to the secrets of `caprock secret`.

mod references;

use caprock_proto::mesos::v1::{
    CommandInfo, ContainerInfo, Environment, ExecutorInfo, HealthCheck, Image, Secret,
};

pub use references::{HasSecrets, InvalidName, check_name};

/// The variable with a [`crate::job_task::PseudoSecret::Identity`]. The agent replaces that with
/// the directory of the task's tokens.
pub const IDENTITY_VARIABLE: &str = "CAPROCK_TOKENS";
/// The file in that directory with the token for Caprock's API.
pub const TOKEN_FILE: &str = "token";

/// Returns a copy without the values of secrets.
pub fn redacted<T: Redact + Clone>(message: &T) -> T {
    let mut copy = message.clone();
    copy.redact();
    copy
}

/// A message that may hold secrets.
pub trait Redact {
    /// Removes the values of all secrets in the message.
    fn redact(&mut self);
}

impl<T: Redact> Redact for Option<T> {
    fn redact(&mut self) {
        self.iter_mut().for_each(T::redact);
    }
}

impl Redact for Secret {
    fn redact(&mut self) {
        self.value = None;
    }
}

impl Redact for Environment {
    fn redact(&mut self) {
        self.variables.iter_mut().for_each(|it| it.secret.redact());
    }
}

impl Redact for CommandInfo {
    fn redact(&mut self) {
        self.environment.redact();
    }
}

impl Redact for HealthCheck {
    fn redact(&mut self) {
        self.command.redact();
    }
}

impl Redact for Image {
    fn redact(&mut self) {
        if let Some(docker) = &mut self.docker {
            docker.config.redact();
            docker.credential.iter_mut().for_each(|it| it.secret = None);
        }
    }
}

impl Redact for ContainerInfo {
    fn redact(&mut self) {
        self.mesos.iter_mut().for_each(|it| it.image.redact());
        for volume in &mut self.volumes {
            volume.image.redact();
            if let Some(source) = &mut volume.source {
                source.secret.redact();
                for csi in source
                    .csi_volume
                    .iter_mut()
                    .flat_map(|it| &mut it.static_provisioning)
                {
                    csi.node_stage_secrets.values_mut().for_each(Secret::redact);
                    csi.node_publish_secrets
                        .values_mut()
                        .for_each(Secret::redact);
                }
            }
        }
    }
}

impl Redact for ExecutorInfo {
    fn redact(&mut self) {
        self.command.redact();
        self.container.redact();
    }
}
