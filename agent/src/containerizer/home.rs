//! Chooses the home directory of a task that does not set `HOME`.

use std::path::PathBuf;

use caprock_proto::mesos::v1::container_info::Type;
use caprock_runtime::Login;

use super::container_config::ContainerConfig;
use super::settings::Settings;
use super::supported;
use crate::container::account;
use crate::container::view::View;

/// Where `HOME` comes from.
#[derive(Debug, Clone, Default)]
pub(super) enum Home {
    /// As in Mesos and Docker.
    #[default]
    Unchanged,
    Directory(PathBuf),
    /// The image decides, if the user can write to the directory that it names.
    OfImage(Login),
}

impl Home {
    /// Without an image, only a task that sets `LOGNAME` gets a home, as jobs do. The sandbox
    /// stands in for a directory that does not exist for the task.
    pub fn of(settings: &Settings, config: &ContainerConfig, view: Option<&View>) -> Self {
        let uid = config.account.as_ref().map(|it| it.uid);
        let is_docker = config.info.r#type() == Type::Docker;
        if is_docker && !config.has_job_defaults() {
            return Self::Unchanged;
        }
        if supported::has_image(&config.info) {
            let entry = uid.filter(|_| !is_docker).and_then(account::entry_of);
            return Self::OfImage(Login {
                name: entry.map(|it| it.name),
                spare_home: settings.tools.allowed.defaults.sandbox_directory.clone(),
                keeps_home: is_docker,
            });
        }
        if !has(&config.environment, "LOGNAME") || has(&config.environment, "HOME") {
            return Self::Unchanged;
        }
        let uid = uid.unwrap_or_else(|| rustix::process::geteuid().as_raw());
        let home = account::entry_of(uid).map(|user| user.dir);
        let home = home.filter(|home| home.is_dir() && view.is_none_or(|it| !it.covers(home)));
        Self::Directory(home.unwrap_or_else(|| config.sandbox.path.clone()))
    }

    /// Completes the task's variables, whose templates must be filled in.
    pub fn add_to(&self, variables: &mut Vec<(String, String)>) {
        if let (Self::Directory(home), false) = (self, has(variables, "HOME")) {
            variables.push(("HOME".to_owned(), home.to_string_lossy().into_owned()));
        }
    }

    /// Returns how an OCI container with these variables completes its image.
    pub fn login(&self, variables: &[(String, String)]) -> Option<Login> {
        let Self::OfImage(login) = self else {
            return None;
        };
        Some(Login {
            keeps_home: login.keeps_home || has(variables, "HOME"),
            ..login.clone()
        })
    }
}

fn has(variables: &[(String, String)], wanted: &str) -> bool {
    variables.iter().any(|(name, _)| name == wanted)
}
